//! Where and how a run was measured.

use std::path::Path;

use serde::Serialize;

use crate::Fault;
use crate::stage::Stage;

/// Where and how a run was measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    pub(crate) date: String,
    pub(crate) cores: usize,
    pub(crate) processor: String,
    pub(crate) servers: String,
    pub(crate) runtime: String,
    pub(crate) command: String,
    pub(crate) version: &'static str,
}

impl Machine {
    pub(crate) fn describe(stage: &Stage, workers: usize) -> Result<Self, Fault> {
        let mut versions = Vec::new();
        for probe in stage.probes(usize::MAX) {
            let version = probe.version()?;
            if !versions.contains(&version) {
                versions.push(version);
            }
        }
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let processor = cpuinfo
            .lines()
            .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
            .map_or("unknown CPU", |(_, name)| name);
        let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
        Ok(Self {
            date: humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string(),
            cores: std::thread::available_parallelism()?.get(),
            processor: processor.to_owned(),
            servers: if stage.is_in_memory() {
                "NODES IN MEMORY".into()
            } else {
                format!("{} x {}", stage.nodes.len(), versions.join(", "))
            },
            runtime: match workers {
                0 => "tokio current_thread".into(),
                workers => format!("tokio with {workers} workers"),
            },
            command: command(arguments),
            version: env!("CARGO_PKG_VERSION"),
        })
    }
}

/// Returns the command line without the program's directory. The value of `--nodes` is left out
/// whole, because a password can be almost anywhere in a URL.
fn command(mut arguments: impl Iterator<Item = String>) -> String {
    let program = arguments.next().unwrap_or_default();
    let program = Path::new(&program).file_name().unwrap_or_default();
    let mut line = program.to_string_lossy().into_owned();
    while let Some(argument) = arguments.next() {
        if argument == "--nodes" {
            arguments.next();
        }
        line.push(' ');
        line += if argument.starts_with("--nodes") {
            "--nodes URLS"
        } else {
            &argument
        };
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_no_password() {
        let line =
            "/bin/bench --nodes redis://u:p,/p@a:1/2,redis://c --nodes=unix:///s?pass=p --out x@y";
        let shown = command(line.split(' ').map(Into::into));
        assert_eq!(shown, "bench --nodes URLS --nodes URLS --out x@y");
    }
}
