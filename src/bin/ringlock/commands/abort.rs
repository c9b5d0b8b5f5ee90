//! `ringlock abort`: rolls back an unfinished change.

use std::process::ExitCode;

use clap::Args;
use ringlock::Config;

use crate::change_run::{self, ChangeOptions};
use crate::output::{Failure, Output};

/// Roll back an unfinished membership change, whichever client started it.
///
/// The rollback needs no waiting period. A command that is running the change stops with exit code
/// 5. If no change is in progress, nothing is done. An `apply` that is still preparing its new
/// nodes has committed nothing and cannot be detected: use --outdate-plans to stop it too.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    change_options: ChangeOptions,

    /// If no change is in progress, commit the current topology again as a new view, which
    /// invalidates all earlier plans.
    #[arg(long)]
    outdate_plans: bool,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    change_run::run(
        config,
        output,
        options.change_options,
        async |rebalancer, watch| {
            if options.outdate_plans {
                rebalancer.outdate_plans(watch).await
            } else {
                rebalancer.abort(watch).await
            }
        },
    )
    .await
}
