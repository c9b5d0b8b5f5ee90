//! The servers that tests run on, by version.

use std::path::PathBuf;
use std::process::{Command, Stdio};

/// A server product and version. A test fails if its edition is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// The system's redis-server, or the program in `RINGLOCK_REDIS_SERVER`.
    System,
    /// Redis 6.2, the oldest supported version, or the program in
    /// `RINGLOCK_REDIS_62_SERVER`.
    Redis62,
    /// Valkey 9, with the newest commands, or the program in
    /// `RINGLOCK_VALKEY_SERVER`.
    Valkey,
    /// Redis 8, with the newest commands, or the program in
    /// `RINGLOCK_REDIS_8_SERVER`. Not every system has a package of it: see
    /// [`Self::here`].
    Redis8,
}

impl Edition {
    /// The editions for tests that depend on the server's wording.
    pub const ALL: [Self; 3] = [Self::System, Self::Redis62, Self::Valkey];

    /// [`Self::ALL`], and Redis 8 where `scripts/server.sh` finds a package manager that
    /// has it.
    pub fn here() -> Vec<Self> {
        let own = std::env::var("RINGLOCK_REDIS_8_SERVER");
        let has_package = || {
            let mut found = Command::new("micromamba");
            let found = found.arg("--version").stdout(Stdio::null()).status();
            found.is_ok_and(|status| status.success())
        };
        let mut editions = Self::ALL.to_vec();
        if own.is_ok_and(|program| !program.is_empty()) || has_package() {
            editions.push(Self::Redis8);
        } else {
            println!("no Redis 8: set RINGLOCK_REDIS_8_SERVER, or install micromamba");
        }
        editions
    }

    /// Returns the server binary. If the system has none, installs it under `target/`; see
    /// `scripts/server.sh`.
    pub fn program(self) -> String {
        let (variable, package) = match self {
            Self::System => ("RINGLOCK_REDIS_SERVER", None),
            Self::Redis62 => ("RINGLOCK_REDIS_62_SERVER", Some("redis-6.2")),
            Self::Valkey => ("RINGLOCK_VALKEY_SERVER", Some("valkey")),
            Self::Redis8 => ("RINGLOCK_REDIS_8_SERVER", Some("redis-8")),
        };
        match (std::env::var(variable), package) {
            (Ok(program), _) if !program.is_empty() => program,
            (_, None) => "redis-server".into(),
            (_, Some(package)) => install(package),
        }
    }
}

fn install(package: &str) -> String {
    let script = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../scripts/server.sh");
    let output = Command::new(script)
        .arg(package)
        .stderr(Stdio::inherit())
        .output()
        .expect("scripts/server.sh runs");
    assert!(output.status.success(), "{package}: {}", output.status);
    let path = String::from_utf8(output.stdout).expect("a path");
    path.trim_end().to_owned()
}
