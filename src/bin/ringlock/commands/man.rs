//! `ringlock man`: the manual pages.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory};
use serde::Serialize;

use crate::output::{Exit, Failure, Output};

/// Generate man pages for ringlock and each of its commands.
///
/// `ringlock man ~/.local/share/man/man1` installs them where `man ringlock` finds them.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The output directory, which is created if necessary.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

#[derive(Serialize)]
struct Written {
    folder: PathBuf,
}

pub(crate) fn run<C: CommandFactory>(
    options: &Options,
    output: Output,
) -> Result<ExitCode, Failure> {
    let folder = &options.folder;
    let written = std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(C::command(), folder));
    written.map_err(|error| {
        let message = format!("{}: {error}", folder.display());
        Failure::new(Exit::Failed, message).next("specify a writable directory")
    })?;
    let written = Written {
        folder: folder.clone(),
    };
    output.report(&written, |written| {
        format!("the manual pages are in {}", written.folder.display())
    })?;
    Ok(ExitCode::SUCCESS)
}
