//! Tells a signal that was sent to `exec` alone from one that has reached other processes too.
//!
//! A signal does not say who else got it. So a bystander in the process group of `exec` reports the signals that it
//! gets. It is a shell's child, so that nobody takes it for ringlock by its name, its executable or its parent.

use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::signals::FORWARDED;

/// The bystander, which exits when this is dropped.
pub(super) struct Witness {
    socket: UnixStream,
    /// One line for each signal that nobody has asked about.
    seen: Vec<u8>,
}

impl Witness {
    /// Fails on a system without a shell.
    pub(super) fn spawn() -> std::io::Result<Self> {
        let (socket, other) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let numbers = FORWARDED.map(|it| it.as_raw().to_string()).join(" ");
        // A trap interrupts `read`, which then fails as it does at the end of its input.
        let script = format!(
            "trap : {numbers}; (for n in {numbers}; do trap \"echo $n; t=1\" $n; done; while t=; read _ || [ $t ]; do :; done); :"
        );
        let (input, output) = (OwnedFd::from(other.try_clone()?), OwnedFd::from(other));
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script]).env_clear();
        shell
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::null())
            .spawn()?;
        let seen = Vec::new();
        Ok(Self { socket, seen })
    }

    /// Returns true, once for each time, if the bystander has got `signal`.
    pub(super) fn has_seen(&mut self, signal: Signal) -> bool {
        let _ = self.socket.read_to_end(&mut self.seen);
        let wanted = format!("{}\n", signal.as_raw());
        let mut lines = Vec::from_iter(self.seen.split_inclusive(|&it| it == b'\n'));
        let found = lines.iter().position(|&it| it == wanted.as_bytes());
        let is_seen = found.map(|index| lines.remove(index)).is_some();
        self.seen = lines.concat();
        is_seen
    }

    /// Forgets the signals so far.
    pub(super) fn clear(&mut self) {
        let _ = self.socket.read_to_end(&mut self.seen);
        self.seen.clear();
    }
}
