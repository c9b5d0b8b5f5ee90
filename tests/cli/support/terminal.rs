//! A shell at a pseudo-terminal.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ringlock_test_support::TEST_TIMEOUT;
use rustix::process::Pid;

use crate::support::testbed::Testbed;

/// Runs a program on its own terminal and forwards the bytes.
const CARRIER: &str = "import pty, sys; pty.spawn(sys.argv[1:])";

/// A shell at a terminal.
pub(crate) struct Terminal {
    child: Child,
    keys: ChildStdin,
    shown: Receiver<Vec<u8>>,
    text: String,
}

impl Terminal {
    pub(crate) fn open(testbed: &Testbed) -> Self {
        let mut child = Command::new("python3")
            .args([
                "-c",
                CARRIER,
                "bash",
                "--norc",
                "--noprofile",
                "--noediting",
                "-i",
            ])
            .env("RINGLOCK_CONFIG", testbed.file())
            .env("R", env!("CARGO_BIN_EXE_ringlock"))
            .env("PS1", "")
            .current_dir(testbed.folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("python3 is needed");
        let mut output = child.stdout.take().unwrap();
        let (sender, shown) = channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                if sender.send(bytes[..count].to_vec()).is_err() {
                    break;
                }
            }
        });
        let keys = child.stdin.take().unwrap();
        let mut terminal = Self {
            child,
            keys,
            shown,
            text: String::new(),
        };
        // The terminal echoes input as well: a mark is typed in another form.
        terminal.enter("PS1=; stty -echo; echo up-$((6*7))");
        terminal.expect("up-42");
        terminal
    }

    pub(crate) fn keys(&mut self, keys: &[u8]) {
        self.keys.write_all(keys).unwrap();
        self.keys.flush().unwrap();
    }

    pub(crate) fn enter(&mut self, line: &str) {
        self.keys(format!("{line}\n").as_bytes());
    }

    /// Reads until `mark` appears, and discards everything up to it; returns
    /// the text before it.
    #[track_caller]
    pub(crate) fn expect(&mut self, mark: &str) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT.max(Duration::from_secs(10));
        loop {
            if let Some(at) = self.text.find(mark) {
                let rest = self.text.split_off(at + mark.len());
                return std::mem::replace(&mut self.text, rest);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            match self.shown.recv_timeout(left) {
                Ok(bytes) => self.text += &String::from_utf8_lossy(&bytes),
                Err(error) => panic!("no {mark:?} ({error}): {:?}", self.text),
            }
        }
    }

    /// The exit code of the last command.
    #[track_caller]
    pub(crate) fn code(&mut self) -> i32 {
        self.enter("echo code-$?-");
        self.expect("code-");
        let code = self.expect("-");
        code.trim_end_matches('-').parse().unwrap()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.keys.write_all(b"\x03\nkill -9 %1; exit\n");
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn pid(text: &str) -> Pid {
    Pid::from_raw(text.trim_end_matches('-').parse().unwrap()).unwrap()
}
