//! The servers that tests run on, by version.

use std::process::Command;

/// A server product and version. `scripts/check.sh` installs all of them, and names each in an
/// environment variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// The redis-server on the `PATH`, or the program in `RINGLOCK_REDIS_SERVER`.
    System,
    /// Redis 6.2, the oldest supported version: `RINGLOCK_REDIS_62_SERVER`.
    Redis62,
    /// Valkey 9, with the newest commands: `RINGLOCK_VALKEY_SERVER`.
    Valkey,
    /// Redis 8, with the newest commands: `RINGLOCK_REDIS_8_SERVER`.
    Redis8,
}

impl Edition {
    /// Returns [`Self::System`], and each edition whose variable is set.
    pub fn configured() -> Vec<Self> {
        Self::system_and(&[Self::Redis62, Self::Valkey, Self::Redis8])
    }

    /// Returns [`Self::System`], and those of `others` whose variable is set.
    pub fn system_and(others: &[Self]) -> Vec<Self> {
        let mut editions = vec![Self::System];
        editions.extend(
            others
                .iter()
                .filter(|edition| edition.configured_program().is_some()),
        );
        editions
    }

    /// Returns the server binary. Panics if the edition is not configured.
    pub fn program(self) -> String {
        match self.configured_program() {
            Some(program) => program,
            None if self == Self::System => "redis-server".into(),
            None => panic!("{} is not set: run scripts/check.sh tests", self.variable()),
        }
    }

    /// Returns false before Redis 6.2.7, whose scripts ignore `min-replicas-to-write`.
    pub fn enforces_min_replicas(self) -> bool {
        let output = Command::new(self.program())
            .arg("--version")
            .output()
            .expect("a server");
        let version = String::from_utf8_lossy(&output.stdout);
        !(0..7).any(|patch| version.contains(&format!(" v=6.2.{patch} ")))
    }

    fn configured_program(self) -> Option<String> {
        std::env::var(self.variable())
            .ok()
            .filter(|program| !program.is_empty())
    }

    fn variable(self) -> &'static str {
        match self {
            Self::System => "RINGLOCK_REDIS_SERVER",
            Self::Redis62 => "RINGLOCK_REDIS_62_SERVER",
            Self::Valkey => "RINGLOCK_VALKEY_SERVER",
            Self::Redis8 => "RINGLOCK_REDIS_8_SERVER",
        }
    }
}
