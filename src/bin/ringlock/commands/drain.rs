//! `ringlock drain`: takes a node out of service before it is stopped.

use std::process::ExitCode;

use clap::Args;
use ringlock::{Change, Config, Plan};

use crate::change_run::{self, ChangeOptions};
use crate::checklist::Report;
use crate::commands::doctor::spread;
use crate::config_source::ConfigSource;
use crate::output::{Failure, Output};

/// Take a node out of service while locks stay available.
///
/// This plans and applies a membership change that removes the node and moves its keys to other
/// nodes. When the command has finished, no lock depends on the node, so you can stop, upgrade or
/// move it. In a Redis Cluster, its server is still needed for the other hash slots that it owns.
/// `ringlock plan add` adds the node back.
///
/// To plan the removal now and apply it later, use `ringlock plan remove`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The node; it need not be reachable.
    #[arg(value_name = "NODE")]
    name: String,

    #[command(flatten)]
    change_options: ChangeOptions,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let mut drained = None;
    let code = change_run::run(
        config,
        output,
        options.change_options,
        async |rebalancer, watch| {
            let node = options.name.clone();
            let plan = rebalancer.plan([Change::Remove { node }]).await?;
            output.note(&describe_removal(&options.name, &plan));
            let mut nodes = plan.from.nodes.iter();
            let failover = if plan.from.failover() == plan.to.failover() {
                ""
            } else {
                " --and failover on"
            };
            drained = nodes
                .find(|node| node.name == options.name)
                .map(|node| node.addition() + failover);
            rebalancer.apply(&plan, watch).await
        },
    )
    .await?;
    if let Some(addition) = drained {
        output.note(&source.qualify(&format!(
            "next, to bring it back: `ringlock plan {addition} --out plan.json`"
        )));
    }
    Ok(code)
}

/// Describes the effect of removing the node.
fn describe_removal(name: &str, plan: &Plan) -> String {
    let mut text = format!(
        "node {name} will leave the cluster; locks stay available, and held locks stay valid, as long as every node with keys, including this one, serves and accepts writes"
    );
    for moves in &plan.moves {
        let keys = match moves.prefix.as_str() {
            "" => "the keys".to_owned(),
            prefix => format!("the keys {prefix}*"),
        };
        let share = moves.sets * 100.0;
        text += &format!("\n{share:.1} % of {keys} move to other nodes");
        if plan.from.failover() {
            text += ", unless they have failed over already";
        }
    }
    if plan.from.failover() != plan.to.failover() {
        text += "\nwarning: automatic failover is turned off, because it needs three nodes: remove the setting from each configuration along with the node";
    }
    let mut findings = Report::default();
    spread::check(&plan.to, &mut findings);
    for check in findings.checks {
        text += &format!("\nwarning: afterward, {}", check.detail);
    }
    let (min, max) = plan.duration();
    let left = plan.to.nodes.len();
    text + &format!(
        "\n{left} nodes remain, and a membership change needs {} of them\nthe change takes \
         {min:.1?} to {max:.1?}, plus the wait for any quarantined or sealed node; once keys have begun \
         to move, `ringlock abort` rolls it back",
        left / 2 + 1
    )
}
