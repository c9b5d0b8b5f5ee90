//! A timer for delays below a millisecond, to which tokio's timer rounds up.

use std::collections::VecDeque;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

type Entry = (Instant, oneshot::Sender<()>);

/// Keeps time on its own thread, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Timer(mpsc::Sender<Entry>);

impl Timer {
    pub(super) fn start() -> Self {
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || run(&receiver));
        Self(sender)
    }

    /// Returns a future that completes at `deadline`.
    pub(super) fn at(&self, deadline: Instant) -> oneshot::Receiver<()> {
        // Dropping the sender completes the future.
        let (sender, elapsed) = oneshot::channel();
        if deadline > Instant::now() {
            self.0.send((deadline, sender)).expect("the timer's thread");
        }
        elapsed
    }
}

fn run(new_entries: &mpsc::Receiver<Entry>) {
    // Sorted by deadline. With a constant delay, each entry is inserted at the back.
    let mut entries = VecDeque::<Entry>::new();
    loop {
        let now = Instant::now();
        entries.drain(..entries.partition_point(|(due, _)| *due <= now));
        let timeout = entries.front().map_or(Duration::MAX, |(due, _)| {
            due.saturating_duration_since(Instant::now())
        });
        match new_entries.recv_timeout(timeout) {
            Ok(new) => entries.insert(entries.partition_point(|(due, _)| *due <= new.0), new),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
