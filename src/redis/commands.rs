//! Finds the keys of a Redis command, and checks that a Lua script can run it.

use redis::{Arg, Cmd, ErrorKind, RedisError, RedisResult};

use super::signatures::signature;

/// The maximum length of a command, including its name. Lua passes at most 7,997 values to a
/// function.
const MAX_PARTS: usize = 7_900;

/// A command that a script can run.
#[derive(Clone, Debug)]
pub(super) struct Command<'a> {
    /// The command name in uppercase.
    pub(super) name: String,
    /// The name as it was given, and the arguments.
    pub(super) parts: Vec<&'a [u8]>,
}

/// Creates the error for a fenced write that is rejected before it is sent.
pub(super) fn refused(reason: String) -> RedisError {
    (ErrorKind::Client, "not allowed in a fenced write", reason).into()
}

impl<'a> Command<'a> {
    /// Parses `command`. Fails if a script cannot run it.
    pub(super) fn new(command: &'a Cmd) -> RedisResult<Self> {
        let parts = command.args_iter().map(|part| match part {
            Arg::Simple(bytes) => Ok(bytes),
            _ => Err(refused("a cursor: run the iteration separately".into())),
        });
        let command = Self::from_parts(parts.collect::<RedisResult<_>>()?);
        let Some(name) = command.parts.first().map(|name| name.escape_ascii()) else {
            return Err(refused("a command without a name".into()));
        };
        if let Some(reason) = command.refusal() {
            return Err(refused(format!("{name}: {reason}")));
        }
        match command.parts.len() {
            0..=MAX_PARTS => Ok(command),
            len => Err(refused(format!(
                "{name} has {len} parts, but a script can pass at most {MAX_PARTS}: split it into several commands"
            ))),
        }
    }

    fn from_parts(parts: Vec<&'a [u8]>) -> Self {
        let name = parts.first().copied().unwrap_or_default();
        let name = String::from_utf8_lossy(name).to_ascii_uppercase();
        Self { name, parts }
    }

    /// Returns true if one of `words` is among the parts from index `first` on.
    pub(super) fn has_option(&self, first: usize, words: &[&str]) -> bool {
        let mut options = self.parts.iter().skip(first);
        options.any(|part| is_one_of(part, words))
    }

    pub(super) fn has_subcommand(&self, word: &str) -> bool {
        self.parts.get(1).is_some_and(|it| is_one_of(it, &[word]))
    }

    /// Returns why a script cannot run this command; `None` if it can.
    fn refusal(&self) -> Option<&'static str> {
        Some(match &*self.name {
            "BLPOP" | "BRPOP" | "BLMOVE" | "BLMOVEM" | "BRPOPLPUSH" | "BZMOVE" | "BLMPOP"
            | "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" | "WAIT" | "WAITAOF" => {
                "a script cannot block: send the command separately, or use its nonblocking variant"
            }
            "XREAD" | "XREADGROUP" if self.stream_options().0 => {
                "a script cannot block: omit BLOCK"
            }
            "MULTI" | "EXEC" | "DISCARD" | "WATCH" | "UNWATCH" => {
                "a fenced write already runs as a single step: for a transaction use `atomic()`, and send WATCH separately before it"
            }
            "EVAL" | "EVAL_RO" | "EVALSHA" | "EVALSHA_RO" | "FCALL" | "FCALL_RO" | "FUNCTION"
            | "SCRIPT" => "a script cannot run another script: send its commands individually",
            "ASKING" | "AUTH" | "CLIENT" | "HELLO" | "QUIT" | "READONLY" | "READWRITE"
            | "RESET" | "SELECT" | "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" | "UNSUBSCRIBE"
            | "PUNSUBSCRIBE" | "SUNSUBSCRIBE" => {
                "it changes the connection's state: send it separately"
            }
            "ACL" | "BGREWRITEAOF" | "BGSAVE" | "CLUSTER" | "CONFIG" | "DEBUG" | "FAILOVER"
            | "HOTKEYS" | "LATENCY" | "MIGRATE" | "MODULE" | "MONITOR" | "PSYNC" | "REPLCONF"
            | "REPLICAOF" | "ROLE" | "SAVE" | "SHUTDOWN" | "SLAVEOF" | "SYNC" | "TRIMSLOTS" => {
                "it is an administrative command: send it separately"
            }
            _ => return None,
        })
    }

    /// Returns the keys, or `None` for an unknown command, such as that of a module or a newer server.
    pub(super) fn keys(&self) -> Option<Vec<&'a [u8]>> {
        let arguments = self.parts.get(1..).unwrap_or_default();
        let from = |first: usize| arguments.iter().skip(first).copied();
        Some(match &*self.name {
            "CLUSTERSCAN" | "COMMAND" | "COMMANDLOG" | "DBSIZE" | "ECHO" | "FLUSHALL"
            | "FLUSHDB" | "INFO" | "KEYS" | "LASTSAVE" | "LOLWUT" | "PING" | "PUBLISH"
            | "PUBSUB" | "RANDOMKEY" | "SCAN" | "SLOWLOG" | "SPUBLISH" | "SWAPDB" | "TIME" => {
                Vec::new()
            }
            "DEL" | "EXISTS" | "MGET" | "PFCOUNT" | "PFMERGE" | "SDIFF" | "SDIFFSTORE"
            | "SINTER" | "SINTERSTORE" | "SUNION" | "SUNIONSTORE" | "TOUCH" | "UNLINK" => {
                from(0).collect()
            }
            "MSET" | "MSETNX" => from(0).step_by(2).collect(),
            "MSETEX" => from(1).step_by(2).take(count(arguments, 0)).collect(),
            "COPY" | "GEOSEARCHSTORE" | "LCS" | "LMOVE" | "LMOVEM" | "RENAME" | "RENAMENX"
            | "RPOPLPUSH" | "SMOVE" | "ZMOVE" | "ZRANGESTORE" => from(0).take(2).collect(),
            "STRALGO" => {
                let keys = arguments.iter().position(|part| is_one_of(part, &["KEYS"]));
                keys.into_iter()
                    .flat_map(|at| from(at + 1).take(2))
                    .collect()
            }
            "BITOP" => from(1).collect(),
            "BLESS" if self.has_subcommand("SET") => from(1).take(1).collect(),
            "MEMORY" | "OBJECT" | "PFDEBUG" | "XGROUP" | "XINFO" => from(1).take(1).collect(),
            "LMPOP" | "SDIFFCARD" | "SINTERCARD" | "SUNIONCARD" | "ZDIFF" | "ZINTER"
            | "ZINTERCARD" | "ZMPOP" | "ZUNION" => from(1).take(count(arguments, 0)).collect(),
            "ZDIFFSTORE" | "ZINTERSTORE" | "ZUNIONSTORE" => {
                let sources = from(2).take(count(arguments, 1));
                from(0).take(1).chain(sources).collect()
            }
            "GEORADIUS" => from(0).take(1).chain(self.destination(6)).collect(),
            "GEORADIUSBYMEMBER" => from(0).take(1).chain(self.destination(5)).collect(),
            "SORT" => from(0).take(1).chain(self.destination(2)).collect(),
            "XREAD" | "XREADGROUP" => {
                let (_, streams) = self.stream_options();
                streams[..streams.len() / 2].into()
            }
            "ARCOUNT" | "ARDEL" | "ARDELRANGE" | "ARGET" | "ARGETRANGE" | "ARGREP" | "ARINFO"
            | "ARINSERT" | "ARLASTITEMS" | "ARLEN" | "ARMGET" | "ARMSET" | "ARNEXT" | "AROP"
            | "ARRING" | "ARSCAN" | "ARSEEK" | "ARSET" | "DELEX" | "DELIFEQ" | "DIGEST"
            | "EXPIRETIME" | "HEXPIRE" | "HEXPIREAT" | "HEXPIRETIME" | "HGETDEL" | "HGETEX"
            | "HPERSIST" | "HPEXPIRE" | "HPEXPIREAT" | "HPEXPIRETIME" | "HPTTL" | "HSETEX"
            | "HTTL" | "INCREX" | "PEXPIRETIME" | "SORT_RO" | "VADD" | "VCARD" | "VDIM"
            | "VEMB" | "VGETATTR" | "VINFO" | "VISMEMBER" | "VLINKS" | "VRANDMEMBER" | "VRANGE"
            | "VREM" | "VSETATTR" | "VSIM" | "XACKDEL" | "XDELEX" | "XNACK" => {
                from(0).take(1).collect()
            }
            name if signature(name).is_some() => from(0).take(1).collect(),
            _ => return None,
        })
    }

    /// Returns the key of the last `STORE` or `STOREDIST` among the options, which begin at index
    /// `first`. A pattern of `SORT` may have the name of an option.
    fn destination(&self, first: usize) -> Option<&'a [u8]> {
        let (mut options, mut destination) = (self.parts.iter().skip(first), None);
        while let Some(option) = options.next() {
            if is_one_of(option, &["STORE", "STOREDIST"]) {
                destination = options.next().copied();
            } else if is_one_of(option, &["BY", "GET"]) {
                options.next();
            }
        }
        destination
    }

    /// Returns whether an `XREAD` or `XREADGROUP` has the option `BLOCK`, and what follows
    /// `STREAMS`. A group, a consumer or a stream may have the name of an option.
    fn stream_options(&self) -> (bool, &[&'a [u8]]) {
        let (mut blocks, mut rest) = (false, &self.parts[1..]);
        while let [option, following @ ..] = rest {
            if is_one_of(option, &["STREAMS"]) {
                return (blocks, following);
            }
            blocks |= is_one_of(option, &["BLOCK"]);
            let values = if is_one_of(option, &["GROUP"]) { 2 } else { 0 };
            rest = following.get(values..).unwrap_or_default();
        }
        (blocks, &[])
    }
}

fn is_one_of(part: &[u8], words: &[&str]) -> bool {
    words
        .iter()
        .any(|word| part.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns the key count in argument `at`, or 0 if it exceeds the remaining arguments. The count is
/// parsed like C's `atoi`, as the server does when it extracts keys, so `1.0` is 1.
fn count(arguments: &[&[u8]], at: usize) -> usize {
    let text = arguments
        .get(at)
        .map_or(&[][..], |it| it.trim_ascii_start());
    let digits = text.strip_prefix(b"+").unwrap_or(text).iter();
    let digits = digits.take_while(|byte| byte.is_ascii_digit());
    let count = digits.fold(0_usize, |count, digit| {
        let digit = usize::from(digit - b'0');
        count.saturating_mul(10).saturating_add(digit)
    });
    if count < arguments.len().saturating_sub(at) {
        count
    } else {
        0
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use redis::{Value, cmd};
    use ringlock_test_support::RedisServer;
    use ringlock_test_support::edition::Edition;

    use super::*;

    /// A command's name, arity and flags, as reported by `COMMAND`.
    type Report = (String, i64, BTreeSet<String>);

    pub(in crate::redis) fn commands(server: &RedisServer) -> Vec<Report> {
        let entries: Vec<Vec<Value>> = cmd("COMMAND").query(&mut server.client()).unwrap();
        let report = |entry: Vec<Value>| {
            let mut entry = entry.into_iter();
            let mut next = || entry.next().unwrap();
            (
                redis::from_redis_value(next()).unwrap(),
                redis::from_redis_value(next()).unwrap(),
                redis::from_redis_value(next()).unwrap(),
            )
        };
        entries.into_iter().map(report).collect()
    }

    fn refusal(parts: &[&[u8]]) -> Option<&'static str> {
        Command::from_parts(parts.into()).refusal()
    }

    #[test]
    fn commands_forbidden_in_scripts_are_refused() {
        for edition in Edition::configured() {
            let server = RedisServer::start_edition(edition, &[]);
            let (mut refused, mut run) = (0, 0);
            for (name, _, flags) in commands(&server) {
                let is_stream = ["xread", "xreadgroup"].contains(&&*name);
                let block: &[&[u8]] = &[name.as_bytes(), b"block"];
                if flags.contains("noscript") || flags.contains("blocking") {
                    assert!(refusal(block).is_some(), "{edition:?}: {name}");
                    refused += 1;
                }
                run += usize::from(refusal(&block[..1]).is_none());
                assert!(!is_stream || refusal(&block[..1]).is_none());
            }
            assert!(refused > 30 && run > 150, "{edition:?}: {refused}, {run}");
        }
    }

    #[test]
    fn the_keys_of_newer_commands_are_known_or_left_to_the_server() {
        for (line, expected) in [
            ("SUNIONCARD 2 a b APPROX", Some("a b")),
            ("SDIFFCARD 2 a b", Some("a b")),
            ("LMOVEM a b LEFT RIGHT", Some("a b")),
            ("ZMOVE a b MIN", Some("a b")),
            ("BLESS SET a NO-EVICT", Some("a")),
            ("JSON.MSET a $ 1 b $ 2", None),
        ] {
            let keys = Command::from_parts(line.split(' ').map(str::as_bytes).collect()).keys();
            let keys = keys.map(|it| it.join(&b' '));
            assert_eq!(keys.as_deref(), expected.map(str::as_bytes), "{line}");
        }
        assert!(refusal(&[b"BZMOVE"]).is_some() && refusal(&[b"BLMOVEM"]).is_some());
    }

    /// The arguments are small numbers, so that they are also valid as a key count.
    #[test]
    fn keys_are_those_that_servers_find() {
        let digits = ["2", "3", "4", "5", "6", "7", "8", "9"];
        for edition in Edition::configured() {
            let server = RedisServer::start_edition(edition, &[]);
            let mut client = server.client();
            let mut compared = 0;
            let mut compare = |command: &[&str]| {
                let bytes: Vec<&[u8]> = command.iter().map(|part| part.as_bytes()).collect();
                let mut ask = cmd("COMMAND");
                let found = ask
                    .arg("GETKEYS")
                    .arg(command)
                    .query::<BTreeSet<Vec<u8>>>(&mut client);
                let found = match found {
                    Ok(found) => found,
                    Err(error) if error.to_string().contains("no key") => BTreeSet::new(),
                    // The command does not accept these arguments.
                    Err(_) => return false,
                };
                let Some(own) = Command::from_parts(bytes).keys() else {
                    return false;
                };
                let own: BTreeSet<_> = own.into_iter().map(<[u8]>::to_vec).collect();
                assert_eq!(own, found, "{edition:?}: {command:?}");
                compared += 1;
                true
            };
            for (name, arity, _) in commands(&server) {
                // `POST` and `Host:` only exist to reject HTTP requests.
                let is_none = ["post", "host:"].contains(&&*name);
                let is_own = !is_none && refusal(&[name.as_bytes()]).is_none();
                let arguments = match usize::try_from(arity) {
                    Ok(arity) => &digits[..arity - 1],
                    Err(_) => &digits[..],
                };
                if is_own {
                    compare(&[&[&*name], arguments].concat());
                }
            }
            for command in [
                "XREAD COUNT 1 STREAMS a b 0 0",
                "XREADGROUP GROUP g c STREAMS a b > >",
                "XREADGROUP GROUP streams block STREAMS block >",
                "SORT a LIMIT 0 1 STORE b",
                "GEORADIUS a 1 1 1 km STORE b",
                "GEORADIUSBYMEMBER a store 1 km",
                "SORT a BY store LIMIT 0 1",
                "OBJECT ENCODING a",
                "XGROUP CREATE a g $",
                "MEMORY USAGE a",
                "SINTERSTORE a b c",
            ] {
                let parts: Vec<&str> = command.split(' ').collect();
                assert!(compare(&parts), "{edition:?}: {command}");
            }
            assert!(compared > 120, "{edition:?}: {compared}");
        }
    }
}
