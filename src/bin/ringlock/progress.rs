//! Reports the progress of something that takes time: a bar at a terminal,
//! lines elsewhere, nothing with `--json`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use console::Term;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use ringlock::rebalancer::{Phase, Progress};

use crate::output::{Output, millis, span};

/// What is waited for once nodes that lost their data serve again.
pub(crate) const RENEWING: &str =
    "leases that are kept alive are extended on the nodes that are back";

const QUARANTINE: &str = "nodes wait for their readmission";

/// Reports progress.
#[derive(Debug)]
pub(crate) struct ProgressReporter {
    output: Output,
    is_terminal: bool,
    /// At a terminal, from the first report on: what is printed before stays whole.
    bar: Option<ProgressBar>,
    /// The last report, and how long was left when it began.
    reported: String,
    whole: Duration,
}

impl ProgressReporter {
    pub(crate) fn new(output: Output) -> Self {
        Self {
            output,
            is_terminal: io::stderr().is_terminal() && !output.is_document(),
            bar: None,
            reported: String::new(),
            whole: Duration::ZERO,
        }
    }

    pub(crate) fn change(&mut self, progress: &Progress) {
        let phase = in_words(&progress.phase);
        let what = format!("epoch {}: {phase}", progress.view.epoch);
        self.report(&what, progress.remaining);
    }

    /// The same, for the wait for nodes that lost their data.
    pub(crate) fn readmission(&mut self, progress: &Progress) {
        match progress.phase {
            Phase::Quarantine => self.report(QUARANTINE, progress.remaining),
            _ => self.change(progress),
        }
    }

    /// Prints a line ahead of the reports of `what`. Without a bar it stands for them.
    pub(crate) fn introduce(&mut self, line: &str, what: &str) {
        self.output.note(line);
        if !self.is_terminal {
            self.reported = what.into();
        }
    }

    /// Reports what is going on, and how long it takes at least.
    pub(crate) fn report(&mut self, what: &str, left: Option<Duration>) {
        let is_new = what != self.reported;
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
                bar.set_message(match left.is_zero() {
                    true => what.to_owned(),
                    false => format!("{left:.1?} left: {what}"),
                });
            }
            None if is_new && left.is_zero() => self.output.note(what),
            None if is_new => self.output.note(&format!("{what}, {} left", span(left))),
            None => {}
        }
    }
}

/// What a change does in this phase.
pub(crate) fn in_words(phase: &Phase) -> String {
    match phase {
        Phase::Beginning => "nodes are prepared".into(),
        Phase::Quarantine => QUARANTINE.into(),
        Phase::Joint => "both replica sets agree until old leases are over".into(),
        Phase::Settling => "the next view is distributed".into(),
        Phase::Renewing => RENEWING.into(),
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

/// A terminal with room for the `^C` that it shows at an interrupt. It would wrap
/// a bar of the full width, and half of that would stay.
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
