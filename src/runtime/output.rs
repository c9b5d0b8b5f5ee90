//! Writes the log for ringlock's threads, which must not block on a full pipe or a locked stream.
//!
//! Each of those threads passes its writes to a companion thread. It waits briefly for each, so that
//! a log which keeps up has the events in order, and complete at the exit.

use std::cell::{Cell, RefCell};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

/// How long a thread waits for a write. It then waits for none until the log has caught up.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The most writes that are kept while the log blocks. Later ones are dropped.
const MAX_PENDING: usize = 1_024;

type Write = Box<dyn FnOnce() + Send>;

thread_local! {
    static MUST_NOT_BLOCK: Cell<bool> = const { Cell::new(false) };
    static WRITER: RefCell<Option<Writer>> = const { RefCell::new(None) };
}

pub(super) fn protect_this_thread() {
    MUST_NOT_BLOCK.set(true);
}

#[inline]
pub(crate) fn must_not_block() -> bool {
    MUST_NOT_BLOCK.get()
}

/// Runs `write`, on another thread if this one must not block.
pub(crate) fn write(write: Write) {
    let writer = must_not_block().then(|| WRITER.take().or_else(Writer::start));
    match writer.flatten() {
        Some(mut writer) => {
            writer.write(write);
            WRITER.set(Some(writer));
        }
        None => write(),
    }
}

/// A companion thread, which ends after this value has been dropped.
struct Writer {
    writes: SyncSender<Write>,
    written: Receiver<()>,
    pending: usize,
}

impl Writer {
    fn start() -> Option<Self> {
        let ((writes, queue), (done, written)) =
            (mpsc::sync_channel::<Write>(MAX_PENDING), mpsc::channel());
        let run = move || {
            for write in queue {
                // A subscriber that panics must not lose the later events.
                let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(write));
                let _ = done.send(());
            }
        };
        std::thread::Builder::new()
            .name("ringlock-log".into())
            .spawn(run)
            .ok()?;
        Some(Self {
            writes,
            written,
            pending: 0,
        })
    }

    fn write(&mut self, write: Write) {
        self.pending -= self.written.try_iter().count();
        if self.writes.try_send(write).is_ok()
            && (self.pending > 0 || self.written.recv_timeout(WRITE_TIMEOUT).is_err())
        {
            self.pending += 1;
        }
    }
}
