//! Ends a run at a signal, so that its keys and servers are still removed.

use tokio::signal::unix::{SignalKind, signal};

use crate::Fault;

/// Awaits `work`, or fails at Ctrl-C, a termination or the loss of the terminal.
pub(crate) async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let outlives_terminal = is_hangup_ignored();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        result = work => return result,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv(), if !outlives_terminal => {}
    }
    Err("the run was interrupted".into())
}

/// Returns true under `nohup`. SIGHUP is the lowest bit of the mask.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}
