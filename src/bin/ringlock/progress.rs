//! Progress reporting: a bar on a terminal, plain lines otherwise, and nothing with `--json`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use console::Term;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use ringlock::rebalancer::{Phase, Progress};

use crate::output::{Output, millis, span};

/// The progress message after nodes that lost their data are serving again.
pub(crate) const RENEWING: &str = "waiting for leases to be renewed on the readmitted nodes";

const QUARANTINE: &str = "waiting for nodes to be readmitted";

/// An increase of the remaining time by more than this is reported as a new wait.
const RESTARTED_WAIT: Duration = Duration::from_secs(5);

/// Reports progress.
#[derive(Debug)]
pub(crate) struct ProgressReporter {
    output: Output,
    is_terminal: bool,
    /// The progress bar on a terminal. It is created at the first report, so that earlier output
    /// stays intact.
    bar: Option<ProgressBar>,
    /// The last message, and the remaining time when it was first shown.
    reported: String,
    whole: Duration,
    /// The remaining time at the last report.
    left: Option<Duration>,
}

impl ProgressReporter {
    pub(crate) fn new(output: Output) -> Self {
        Self {
            output,
            is_terminal: io::stderr().is_terminal() && !output.is_structured(),
            bar: None,
            reported: String::new(),
            whole: Duration::ZERO,
            left: None,
        }
    }

    pub(crate) fn change(&mut self, progress: &Progress) {
        let phase = describe_phase(&progress.phase);
        let what = format!("epoch {}: {phase}", progress.view.epoch);
        self.report(&what, progress.remaining);
    }

    /// Reports the progress of a readmission.
    pub(crate) fn readmission(&mut self, progress: &Progress) {
        match progress.phase {
            Phase::Quarantine => self.report(QUARANTINE, progress.remaining),
            _ => self.change(progress),
        }
    }

    /// Prints a line before the progress reports for `what`. Without a bar, the line replaces them.
    pub(crate) fn introduce(&mut self, line: &str, what: &str) {
        self.output.note(line);
        if !self.is_terminal {
            self.reported = what.into();
        }
    }

    /// Reports the current activity and its minimum remaining time.
    pub(crate) fn report(&mut self, what: &str, left: Option<Duration>) {
        let before = std::mem::replace(&mut self.left, left);
        let has_restarted = left
            .zip(before)
            .is_some_and(|(now, before)| now > before + RESTARTED_WAIT);
        let is_new = what != self.reported || has_restarted;
        if is_new {
            self.reported = what.into();
            self.whole = left.unwrap_or_default();
        }
        let left = left.unwrap_or_default();
        // An estimate may turn out to be too short.
        self.whole = self.whole.max(left);
        if self.is_terminal {
            self.bar.get_or_insert_with(bar);
        }
        match &self.bar {
            Some(bar) => {
                bar.set_length(millis(self.whole));
                bar.set_position(millis(self.whole - left));
                bar.set_message(if left.is_zero() {
                    what.to_owned()
                } else {
                    format!("{left:.1?} left: {what}")
                });
            }
            None if is_new && left.is_zero() => self.output.note(what),
            None if is_new => self.output.note(&format!("{what}, {} left", span(left))),
            None => {}
        }
    }
}

/// Describes a phase of a membership change.
pub(crate) fn describe_phase(phase: &Phase) -> String {
    match phase {
        Phase::Beginning => "preparing nodes".into(),
        Phase::Quarantine => QUARANTINE.into(),
        Phase::Joint => "using both replica sets until old leases expire".into(),
        Phase::Settling => "distributing the next view".into(),
        Phase::Renewing => RENEWING.into(),
        Phase::Failover => "waiting for an automatic failover to move keys".into(),
        phase => phase.to_string(),
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn bar() -> ProgressBar {
    let terminal = Box::new(Narrower(Term::stderr()));
    let bar =
        ProgressBar::with_draw_target(None, ProgressDrawTarget::term_like_with_hz(terminal, 20));
    // The template is a constant; without it the bar has its default style.
    if let Ok(style) = ProgressStyle::with_template("{elapsed:>4} {bar:10} {wide_msg}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(500));
    bar
}

/// A terminal that reserves room for an echoed `^C`, which would otherwise wrap a full-width bar
/// and leave part of it on screen.
#[derive(Debug)]
struct Narrower(Term);

impl TermLike for Narrower {
    fn width(&self) -> u16 {
        self.0.width().saturating_sub(3)
    }

    fn move_cursor_up(&self, lines: usize) -> io::Result<()> {
        self.0.move_cursor_up(lines)
    }

    fn move_cursor_down(&self, lines: usize) -> io::Result<()> {
        self.0.move_cursor_down(lines)
    }

    fn move_cursor_right(&self, columns: usize) -> io::Result<()> {
        self.0.move_cursor_right(columns)
    }

    fn move_cursor_left(&self, columns: usize) -> io::Result<()> {
        self.0.move_cursor_left(columns)
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.0.write_line(text)
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        self.0.write_str(text)
    }

    fn clear_line(&self) -> io::Result<()> {
        self.0.clear_line()
    }

    fn flush(&self) -> io::Result<()> {
        self.0.flush()
    }
}
