//! What a command may do to its keys, which decides how the script checks it.

use super::commands::Command;
use super::signatures::{Effect, signature};

/// Returns the effect of a command. `None` if some server may not know it, or may refuse this
/// number of arguments.
pub(super) fn effect(command: &Command<'_>) -> Option<Effect> {
    let (effect, parts) = signature(&command.name)?;
    // An expiry in the past deletes the key.
    let may_delete = command.name == "SET" && command.has_option(3, &["EXAT", "PXAT"]);
    let effect = if may_delete { Effect::Store } else { effect };
    parts.contains(&command.parts.len()).then_some(effect)
}

/// Returns true for an `EXPIRE` with an option such as `NX`, which only Redis 6.2 refuses.
pub(super) fn is_conditional_expire(command: &Command<'_>) -> bool {
    matches!(
        &*command.name,
        "EXPIRE" | "EXPIREAT" | "PEXPIRE" | "PEXPIREAT"
    ) && command.parts.len() > 3
}

/// Returns true if a key of the command may be gone after it.
pub(super) fn may_delete(command: &Command<'_>) -> bool {
    match effect(command) {
        // Reading a hash removes its expired fields, and with the last one the key.
        Some(Effect::Read) => command.name.starts_with('H'),
        Some(Effect::Add) => false,
        Some(Effect::Store | Effect::Remove) | None => true,
    }
}

/// Returns true if the command may delete a key, or give it an expiry.
fn may_end_key(command: &Command<'_>) -> bool {
    match &*command.name {
        "SET" => command.has_option(3, &["EX", "PX", "EXAT", "PXAT"]),
        "SETEX" | "PSETEX" => true,
        _ => !matches!(effect(command), Some(Effect::Read | Effect::Add)),
    }
}

/// Returns true if a migrating slot may refuse this command or a later one, although every key
/// that they name is on the server.
pub(super) fn conflicts_with_migration(command: &Command<'_>) -> bool {
    let reads_hashes = |part: &&[u8]| part.windows(2).any(|pair| pair == b"->");
    match &*command.name {
        // Valkey moves no key between databases during a migration.
        "MOVE" => true,
        "COPY" => command.has_option(3, &["DB"]),
        // These may delete keys that they do not name.
        "FLUSHALL" | "FLUSHDB" | "SWAPDB" => true,
        "SORT" | "SORT_RO" => command.parts.iter().any(reads_hashes),
        _ => false,
    }
}

/// What a resource's commands do to its data. The more the script knows, the fewer TTLs it must read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outlook {
    /// The key with the resource's name is left without an expiry.
    Lasting,
    /// Every command adds data, and sets no expiry.
    Adds,
    /// A command may delete a key, or give it an expiry.
    Ends,
    Unknown,
}

impl Outlook {
    pub(super) fn new(resource: &[u8], commands: &[Command<'_>]) -> Self {
        let replaces = |it: &Command<'_>| {
            it.name == "SET" && matches!(it.parts[..], [_, key, _] if key == resource)
        };
        if commands.iter().any(may_end_key) {
            Self::Ends
        } else if commands.iter().any(replaces) {
            Self::Lasting
        } else if commands.iter().all(|it| effect(it) == Some(Effect::Add)) {
            Self::Adds
        } else {
            Self::Unknown
        }
    }

    /// Returns the script's name for the outlook.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Lasting => "lasting",
            Self::Adds => "adds",
            Self::Ends => "ends",
            Self::Unknown => "",
        }
    }
}
