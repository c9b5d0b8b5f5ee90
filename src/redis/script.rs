//! The requests that run `fenced.lua`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use redis::{
    Cmd, ErrorKind, Pipeline, RedisError, RedisResult, Script, ServerErrorKind, Value, cmd,
};

use super::commands::{Command, refused};
use super::effects::{
    conflicts_with_migration, effect, is_conditional_expire, may_delete, may_end_key,
};
use super::fence_key::{FenceKeys, hash_slot};
use super::signatures::Effect;
use crate::proto::lease::Fence;

const SOURCE: &str = include_str!("fenced.lua");

/// The class of a command whose keys only the server knows.
const UNKNOWN_KEYS: char = 'k';

static SHA: LazyLock<String> = LazyLock::new(|| Script::new(SOURCE).get_hash().into());

/// How the script is called. A server that refuses the call has run nothing, so the call can be
/// repeated in another form.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallForm {
    /// Use `EVAL`, because the script is not cached or the ACL denies `EVALSHA`.
    sends_source: bool,
    /// Declare only the fence key. The ACL requires read and write access to every declared key,
    /// but for an undeclared key only the access that the command needs.
    hides_keys: bool,
}

impl CallForm {
    /// Switches to a fallback form if `reply` rejects the current one. Returns true if the call
    /// should be retried.
    pub(super) fn adapt(&mut self, reply: &RedisResult<Value>) -> bool {
        let Err(error) = reply else {
            return false;
        };
        let is_evalsha = error.detail().is_some_and(|it| it.contains("'evalsha'"));
        let flag = match error.kind() {
            ErrorKind::Server(ServerErrorKind::NoScript) => &mut self.sends_source,
            ErrorKind::Server(ServerErrorKind::NoPerm) if is_evalsha => &mut self.sends_source,
            ErrorKind::Server(ServerErrorKind::NoPerm) => &mut self.hides_keys,
            _ => return false,
        };
        !std::mem::replace(flag, true)
    }
}

/// Commands with the fence that guards them.
#[derive(Clone, Debug)]
pub(super) struct ScriptCall<'a> {
    pub(super) commands: Vec<Command<'a>>,
    is_transaction: bool,
    /// The fence key's TTL in seconds; 0 for no expiry.
    pub(super) ttl_secs: u64,
    fence: Fence,
    fence_keys: FenceKeys,
    resource: Vec<u8>,
    /// The keys of all commands, as far as they are known.
    keys: BTreeSet<&'a [u8]>,
    /// The class of each command, as the script expects them.
    classes: String,
    /// Whether a migrating slot could refuse a command halfway through the script, for example
    /// because it uses a key that an earlier one has deleted.
    needs_stable_slot: bool,
}

impl<'a> ScriptCall<'a> {
    pub(super) fn new(
        resource: &[u8],
        fence: Fence,
        commands: impl Iterator<Item = &'a Cmd>,
        is_transaction: bool,
    ) -> RedisResult<Self> {
        let commands = commands
            .map(Command::new)
            .collect::<RedisResult<Vec<_>>>()?;
        if commands.is_empty() && !is_transaction {
            return Err(refused("no commands".into()));
        }
        let (mut keys, mut deleted) = (BTreeSet::new(), BTreeSet::new());
        let (mut classes, mut needs_stable_slot) = (String::new(), false);
        for command in &commands {
            let Some(own) = command.keys() else {
                classes.push(UNKNOWN_KEYS);
                needs_stable_slot = true;
                continue;
            };
            classes.push(class(command));
            needs_stable_slot |= own.iter().any(|key| deleted.contains(key));
            needs_stable_slot |= conflicts_with_migration(command);
            if may_delete(command) {
                deleted.extend(own.iter().copied());
            }
            keys.extend(own);
        }
        if commands.iter().any(may_end_key) {
            classes.push('!');
        }
        Ok(Self {
            commands,
            is_transaction,
            ttl_secs: super::DEFAULT_FENCE_TTL.as_secs(),
            fence,
            fence_keys: FenceKeys::new(resource),
            resource: resource.into(),
            keys,
            classes,
            needs_stable_slot,
        })
    }

    /// Returns the request that is sent first, and again while [`CallForm::adapt`] says so.
    ///
    /// For a transaction it runs no command. `EXEC` ends the
    /// caller's `WATCH` even if the script is missing or refused, so a transaction cannot be
    /// repeated in another form.
    pub(super) fn first_request(&self, form: CallForm) -> Cmd {
        if self.is_transaction {
            self.without_arguments(form)
        } else {
            self.with_arguments(form)
        }
    }

    /// Returns the requests that run a transaction, given the reply to the first request: `MULTI`,
    /// the call and `EXEC`, or only the call if the user may not send `MULTI`. `None` if nothing
    /// more is to be sent.
    ///
    /// This is not an atomic [`Pipeline`], whose replies would hide that the script has run if
    /// Redis 6.2 refuses `MULTI`.
    pub(super) fn transaction(
        &self,
        form: CallForm,
        first_reply: &RedisResult<Value>,
    ) -> Option<Pipeline> {
        let mut pipeline = Pipeline::new();
        match first_reply {
            _ if !self.is_transaction => return None,
            // After an I/O error, a new connection would not have the caller's WATCH. After an
            // error reply the transaction is sent, because only its EXEC ends that WATCH.
            Err(error) if error.code().is_none() => return None,
            Ok(Value::Int(0)) => pipeline.add_command(self.with_arguments(form)),
            _ => pipeline
                .cmd("MULTI")
                .add_command(self.with_arguments(form))
                .cmd("EXEC"),
        };
        Some(pipeline)
    }

    /// Returns the request that ends the caller's `WATCH` if a transaction is given up after the
    /// first request has timed out. The connection stays open, and would drop its next transaction.
    pub(super) fn cleanup(&self, first_reply: &RedisResult<Value>) -> Option<Cmd> {
        let is_timeout = first_reply.as_ref().is_err_and(RedisError::is_timeout);
        (self.is_transaction && is_timeout).then(|| cmd("UNWATCH"))
    }

    fn without_arguments(&self, form: CallForm) -> Cmd {
        let (name, script) = if form.sends_source {
            ("EVAL", SOURCE)
        } else {
            ("EVALSHA", SHA.as_str())
        };
        let declared = if form.hides_keys { 0 } else { self.keys.len() };
        let mut call = cmd(name);
        call.arg(script).arg(1 + declared);
        call.arg(&self.fence_keys.primary);
        for key in self.keys.iter().take(declared) {
            call.arg(key);
        }
        call
    }

    fn with_arguments(&self, form: CallForm) -> Cmd {
        let FenceKeys {
            secondary, scratch, ..
        } = &self.fence_keys;
        let undeclared = Vec::from_iter(self.keys.iter().filter(|_| form.hides_keys));
        let refused_in_migration = match self.commands.len() {
            // A single command cannot be applied in part.
            0 | 1 => "",
            _ if self.needs_stable_slot => "all",
            _ => "missing",
        };
        let mut call = self.without_arguments(form);
        call.arg(self.fence.get()).arg(self.ttl_secs);
        call.arg(scratch).arg(refused_in_migration);
        call.arg(&self.classes).arg(&self.resource[..]);
        if self.is_transaction || secondary.is_some() || form.hides_keys {
            call.arg(if self.is_transaction {
                "multi"
            } else {
                "pipeline"
            });
            call.arg(secondary.as_deref().unwrap_or_default());
            let is_foreign = |key: &&&[u8]| hash_slot(key) != hash_slot(&self.fence_keys.primary);
            let has_foreign_key = undeclared.iter().any(is_foreign);
            call.arg(if has_foreign_key { "foreign" } else { "" });
            call.arg(undeclared.len()).arg(undeclared);
        } else {
            call.arg("");
        }
        for command in &self.commands {
            call.arg(command.parts.len()).arg(&command.parts);
        }
        call
    }
}

/// Returns the class of a command with known keys, as the script describes it.
fn class(command: &Command<'_>) -> char {
    match effect(command) {
        Some(Effect::Read) => 'r',
        Some(Effect::Add | Effect::Store) => 'm',
        Some(Effect::Remove) => 'w',
        None if is_conditional_expire(command) => '7',
        None => '?',
    }
}
