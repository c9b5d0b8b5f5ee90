//! The requests that run `fenced.lua`.

use std::collections::{BTreeSet, HashSet};
use std::sync::LazyLock;
use std::time::Duration;

use redis::{
    Cmd, ErrorKind, Pipeline, RedisError, RedisResult, Script, ServerErrorKind, Value, cmd,
};

use super::commands::{Command, refused};
use super::effects::{
    Outlook, conflicts_with_migration, effect, is_conditional_expire, may_delete,
};
use super::fence_key::{FenceKeys, hash_slot};
use super::signatures::Effect;
use super::source::FenceSource;

const SOURCE: &str = include_str!("fenced.lua");

/// The class of a command whose keys only the server knows.
const UNKNOWN_KEYS: char = 'k';

/// The code of the error with which the script refuses a batch whose resources must be sent one by one.
pub(super) const SEND_ALONE: &str = "SENDALONE";

/// The default TTL of a fence key: 30 days after its last use. A holder that passes a bare [`Fence`](crate::Fence),
/// and is paused for longer, can make a stale write.
pub const DEFAULT_FENCE_TTL: Duration = Duration::from_hours(30 * 24);

/// The default TTL of a fence key after a guard's call has left no data. It only needs to outlast a request that
/// is under way, because a guard knows of its loss before it sends another (O15).
const EMPTY_FENCE_TTL: Duration = Duration::from_hours(24);

/// The bytes that a request needs for an argument besides its content, roughly.
const ARGUMENT_OVERHEAD: usize = 16;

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

/// One resource's commands, with the fence that guards them.
#[derive(Debug)]
pub(super) struct Resource<'a> {
    pub(super) commands: Vec<Command<'a>>,
    source: &'a FenceSource,
    fence_keys: FenceKeys<'a>,
    /// The keys of all commands, as far as they are known. Sorted, without duplicates.
    keys: Vec<&'a [u8]>,
    /// Whether a migrating slot could refuse a command halfway through the script, for example
    /// because it uses a key that an earlier one has deleted.
    needs_stable_slot: bool,
    settings: Settings,
}

/// Settings that the script gets once for consecutive resources.
#[derive(Debug, PartialEq, Eq)]
struct Settings {
    is_transaction: bool,
    /// The fence key's TTL in seconds; 0 for no expiry.
    ttl_secs: u64,
    /// Whether [`EMPTY_FENCE_TTL`] applies if no data is left.
    has_empty_ttl: bool,
    outlook: Outlook,
    /// The class of each command, as the script expects them.
    classes: String,
}

impl<'a> Resource<'a> {
    /// Parses `commands`. `ttl_secs` is the TTL that the caller has chosen for the fence key, if any.
    pub(super) fn new(
        name: &'a [u8],
        source: &'a FenceSource,
        commands: impl Iterator<Item = &'a Cmd>,
        is_transaction: bool,
        ttl_secs: Option<u64>,
    ) -> RedisResult<Self> {
        let commands = commands
            .map(Command::new)
            .collect::<RedisResult<Vec<_>>>()?;
        if commands.is_empty() && !is_transaction {
            return Err(refused("no commands".into()));
        }
        let (mut keys, mut deleted) = (Vec::new(), BTreeSet::new());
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
        keys.sort_unstable();
        keys.dedup();
        let outlook = Outlook::new(name, &commands);
        let only_adds = matches!(outlook, Outlook::Lasting | Outlook::Adds);
        let settings = Settings {
            is_transaction,
            ttl_secs: ttl_secs.unwrap_or(DEFAULT_FENCE_TTL.as_secs()),
            has_empty_ttl: ttl_secs.is_none() && source.is_guard() && !only_adds,
            outlook,
            classes,
        };
        Ok(Self {
            commands,
            source,
            fence_keys: FenceKeys::new(name),
            keys,
            needs_stable_slot,
            settings,
        })
    }

    pub(super) fn hash_slot(&self) -> u16 {
        hash_slot(&self.fence_keys.primary)
    }

    /// Returns about how many bytes the resource adds to a request.
    pub(super) fn size(&self) -> usize {
        let parts = self.commands.iter().flat_map(|command| &command.parts);
        let arguments = parts.chain(&self.keys).map(|it| it.len());
        let arguments = arguments.chain([self.fence_keys.primary.len()]);
        arguments.map(|len| len + ARGUMENT_OVERHEAD).sum()
    }

    /// Returns the request that is sent first, and again while [`CallForm::adapt`] says so.
    ///
    /// For a transaction it runs no command. `EXEC` ends the
    /// caller's `WATCH` even if the script is missing or refused, so a transaction cannot be
    /// repeated in another form.
    pub(super) fn first_request(&self, form: CallForm) -> Cmd {
        if self.settings.is_transaction {
            without_arguments(&[self], form)
        } else {
            request(&[self], form)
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
            _ if !self.settings.is_transaction => return None,
            // After an I/O error, a new connection would not have the caller's WATCH. After an
            // error reply the transaction is sent, because only its EXEC ends that WATCH.
            Err(error) if error.code().is_none() => return None,
            Ok(Value::Int(0)) => pipeline.add_command(request(&[self], form)),
            _ => pipeline
                .cmd("MULTI")
                .add_command(request(&[self], form))
                .cmd("EXEC"),
        };
        Some(pipeline)
    }

    /// Returns the request that ends the caller's `WATCH` if a transaction is given up after the
    /// first request has timed out. The connection stays open, and would drop its next transaction.
    pub(super) fn cleanup(&self, first_reply: &RedisResult<Value>) -> Option<Cmd> {
        let is_timeout = first_reply.as_ref().is_err_and(RedisError::is_timeout);
        (self.settings.is_transaction && is_timeout).then(|| cmd("UNWATCH"))
    }

    fn declared_keys(&self, form: CallForm) -> &[&'a [u8]] {
        if form.hides_keys { &[] } else { &self.keys }
    }

    fn part_counts(&self) -> impl Iterator<Item = usize> {
        self.commands.iter().map(|command| command.parts.len())
    }

    /// Returns true if the script needs the resource's checks, which keep it from its fast path.
    fn has_checks(&self, form: CallForm, has_ended: bool) -> bool {
        let has_second_key = self.fence_keys.secondary.is_some();
        self.settings.is_transaction || has_second_key || form.hides_keys || has_ended
    }

    /// Returns true if both resources can be in one group of the script's arguments.
    fn has_settings_of(&self, other: &Self) -> bool {
        self.settings == other.settings
            && self.keys.len() == other.keys.len()
            && self.fence_keys.secondary.is_some() == other.fence_keys.secondary.is_some()
            && self.part_counts().eq(other.part_counts())
    }

    fn write_settings(&self, call: &mut Cmd, form: CallForm, has_checks: bool) {
        let settings = &self.settings;
        call.arg(1 + self.declared_keys(form).len());
        call.arg(settings.ttl_secs);
        if settings.has_empty_ttl {
            call.arg(EMPTY_FENCE_TTL.as_secs());
        } else {
            call.arg("");
        }
        call.arg(settings.outlook.word());
        call.arg(if settings.is_transaction {
            "multi"
        } else {
            flag(has_checks, "pipeline")
        });
        call.arg(&settings.classes);
        self.part_counts().for_each(|count| _ = call.arg(count));
    }

    fn write_checks(&self, call: &mut Cmd, form: CallForm, has_ended: bool) {
        let undeclared = &self.keys[self.declared_keys(form).len()..];
        let is_foreign = |key: &&[u8]| hash_slot(key) != self.hash_slot();
        call.arg(self.fence_keys.secondary.as_deref().unwrap_or_default());
        call.arg(flag(has_ended, "ended"));
        call.arg(flag(undeclared.iter().any(is_foreign), "foreign"));
        call.arg(undeclared.len()).arg(undeclared);
    }
}

/// Returns the call that runs the commands of `resources`, of which there is at least one.
pub(super) fn request<'a>(resources: &[&'a Resource<'a>], form: CallForm) -> Cmd {
    let mut call = without_arguments(resources, form);
    call.arg(resources[0].fence_keys.scratch());
    call.arg(match resources {
        // A single command cannot be applied in part.
        [only] if only.commands.len() <= 1 => "",
        [only] if only.needs_stable_slot => "all",
        [_] => "missing",
        _ => "batch",
    });
    // As late as possible, so that the script learns all that the guards know (O15).
    let now = crate::clock::now();
    let resources = Vec::from_iter(resources.iter().map(|it| (it, it.source.has_ended(now))));
    // The script raises all fences of a group first, so a resource's second write must begin another group.
    let mut names = HashSet::new();
    let is_same_group = |a: &(&&'a Resource<'a>, bool), b: &(&&'a Resource<'a>, bool)| {
        names.insert(&a.0.fence_keys.primary);
        let joins =
            a.1 == b.1 && a.0.has_settings_of(b.0) && !names.contains(&b.0.fence_keys.primary);
        if !joins {
            names.clear();
        }
        joins
    };
    for group in resources.chunk_by(is_same_group) {
        let (first, has_ended) = group[0];
        let has_checks = first.has_checks(form, has_ended);
        first.write_settings(call.arg(group.len()), form, has_checks);
        for (resource, _) in group {
            call.arg(resource.source.fence().get());
            if has_checks {
                resource.write_checks(&mut call, form, has_ended);
            }
            for command in &resource.commands {
                call.arg(&command.parts);
            }
        }
    }
    call
}

fn without_arguments(resources: &[&Resource<'_>], form: CallForm) -> Cmd {
    let (name, script) = if form.sends_source {
        ("EVAL", SOURCE)
    } else {
        ("EVALSHA", SHA.as_str())
    };
    let declared = resources.iter().map(|it| 1 + it.declared_keys(form).len());
    let mut call = cmd(name);
    call.arg(script).arg(declared.sum::<usize>());
    for resource in resources {
        call.arg(&resource.fence_keys.primary);
        call.arg(resource.declared_keys(form));
    }
    call
}

fn flag(is_set: bool, word: &str) -> &str {
    if is_set { word } else { "" }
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
