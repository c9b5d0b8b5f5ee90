//! `ringlock plan`: previews a membership change without applying it.

mod changes;
mod order;
mod preflight;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser};
use ringlock::{Config, OnMismatch, Plan};
use ringlock_proto::membership::change_order::{ChangeOrder, Deployment};

use self::changes::{ChainedChange, ChangeCommand};
use crate::change_run::DURABLE_ADVICE;
use crate::checklist::CheckStatus;
use crate::cluster::{Cluster, key_prefix};
use crate::commands::doctor::key_sharing;
use crate::commands::doctor::prefixes;
use crate::commands::doctor::spread;
use crate::config_source::{ConfigSource, SourceOptions};
use crate::connection::connect;
use crate::output::{Exit, Failure, FormatOptions, Output};
use ringlock_proto::escape::shell_quote;

/// Separates two changes of one plan.
const AND: &str = "--and";

/// Plan a membership change without applying it.
///
/// The command prints which keys move, which nodes must be reachable, how long the change takes,
/// and what to edit in the configuration files before and after it. --out saves the plan for
/// `ringlock apply`; --json prints it, and so does `> plan.json`. One plan can combine several
/// changes, and takes no longer than a single change: `ringlock plan add f --url … --and remove a`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(subcommand)]
    wanted: ChangeCommand,

    #[command(flatten)]
    saving: PlanOptions,

    /// Add another change to the same plan. Can be repeated; otherwise only options may follow it.
    #[arg(
        long,
        global = true,
        value_name = "CHANGE",
        num_args = 1..,
        allow_hyphen_values = true
    )]
    and: Vec<OsString>,

    /// The changes parsed from `and`.
    #[arg(skip)]
    further: Vec<ChangeCommand>,

    /// Whether to print the plan as JSON because stdout is a file or pipe and no format was
    /// requested.
    #[arg(skip)]
    is_redirected: bool,
}

/// Options that apply to the whole plan, wherever they appear on the command line.
#[derive(Args, Debug, Default)]
struct PlanOptions {
    /// Promise that no client can reach this node, because it is shut down or isolated. The change
    /// then need not wait for clients that rely on the node. Can be repeated.
    #[arg(long, global = true, value_name = "NODE")]
    fenced: Vec<String>,

    /// Save the plan in this file, for `ringlock apply`. If planning fails, the file is left
    /// unchanged.
    #[arg(long, global = true, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl Options {
    /// Parses the arguments after `--and`: further changes, and options for the whole command.
    pub(crate) fn read_further(
        &mut self,
        source: &mut SourceOptions,
        format: &mut FormatOptions,
    ) -> Result<(), Failure> {
        let lines = self.and.split(|word| word == AND);
        for line in lines.filter(|line| !line.is_empty()) {
            let line = ChainedChange::try_parse_from(line).map_err(|error| {
                let message = format!("{error:#}");
                let message = message.trim().trim_start_matches("error: ");
                Failure::new(Exit::Usage, format!("after {AND}: {message}"))
            })?;
            if self.saving.out.is_some() && line.saving.out.is_some() {
                return Err(
                    Failure::new(Exit::Usage, "--out is given twice").next("specify it only once")
                );
            }
            self.saving.out = self.saving.out.take().or(line.saving.out);
            self.saving.fenced.extend(line.saving.fenced);
            source.add(line.source);
            format.add(line.format);
            self.further.push(line.wanted);
        }
        self.is_redirected =
            self.saving.out.is_none() && format.is_unspecified() && !io::stdout().is_terminal();
        Ok(())
    }
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let PlanOptions { fenced, out } = &options.saving;
    let wanted = [&options.wanted].into_iter().chain(&options.further);
    let wanted: Vec<&ChangeCommand> = wanted.collect();
    let router = connect(config.clone()).await?;
    let view = router.view();
    let config = key_prefix::adopted(&config, view.topology());
    let introduced: Vec<_> = wanted
        .iter()
        .filter_map(|wanted| wanted.introduces(&config))
        .collect();
    let newcomers = Cluster::with_nodes(&config, &introduced)?;
    let cluster = Cluster::new(&config)?;
    let mut members = cluster.snapshot().await?;
    members.remove_retired();
    let (mut findings, hosts) = preflight::check_joining_nodes(&newcomers, &members, &view).await?;
    let other_logins = preflight::logins(&config, &introduced, &view, &mut findings).await?;
    let mut checks = findings.checks.iter();
    if let Some(check) = checks.find(|c| c.verdict == CheckStatus::Fail) {
        let node = check.node.as_deref().unwrap_or_default();
        let (detail, name) = (&check.detail, &check.check);
        let message = format!("node {node} cannot join: {detail} (check: {name})");
        let failure = Failure::new(Exit::Failed, message);
        return Err(failure.next(check.remedy.clone().unwrap_or_default()));
    }
    let changes = wanted
        .iter()
        .map(|wanted| wanted.change(&config, &view, &hosts));
    let plan = router
        .rebalancer()
        .plan(changes.collect::<Vec<_>>())
        .await?;
    spread::check(&plan.to, &mut findings);
    key_sharing::check_topology(&config, &plan.to, &mut findings);
    prefixes::check(&Config::default(), &plan.to, &mut findings);
    preflight::check_members(&members, &plan, &mut findings);
    let order = safe_order(&config, &plan, other_logins);
    check_durations(config, source.is_file(), &plan)?;
    check_fenced(fenced, &plan)?;
    let plan = plan.fenced(fenced.iter().cloned());
    if let Some(path) = out {
        save(&plan, path)?;
    }
    let moving = if output.is_structured() {
        String::new()
    } else {
        preflight::count_moving_locks(&mut members, &plan).await?
    };
    let path = out.as_deref().unwrap_or(Path::new("plan.json"));
    let apply = source.qualify(&format!(
        "`ringlock apply {}`",
        shell_quote(&path.display().to_string())
    ));
    let described = |plan: &Plan| {
        let mut text = format!("{plan}\n{moving}\n");
        if !findings.checks.is_empty() {
            text += &format!("{findings}\n");
        }
        text + &order::numbered(&order, &apply, source.is_file())
    };
    if options.is_redirected {
        output.note(&described(&plan));
        output.print_text(&plan.to_json())?;
        return Ok(ExitCode::SUCCESS);
    }
    let next = next_step(&order, &apply, out.is_some());
    output.report(&plan, |plan| described(plan) + &next)?;
    Ok(ExitCode::SUCCESS)
}

fn safe_order(config: &Config, plan: &Plan, other_logins: Vec<String>) -> ChangeOrder {
    let deployment = Deployment {
        refuses_mismatch: config.router.on_mismatch == OnMismatch::Refuse,
        other_logins,
    };
    let mut order = ChangeOrder::new(&plan.from, &plan.to, &deployment);
    let is_new = |name: &str| plan.from.nodes.iter().all(|node| node.name != name);
    if plan.to.nodes.iter().any(|node| is_new(&node.name))
        && config.nodes.iter().any(|node| node.durable)
    {
        order.last.push(DURABLE_ADVICE.into());
    }
    order
}

fn next_step(order: &ChangeOrder, apply: &str, is_saved: bool) -> String {
    let save = if is_saved {
        "next:"
    } else {
        "nothing was changed or saved; next: rerun with `--out plan.json`, then"
    };
    match order::preparations(order).count() {
        0 => format!("{save} {apply}"),
        1 => format!("{save} step 1, then {apply}"),
        2 => format!("{save} steps 1 and 2, then {apply}"),
        last => format!("{save} steps 1 to {last}, then {apply}"),
    }
}

/// Checks that the planned durations are valid in a configuration, because later processes will be
/// configured with them. A URL list does not reveal the TTL that those processes use.
fn check_durations(mut config: Config, is_file: bool, plan: &Plan) -> Result<(), Failure> {
    let (ttl, max_ttl) = (config.router.ttl, plan.to.max_ttl());
    if is_file && max_ttl < ttl && max_ttl < plan.from.max_ttl() {
        let [ttl, max_ttl] = [ttl, max_ttl].map(humantime::format_duration);
        let message = format!(
            "router.ttl is {ttl}, but the planned max_ttl is {max_ttl}: no process would start with that configuration"
        );
        let next = format!(
            "set ttl = \"{max_ttl}\" or less in the configuration of every process first, or plan a longer max-ttl"
        );
        return Err(Failure::new(Exit::Usage, message).next(next));
    }
    let router = &mut config.router;
    (router.max_ttl, router.view_lease) = (max_ttl, plan.to.view_lease());
    router.ttl = ttl.min(max_ttl);
    router.shared_leases = plan.to.shared_leases;
    config.check().map_err(|error| {
        Failure::new(Exit::Usage, format!("{error:#}")).next("plan another max-ttl or view-lease")
    })
}

/// Rejects `--fenced` for an unknown node, where it would have no effect.
fn check_fenced(fenced: &[String], plan: &Plan) -> Result<(), Failure> {
    let known: BTreeSet<&str> = plan.from.nodes.iter().map(|node| &*node.name).collect();
    match fenced.iter().find(|name| !known.contains(name.as_str())) {
        Some(name) => Err(Failure::new(
            Exit::Usage,
            format!("--fenced {name}: the cluster has no node {name}"),
        )
        .next("see `ringlock status` for the node names")),
        None => Ok(()),
    }
}

fn save(plan: &Plan, path: &Path) -> Result<(), Failure> {
    std::fs::write(path, plan.to_json() + "\n").map_err(|error| {
        let message = format!("{}: {error}", path.display());
        Failure::new(Exit::Failed, message).next("specify a writable file with --out")
    })
}
