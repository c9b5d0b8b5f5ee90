//! Errors for commands that need to read the cluster's view.

use ringlock::NodeErrorKind;

use crate::cluster::ClusterSnapshot;
use crate::output::{Exit, Failure};

impl ClusterSnapshot<'_> {
    /// Fails if no server could be queried.
    pub(crate) fn check_any(&self) -> Result<(), Failure> {
        if self
            .server_reports
            .iter()
            .any(|server_report| server_report.seen.is_ok())
        {
            return Ok(());
        }
        let errors = self.server_reports.iter().filter_map(|server_report| {
            let error = server_report.seen.as_ref().err()?;
            Some(format!("node {}: {error}", server_report.name))
        });
        let message = errors.collect::<Vec<_>>().join("; ");
        Err(Failure::new(Exit::Failed, message).next("check each node with `ringlock doctor`"))
    }

    /// Fails if no view is known and a server denies the user access to its status.
    pub(crate) fn check_allowed(&self) -> Result<(), Failure> {
        let mut errors = self.server_reports.iter().filter_map(|report| {
            let error = report.error()?;
            (error.kind() == NodeErrorKind::Denied).then_some((&report.name, error))
        });
        match errors.next() {
            Some((name, error)) if self.view.is_none() => {
                let message =
                    format!("cannot determine whether node {name} serves a view: {error}");
                Err(Failure::new(Exit::Failed, message)
                    .next("check each node with `ringlock doctor`"))
            }
            _ => Ok(()),
        }
    }
}
