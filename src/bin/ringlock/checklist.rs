//! A report of checks, with their outcomes and suggested fixes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use console::style;
use ringlock_proto::redact::redact;
use serde::{Serialize, Serializer};

use crate::output::Failure;
use crate::table::table;

/// The maximum number of distinct findings listed per check, each with its nodes.
const MAX_FINDINGS: usize = 2;

/// The check of replica promotions.
pub(crate) const PROMOTION: &str = "promotion";

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CheckStatus {
    #[default]
    Ok,
    /// The setup works, but may not be intended.
    Warn,
    /// The problem must be fixed.
    Fail,
}

impl CheckStatus {
    fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "FAIL",
        }
    }

    fn colored(self) -> String {
        let word = style(self.as_str());
        let word = match self {
            Self::Ok => word.green(),
            Self::Warn => word.yellow(),
            Self::Fail => word.red().bold(),
        };
        word.to_string()
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Check {
    #[serde(serialize_with = "serialize_name")]
    pub(crate) check: &'static str,
    pub(crate) node: Option<String>,
    pub(crate) verdict: CheckStatus,
    pub(crate) detail: String,
    pub(crate) remedy: Option<String>,
}

fn serialize_name<S: Serializer>(name: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(stable_name(name))
}

/// Returns the name by which scripts know a check.
pub(crate) fn stable_name(name: &str) -> &str {
    if name == PROMOTION { "failover" } else { name }
}

/// The results of all checks.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) verdict: CheckStatus,
    pub(crate) checks: Vec<Check>,
}

impl Report {
    pub(crate) fn ok(
        &mut self,
        check: &'static str,
        node: Option<&str>,
        detail: impl Into<String>,
    ) {
        self.record(check, node, CheckStatus::Ok, detail.into(), None);
    }

    pub(crate) fn warn(
        &mut self,
        check: &'static str,
        node: Option<&str>,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.record(
            check,
            node,
            CheckStatus::Warn,
            detail.into(),
            Some(remedy.into()),
        );
    }

    pub(crate) fn fail(
        &mut self,
        check: &'static str,
        node: Option<&str>,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.record(
            check,
            node,
            CheckStatus::Fail,
            detail.into(),
            Some(remedy.into()),
        );
    }

    /// Removes the approval of a setting that a later check warns of.
    pub(crate) fn withdraw_ok(&mut self, check: &str, node: &str) {
        (self.checks).retain(|it| {
            (it.check, it.node.as_deref(), it.verdict) != (check, Some(node), CheckStatus::Ok)
        });
    }

    /// Groups the results by check, in the order in which the checks ran.
    fn by_name(&self) -> Vec<(&'static str, Vec<&Check>)> {
        let mut checks: Vec<(&'static str, Vec<&Check>)> = Vec::new();
        for check in &self.checks {
            match checks.iter_mut().find(|(name, _)| *name == check.check) {
                Some((_, entries)) => entries.push(check),
                None => checks.push((check.check, vec![check])),
            }
        }
        checks
    }

    /// Returns the names of the checks that warned or failed.
    pub(crate) fn names(&self) -> Vec<&str> {
        let names = self.by_name().into_iter();
        let failed = |entries: &[&Check]| entries.iter().any(|it| it.verdict != CheckStatus::Ok);
        let names = names.filter(|(_, entries)| failed(entries));
        names.map(|(name, _)| name).collect()
    }

    /// Returns the overall result in one line.
    pub(crate) fn summary(&self) -> String {
        let all = self.by_name().len();
        let has_failed = |name: &&str| {
            let mut checks = self.checks.iter();
            checks.any(|it| it.check == *name && it.verdict == CheckStatus::Fail)
        };
        let (failed, warned): (Vec<_>, Vec<_>) = self.names().into_iter().partition(has_failed);
        let warnings = match &warned[..] {
            [] => String::new(),
            names => format!("; warnings: {}", names.join(", ")),
        };
        match self.verdict {
            CheckStatus::Ok => format!("all {all} checks passed"),
            CheckStatus::Warn => format!("none of {all} checks failed{warnings}"),
            CheckStatus::Fail => format!(
                "unhealthy: {} of {all} checks failed: {}{warnings}",
                failed.len(),
                failed.join(", ")
            ),
        }
    }

    /// Records that the nodes could not be inspected at all.
    pub(crate) fn nodes(&mut self, failure: Failure) {
        self.fail(
            "nodes",
            None,
            failure.message,
            failure.next.unwrap_or_default(),
        );
    }

    fn record(
        &mut self,
        check: &'static str,
        node: Option<&str>,
        verdict: CheckStatus,
        detail: String,
        remedy: Option<String>,
    ) {
        self.verdict = self.verdict.max(verdict);
        self.checks.push(Check {
            check,
            node: node.map(|it| redact(it).into()),
            verdict,
            detail: redact(&detail).into(),
            remedy,
        });
    }
}

impl fmt::Display for Report {
    /// Prints the problems and their fixes first, then one line per check that covers all nodes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_problem = |check: &&Check| check.verdict != CheckStatus::Ok;
        let mut problems: Vec<&Check> = self.checks.iter().filter(is_problem).collect();
        problems.sort_by_key(|check| Reverse(check.verdict));
        let is_alike = |one: &&Check, other: &&Check| {
            (one.check, &one.detail, &one.remedy) == (other.check, &other.detail, &other.remedy)
        };
        let mut groups = problems.chunk_by(is_alike).peekable();
        while let Some(group) = groups.next() {
            let Check { check, detail, .. } = group[0];
            let nodes: Vec<&str> = group.iter().filter_map(|it| it.node.as_deref()).collect();
            let on = if nodes.is_empty() { "" } else { " on " };
            let (verdict, nodes) = (group[0].verdict.colored(), nodes.join(", "));
            writeln!(f, "{verdict} {check}{on}{nodes}: {detail}")?;
            // Consecutive problems with the same fix print it only once.
            let remedy = group[0].remedy.as_deref();
            let next = groups.peek().and_then(|next| next[0].remedy.as_deref());
            if let Some(remedy) = remedy.filter(|_| remedy != next) {
                writeln!(f, "  next: {remedy}")?;
            }
        }
        let mut rows = table(["", "check", "found"]);
        for (name, entries) in self.by_name() {
            let worst = entries.iter().map(|check| check.verdict).max();
            let worst = worst.unwrap_or_default().colored();
            rows.add_row([worst, name.into(), summarize_check(&entries)]);
        }
        write!(f, "{rows}")
    }
}

/// Summarizes one check in a line: its findings if it passed, otherwise its verdicts, worst first.
fn summarize_check(entries: &[&Check]) -> String {
    let mut entries = entries.to_vec();
    entries.sort_by_key(|check| Reverse(check.verdict));
    let is_ok = entries.iter().all(|check| check.verdict == CheckStatus::Ok);
    let finding = |check: &&Check| {
        if is_ok {
            check.detail.clone()
        } else {
            check.verdict.as_str().to_owned()
        }
    };
    let nodes = |wanted: &str| {
        let entries = entries.iter().filter(|check| finding(check) == wanted);
        let mut nodes: Vec<_> = entries
            .map(|check| match &check.node {
                Some(node) => node.as_str(),
                None if check.verdict == CheckStatus::Ok => &check.detail,
                None => "see above",
            })
            .collect();
        nodes.dedup();
        nodes.join(", ")
    };
    let mut findings: Vec<String> = entries.iter().map(finding).collect();
    let mut known = BTreeSet::new();
    findings.retain(|finding| known.insert(finding.clone()));
    match findings.as_slice() {
        [one] if is_ok => one.clone(),
        [one] => nodes(one),
        all if all.len() > MAX_FINDINGS => format!("on {} nodes", entries.len()),
        all => {
            let all = all.iter();
            let all = all.map(|finding| format!("{}: {finding}", nodes(finding)));
            all.collect::<Vec<_>>().join("; ")
        }
    }
}
