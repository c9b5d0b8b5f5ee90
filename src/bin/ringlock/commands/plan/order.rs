//! The order of file edits and `apply`, as numbered steps.

use ringlock_proto::membership::change_order::ChangeOrder;

use crate::node_text::CREDENTIALS_NOTE;

const RESTART: &str =
    "restart every process with that setting: one without it would lose its leases";

fn in_files(edits: &[String]) -> Option<String> {
    let head = "in the configuration file of every process:";
    (!edits.is_empty()).then(|| format!("{head}\n       {}", edits.join("\n       ")))
}

/// Returns the steps that precede `apply`.
pub(super) fn preparations(order: &ChangeOrder) -> impl Iterator<Item = String> {
    let credentials = order.moving_to_sentinels.iter().map(|name| {
        format!("if the sentinels of node {name} need credentials that its old url lacks: put the new url, with sentinel_password and any sentinel_user, in every configuration file now, keep them in the later steps, and restart every process; one that is not restarted may lose its leases")
    });
    in_files(&order.before)
        .into_iter()
        .chain(order.needs_restart.then(|| RESTART.to_owned()))
        .chain(credentials)
}

/// Returns the steps as lines. `apply` is the command that applies the plan.
pub(super) fn numbered(order: &ChangeOrder, apply: &str, is_file: bool) -> String {
    let steps = preparations(order)
        .chain([format!("run {apply}")])
        .chain(in_files(&order.after))
        .chain(order.last.iter().cloned());
    let lines = (1..).zip(steps);
    let lines = lines.map(|(number, step)| format!("  {number}. {step}\n"));
    let mut text = format!("safe order\n{}", lines.collect::<String>());
    if order.only_adds_nodes {
        text += "note: while apply runs, status exits with 4 to show the change; doctor and init pass throughout\n";
    } else if !order.before.is_empty() {
        text += "note: until the last edit, status, doctor and init can fail because the configuration differs from the cluster\n";
    }
    if !is_file && order.has_new_urls {
        text += "note: with URLs instead of a file, add and remove the nodes' URLs in every list at the same steps, and skip any anchor\n";
    } else if !is_file && order.before.len() + order.after.len() > 0 {
        text += "note: with URLs instead of a file, change their parameters at the same steps\n";
    }
    if order.has_new_urls {
        text += &format!("note: {CREDENTIALS_NOTE}\n");
    }
    text
}
