//! `ringlock raise-fences`: makes new fencing tokens higher than one that a resource has stored.

use std::process::ExitCode;

use clap::Args;
use ringlock::rebalancer::{Phase, Progress, RaiseLimit, RaiseRefusal, RebalanceError};
use ringlock::{Config, Fence};
use ringlock_proto::membership::decision::Decision;
use ringlock_proto::membership::raise::is_raised_above;
use serde::Serialize;

use crate::change_run::ChangeOptions;
use crate::cluster::Cluster;
use crate::connection::connect;
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::progress::ProgressReporter;

/// Make all new fencing tokens higher than a given value. This cannot be undone.
///
/// Use it when a resource has stored a higher token: one of another lock system, or of a lost cluster
/// whose clocks were ahead. Locks stay available, and existing leases keep their tokens. The
/// command succeeds only when every node serves the new view, and it is safe to repeat.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The highest fencing token that any protected resource has stored.
    #[arg(value_name = "FENCE", allow_negative_numbers = true, value_parser = parse_fence)]
    above: Fence,

    /// Accept a fencing token that a new cluster would reach only in more than a year.
    #[arg(long)]
    allow_far_ahead: bool,

    #[command(flatten)]
    change_options: ChangeOptions,
}

fn parse_fence(text: &str) -> Result<Fence, String> {
    text.parse().map_err(|error| {
        if text.contains(['.', 'e', 'E']) && text.parse::<f64>().is_ok() {
            "a floating-point number has lost digits: read the fencing token from the resource as a 64-bit integer or as text, and pass all of its digits".into()
        } else {
            format!("{error}, in decimal digits without a sign or leading zeros")
        }
    })
}

#[derive(Serialize)]
struct Raised {
    /// The given fence, as text: many JSON parsers round numbers of this size.
    above: String,
    /// The view before the command.
    from: String,
    /// The view that every node serves now.
    to: String,
    /// False if the tokens were high enough before the command.
    is_raised: bool,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    let limit = if options.allow_far_ahead {
        RaiseLimit::Overridden
    } else {
        RaiseLimit::OneYear
    };
    let mut interrupts = Interrupts::listen()?;
    let raise = async {
        // The connect comes first, because it restamps the nodes that kept their data (C9, C13).
        let connected = connect(config.clone()).await;
        if matches!(
            Cluster::new(&config)?.snapshot().await?.decision(&config),
            Decision::Bootstrap(_)
        ) {
            let message = "half or more of the nodes lost their data, so they cannot vote to raise the fences";
            let next = "run `ringlock init`, then repeat the command";
            return Err(Failure::new(Exit::Failed, message).next(next));
        }
        let router = connected?;
        let rebalancer = options.change_options.apply_to(router.rebalancer());
        let mut reporter = ProgressReporter::new(output);
        let watch = |progress: &Progress| {
            // That phase prepares the nodes of a membership change; a raise has none.
            if progress.phase != Phase::Beginning {
                reporter.readmission(progress);
            }
        };
        let is_raised = !is_raised_above(router.view().fences(), options.above);
        let raised = rebalancer.raise_fences(options.above, limit, watch).await;
        Ok((raised.map_err(failure)?, is_raised))
    };
    let (report, is_raised) = tokio::select! {
        report = raise => report?,
        exit = interrupts.recv() => {
            let message = "interrupted: the fences may or may not be raised";
            return Err(Failure::new(exit, message).next("repeat the command"));
        }
    };
    let raised = Raised {
        above: options.above.to_string(),
        from: report.from.to_string(),
        to: report.to.to_string(),
        is_raised,
    };
    output.report(&raised, human)?;
    Ok(ExitCode::SUCCESS)
}

fn failure(error: RebalanceError) -> Failure {
    match error {
        RebalanceError::RaiseRefused(refusal) => {
            let next = match refusal {
                RaiseRefusal::FarAhead { .. } => {
                    "check the fence and the clocks; if they are right, add --allow-far-ahead, which cannot be undone"
                }
                _ => "check the fence; if the resource really stores it, reset it there",
            };
            Failure::new(Exit::Usage, format!("nothing was done: {refusal}")).next(next)
        }
        RebalanceError::RaiseIncomplete { .. } | RebalanceError::TooFewVotes { .. } => {
            Failure::from(error).next("bring these nodes back, then repeat the command")
        }
        RebalanceError::Superseded { .. } => {
            Failure::new(Exit::Failed, "other proposals kept winning the vote")
                .next("repeat the command")
        }
        error => error.into(),
    }
}

fn human(raised: &Raised) -> String {
    let Raised { above, to, .. } = raised;
    let outcome = if raised.is_raised {
        "raised"
    } else {
        "nothing to raise"
    };
    format!("{outcome}: every node serves view {to}, and new fences are above {above}")
}
