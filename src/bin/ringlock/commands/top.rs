//! `ringlock top`: a live terminal view of the cluster.

mod screen;

use std::io::{self, IsTerminal, Write as _};
use std::process::ExitCode;

use clap::Args;
use crossterm::event::{Event, EventStream, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use crossterm::execute;
use crossterm::terminal::{EnterAlternateScreen, enable_raw_mode};
use futures_util::StreamExt;
use ratatui::backend::CrosstermBackend;
use ratatui::{DefaultTerminal, Terminal};
use ringlock::Config;
use rustix::process::{Signal, kill_current_process_group};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use self::screen::Screen;
use crate::config_source::ConfigSource;
use crate::interrupts::Interrupts;
use crate::output::{Exit, Failure, Output};
use crate::overview::{Overview, PollOptions, observe};

/// Show a live view of nodes, request rates, contended keys and membership changes.
///
/// Keys: q quits, p pauses, s sorts by the next column, the arrows scroll. Each poll of the servers
/// prints one line with --json, or one document with -o yaml.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    pace: PollOptions,
}

type Overviews = watch::Receiver<Option<Overview>>;

pub(crate) async fn run(
    options: Options,
    config: Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if !output.is_structured() && !has_terminal {
        let message = "top needs a terminal on stdin and stdout";
        return Err(Failure::new(Exit::Usage, message).next(
            "`ringlock status --hot` prints a single report, `ringlock top --json` one line per poll",
        ));
    }
    let mut interrupts = Interrupts::listen()?;
    // Unhandled, these signals would end the process without restoring the terminal.
    let mut hangup = signal(SignalKind::hangup())?;
    let mut quit = signal(SignalKind::quit())?;
    let (sender, overviews) = watch::channel(None);
    let shown = async {
        if output.is_structured() {
            documents(overviews, output).await
        } else {
            show(overviews).await
        }
    };
    let exit = tokio::select! {
        failure = observe(config, source, options.pace, mpsc::channel(1).1, |overview| {
            sender.send_replace(Some(overview));
        }) => match failure? {},
        exit = shown => exit?,
        exit = interrupts.recv() => exit,
        _ = hangup.recv() => Exit::Terminated,
        _ = quit.recv() => Exit::Terminated,
    };
    Ok(exit.into())
}

/// Prints each overview as one document, until the reader closes the pipe.
async fn documents(mut overviews: Overviews, output: Output) -> Result<Exit, Failure> {
    while overviews.changed().await.is_ok() {
        let document = output.document(&*overviews.borrow_and_update())?;
        let mut stdout = io::stdout().lock();
        match writeln!(stdout, "{document}").and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            written => written?,
        }
    }
    Ok(Exit::Success)
}

/// Draws each overview and handles key presses.
async fn show(mut overviews: Overviews) -> Result<Exit, Failure> {
    let mut terminal = FullScreen::enter()?;
    let mut events = EventStream::new();
    let mut screen = Screen::default();
    loop {
        terminal.0.draw(|frame| screen.draw(frame))?;
        tokio::select! {
            // The sender lives as long as this future.
            _ = overviews.changed() => {
                let overview = overviews.borrow_and_update().clone();
                screen.take(overview);
            }
            event = events.next() => match event {
                Some(Ok(Event::Key(key))) if key.kind != KeyEventKind::Release => {
                    if let Some(exit) = handle_key(key, &mut screen, &mut terminal)? {
                        return Ok(exit);
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.into()),
                // The terminal is gone.
                None => return Ok(Exit::Terminated),
            },
        }
    }
}

/// Handles a key press. Returns the exit status if the key quits.
fn handle_key(
    key: KeyEvent,
    screen: &mut Screen,
    terminal: &mut FullScreen,
) -> io::Result<Option<Exit>> {
    let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Char('c') if is_control => return Ok(Some(Exit::Interrupted)),
        KeyCode::Char('z') if is_control => terminal.suspend()?,
        KeyCode::Char('q') | KeyCode::Esc => return Ok(Some(Exit::Success)),
        KeyCode::Char('p' | ' ') => screen.pause(),
        KeyCode::Char('s') => screen.sort(),
        KeyCode::Up | KeyCode::Char('k') => screen.scroll(-1),
        KeyCode::Down | KeyCode::Char('j') => screen.scroll(1),
        KeyCode::PageUp => screen.scroll(-10),
        KeyCode::PageDown => screen.scroll(10),
        _ => {}
    }
    Ok(None)
}

/// The terminal's alternate screen, without echo. The terminal is restored on drop, and before a
/// panic message is printed.
struct FullScreen(DefaultTerminal);

impl FullScreen {
    fn enter() -> io::Result<Self> {
        // A failed initialization may have been partly applied.
        ratatui::try_init()
            .inspect_err(|_| ratatui::restore())
            .map(Self)
    }

    /// Suspends the process, as Ctrl-Z normally does, until the shell resumes it.
    fn suspend(&mut self) -> io::Result<()> {
        ratatui::restore();
        self.0.show_cursor()?;
        kill_current_process_group(Signal::TSTP)?;
        enable_raw_mode()?;
        execute!(io::stdout(), EnterAlternateScreen)?;
        // A new `Terminal` redraws everything. Clearing the old one would query the cursor
        // position, which not every terminal supports.
        self.0 = Terminal::new(CrosstermBackend::new(io::stdout()))?;
        Ok(())
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}
