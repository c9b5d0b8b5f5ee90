//! Tells a signal that was sent to `exec` alone from one that has reached other processes too.
//!
//! A signal does not say who else got it. So a bystander in the process group of `exec` reports the signals that it
//! gets. It is a shell's child, so that nobody takes it for ringlock by its name, its executable or its parent.

use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use super::signals::FORWARDED;
use super::tree::await_exit;

/// How long a busy machine may keep the bystander from answering.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// The bystander, which exits when this is dropped.
pub(super) struct Witness {
    shell: Child,
    socket: BufReader<UnixStream>,
    /// The signals that nobody has asked about.
    seen: Vec<i32>,
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.socket.get_ref().shutdown(Shutdown::Both);
        await_exit(&mut self.shell);
    }
}

impl Witness {
    /// Fails on a system without a shell.
    pub(super) fn spawn() -> std::io::Result<Self> {
        let (socket, other) = UnixStream::pair()?;
        socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let numbers = FORWARDED.map(|it| it.as_raw().to_string()).join(" ");
        // A trap interrupts `read`, which then fails as it does at the end of its input.
        let script = format!(
            "trap : {numbers}; (for n in {numbers}; do trap \"echo $n; t=1\" $n; done; while t=; read _ && echo || [ $t ]; do :; done); :"
        );
        let (input, output) = (OwnedFd::from(other.try_clone()?), OwnedFd::from(other));
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script]).env_clear();
        let shell = shell
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::null())
            .spawn()?;
        let (socket, seen) = (BufReader::new(socket), Vec::new());
        Ok(Self {
            shell,
            socket,
            seen,
        })
    }

    /// Returns true, once for each time, if the bystander has got `signal`.
    pub(super) fn has_seen(&mut self, signal: Signal) -> bool {
        self.ask();
        let found = self.seen.iter().position(|&it| it == signal.as_raw());
        found.map(|index| self.seen.remove(index)).is_some()
    }

    /// Forgets the signals so far.
    pub(super) fn clear(&mut self) {
        if self.socket.get_ref().set_nonblocking(true).is_ok() {
            let _ = std::io::copy(&mut self.socket, &mut std::io::sink());
            let _ = self.socket.get_ref().set_nonblocking(false);
        }
        self.seen.clear();
    }

    /// The bystander reports its signals before it answers with an empty line.
    fn ask(&mut self) {
        if self.socket.get_mut().write_all(b"\n").is_ok() {
            let lines = (&mut self.socket).lines();
            let numbers = lines.map_while(|line| line.ok()?.parse::<i32>().ok());
            self.seen.extend(numbers);
        }
    }
}
