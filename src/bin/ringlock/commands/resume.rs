//! `ringlock resume`: completes an unfinished change.

use std::process::ExitCode;

use clap::Args;
use ringlock::Config;

use crate::change_run::{self, ChangeOptions};
use crate::output::{Failure, Output};

/// Complete an unfinished membership change, whichever client started it.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    change_options: ChangeOptions,
    /// Promise that no client can reach this node, because it is shut down or isolated. This
    /// shortens the wait.
    #[arg(long, value_name = "NODE")]
    fenced: Vec<String>,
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
            let fenced = options.fenced.iter().cloned();
            rebalancer.clone().fenced(fenced).resume(watch).await
        },
    )
    .await
}
