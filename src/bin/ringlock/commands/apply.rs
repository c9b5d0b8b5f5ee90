//! `ringlock apply`: applies a planned membership change.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use ringlock::{Config, Plan};

use crate::change_run::{self, ChangeOptions};
use crate::output::{Exit, Failure, Output};

/// Apply a planned membership change while locks stay available.
///
/// You can interrupt the command at any point and continue with `resume`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The plan file, from `ringlock plan` with --out or --json; `-` reads stdin.
    #[arg(value_name = "PLAN")]
    plan: PathBuf,

    #[command(flatten)]
    change_options: ChangeOptions,
}

pub(crate) async fn run(
    options: &Options,
    config: Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    let plan = read(&options.plan)?;
    change_run::run(
        config,
        output,
        options.change_options,
        async |rebalancer, watch| rebalancer.apply(&plan, watch).await,
    )
    .await
}

fn read(path: &Path) -> Result<Plan, Failure> {
    let named = |failure: Failure| {
        let message = format!("{}: {}", path.display(), failure.message);
        Failure { message, ..failure }
    };
    let read = if path.as_os_str() == "-" {
        Plan::read(io::stdin())
    } else {
        Plan::read(File::open(path).map_err(|error| {
            let failure = Failure::new(Exit::Usage, error.to_string());
            named(failure.next("make a plan with `ringlock plan … --out plan.json`"))
        })?)
    };
    read.map_err(|error| named(error.into()))
}
