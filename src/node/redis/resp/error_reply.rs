//! Translates a server's error replies into errors with advice.
//!
//! Versions word the same error differently, and Redis before 7.0 wraps the errors of scripts.
//! [`RULES`] lists the known errors by meaning.

use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::escape::for_display;
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// The maximum length of a quoted server error, in bytes.
const MAX_SHOWN: usize = 300;

/// How servers report that a command or a script ran into values that it cannot
/// work with.
const DAMAGE: [&str; 5] = [
    "WRONGTYPE",
    "not an integer",
    "would overflow",
    "attempt to perform arithmetic",
    "attempt to compare",
];

/// How servers and proxies report that they do not offer a command, in lowercase.
const NOT_OFFERED: [&str; 7] = [
    "unknown command",
    "unknown subcommand",
    "unknown redis command",
    "unsupported command",
    "command is not allowed",
    "command is not available",
    "support disabled",
];

/// The pattern that matches an error reply.
#[derive(Clone, Copy, Debug)]
enum Pattern {
    Codes(&'static [&'static str]),
    /// Part of the text of an error without a code of its own.
    Words(&'static [&'static str]),
}

/// What happens to the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionEffect {
    Stays,
    /// The server is not what it was at connect, and must be verified again.
    Ends,
}

/// The classification of an error reply.
#[derive(Clone, Copy, Debug)]
struct Rule {
    sign: Pattern,
    kind: NodeErrorKind,
    advice: &'static str,
    effect: ConnectionEffect,
}

const fn rule(
    sign: Pattern,
    kind: NodeErrorKind,
    effect: ConnectionEffect,
    advice: &'static str,
) -> Rule {
    Rule {
        sign,
        kind,
        advice,
        effect,
    }
}

use ConnectionEffect::{Ends, Stays};
use NodeErrorKind::{Denied, NotReady, Overloaded, Unsuitable, WrongType};
use Pattern::{Codes, Words};

/// The first rule that matches counts.
const RULES: [Rule; 19] = [
    rule(
        Codes(&["WRONGTYPE"]),
        WrongType,
        Stays,
        "the key holds something that is not a lock in ringlock's format, such as application data or another library's lock: find its owner before you delete it or change key_prefix",
    ),
    // DELEX, which has no code for it.
    rule(
        Words(&["should be of string type"]),
        WrongType,
        Stays,
        "the key holds something that is not a lock in ringlock's format, such as application data or another library's lock: find its owner before you delete it or change key_prefix",
    ),
    rule(
        Codes(&["NOAUTH", "WRONGPASS"]),
        Denied,
        Ends,
        "the server rejects the credentials: check user and password in the node's url (those of a rediss:// node are never sent without TLS)",
    ),
    rule(
        Codes(&["NOPERM"]),
        Denied,
        Stays,
        "the server's ACL denies the user a command or key that ringlock needs: allow it",
    ),
    rule(
        Words(&["user executing the script", "ACL failure in script"]),
        Denied,
        Stays,
        "the server's ACL denies the user a command or key that ringlock needs: allow it",
    ),
    rule(
        Codes(&["DENIED"]),
        Denied,
        Ends,
        "the server runs in protected mode and accepts only local connections: give it a password, or set protected-mode no",
    ),
    rule(
        Codes(&["READONLY", "MASTERDOWN", "REDIRECT"]),
        Unsuitable,
        Ends,
        NodeError::REPLICA_MESSAGE,
    ),
    rule(
        Codes(&["MOVED", "ASK", "TRYAGAIN"]),
        NotReady,
        Ends,
        "Redis Cluster is moving the node's slot to another server: locating it again",
    ),
    rule(
        Codes(&["CROSSSLOT"]),
        Unsuitable,
        Stays,
        "the server spreads keys over shards: keep ringlock's keys on one with a URL of the form redis+cluster://host:port?tag=NAME, or rediss+cluster:// for TLS",
    ),
    rule(
        Codes(&["CLUSTERDOWN"]),
        NotReady,
        Ends,
        "Redis Cluster does not serve the node's slot; all slots stop if half of the primaries are lost, or even one with cluster-require-full-coverage yes",
    ),
    rule(
        Codes(&["LOADING"]),
        NotReady,
        Ends,
        "the server is still loading its data",
    ),
    rule(
        Codes(&["BUSY"]),
        NotReady,
        Stays,
        "the server is busy running a script or function: wait for it to finish, or stop it with SCRIPT KILL or FUNCTION KILL",
    ),
    rule(
        Words(&["Script killed by user"]),
        NotReady,
        Stays,
        "an operator killed a ringlock script on the server",
    ),
    rule(
        Codes(&["NOREPLICAS"]),
        NotReady,
        Stays,
        "too few replicas are connected for the server to accept writes: min-replicas-to-write is set, so wait for them to synchronize, or bring them back",
    ),
    rule(
        Codes(&["MISCONF"]),
        NotReady,
        Stays,
        "the server cannot persist: see its log",
    ),
    rule(
        Codes(&["NOSCRIPT"]),
        NotReady,
        Stays,
        "the server's scripts were flushed; reloading them",
    ),
    rule(
        Codes(&["OOM"]),
        Overloaded,
        Stays,
        "the server is out of memory: raise its maxmemory",
    ),
    rule(
        Words(&["max number of clients"]),
        Overloaded,
        Ends,
        "the server has reached its limit of clients: raise its maxclients, or close connections",
    ),
    rule(
        Words(&["DB index", "AUTH"]),
        Denied,
        Stays,
        "the server refuses the user, the password or the database in the node's url",
    ),
];

/// An error reply: its code, and the server's text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ErrorReply<'a> {
    pub(crate) code: &'a str,
    pub(crate) details: &'a str,
}

impl<'a> ErrorReply<'a> {
    pub(crate) fn parse(line: &'a [u8]) -> Self {
        // The text ends where the bytes are no longer valid UTF-8.
        let text = match std::str::from_utf8(line) {
            Ok(text) => text,
            Err(error) => std::str::from_utf8(&line[..error.valid_up_to()]).unwrap_or_default(),
        };
        let text = unwrapped(text);
        match text.split_once(' ') {
            Some((code, details)) if is_code(code) => Self { code, details },
            None if is_code(text) => Self {
                code: text,
                details: "",
            },
            // Redis before 7.0 has no code for an error within a script.
            _ => Self {
                code: "ERR",
                details: text,
            },
        }
    }

    /// The errors among `replies`.
    pub(crate) fn all(replies: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut values = Replies::new(replies);
        std::iter::from_fn(move || values.next()).filter_map(|value| match value {
            Value::Error(line) => Some(Self::parse(line)),
            _ => None,
        })
    }

    /// The first error among `replies`.
    pub(crate) fn first(replies: &'a [u8]) -> Option<Self> {
        Self::all(replies).next()
    }

    /// Whether the server must be verified again.
    pub(crate) fn is_fatal(&self) -> bool {
        self.rule().is_some_and(|rule| rule.effect == Ends)
    }

    /// Returns true if the key has the wrong type.
    pub(crate) fn is_wrong_type(&self) -> bool {
        self.rule().is_some_and(|rule| rule.kind == WrongType)
    }

    /// Whether the user may not use the command.
    pub(crate) fn is_denial(&self) -> bool {
        self.code == "NOPERM"
    }

    /// Returns true if the user may run the command, but not on this key.
    pub(crate) fn is_key_denial(&self) -> bool {
        self.is_denial() && self.details.contains(" key")
    }

    /// Whether the server does not have the script: nothing was done.
    pub(crate) fn is_unloaded(&self) -> bool {
        self.code == "NOSCRIPT"
    }

    /// The error reply as an error of the node.
    pub(crate) fn explain(&self) -> NodeError {
        const KEY_ADVICE: &str = "the server's ACL denies the user a key that ringlock needs: allow it, or start both key_prefix and namespace with a prefix that the user may access";
        match self.rule() {
            Some(_) if self.is_key_denial() => self.with(Denied, KEY_ADVICE),
            Some(rule) => self.with(rule.kind, rule.advice),
            None => self.with(NodeErrorKind::Protocol, "the server refuses a command"),
        }
    }

    /// Like [`Self::explain`], for a command without which ringlock cannot work.
    pub(crate) fn explain_required(&self, command: &str) -> NodeError {
        let text = self.details.to_ascii_lowercase();
        if self.rule().is_some() || !NOT_OFFERED.iter().any(|it| text.contains(it)) {
            return self.explain();
        }
        let advice = format!(
            "the server does not offer {command}, which ringlock needs: use another server"
        );
        self.with(Unsuitable, &advice)
    }

    /// Like [`Self::explain`], but omits the server's text, which may echo a password. Returns
    /// `None` for unknown errors and for those about credentials or rights.
    pub(crate) fn explain_unquoted(&self) -> Option<NodeError> {
        let rule = self.rule()?;
        let is_about_login = rule.kind == Denied && self.code != "DENIED";
        (!is_about_login)
            .then(|| NodeError::new(rule.kind, format!("{} ({})", rule.advice, self.code)))
    }

    fn rule(&self) -> Option<&'static Rule> {
        let has = |word: &&str| self.details.contains(word);
        RULES.iter().find(|rule| match rule.sign {
            Codes(codes) => codes.contains(&self.code),
            Words(words) => self.code == "ERR" && words.iter().any(has),
        })
    }

    /// Like [`Self::explain`], for a command whose type errors can only concern ringlock's own
    /// keys.
    pub(crate) fn explain_state(&self) -> NodeError {
        let is_damage = |sign: &&str| self.code == *sign || self.details.contains(sign);
        // Any rule but that of WRONGTYPE, whose advice is about lock keys, is more specific.
        let is_known = self.rule().is_some() && !self.is_wrong_type();
        if is_known || !DAMAGE.iter().any(is_damage) {
            return self.explain();
        }
        self.with(
            NodeErrorKind::WrongType,
            "ringlock's metadata on the server is corrupt: delete all of it, the keys that end in !id, !m and !c, and the node will be readmitted",
        )
    }

    fn with(&self, kind: NodeErrorKind, advice: &str) -> NodeError {
        let said = for_display(
            format!("{} {}", self.code, self.details).trim().as_bytes(),
            MAX_SHOWN,
        );
        NodeError::new(kind, format!("{advice} ({said})"))
    }
}

/// Strips the text that scripts and transactions wrap around an error.
fn unwrapped(text: &str) -> &str {
    // "ERR Error running script (call to f_SHA): @user_script:19: @user_script: 19:
    // -READONLY You can't …", by Redis before 7.0.
    if let Some(call) = text.strip_prefix("ERR Error running script (call to ")
        && let Some((_, mut inner)) = call.split_once("): ")
    {
        while let Some((place, rest)) = inner.split_once(": ")
            && is_place(place)
        {
            inner = rest;
        }
        // "@user_script: 19:" has a space of its own.
        while let Some((line, rest)) = inner.split_once(": ")
            && line.bytes().all(|byte| byte.is_ascii_digit())
        {
            inner = rest;
        }
        return inner.strip_prefix('-').unwrap_or(inner);
    }
    let aborted = text.strip_prefix("EXECABORT Transaction discarded because of: ");
    aborted.unwrap_or(text)
}

/// `@user_script`, or `@user_script:19`.
fn is_place(text: &str) -> bool {
    let name = text.trim_start_matches('@').split(':').next();
    name == Some("user_script")
}

/// Whether a word is the code of an error.
fn is_code(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase())
}

/// Returns the error for a malformed reply to `what`.
pub(crate) fn malformed_reply(what: &str) -> NodeError {
    NodeError::new(
        NodeErrorKind::Protocol,
        format!("the server's reply to {what} violates the protocol"),
    )
}

/// Like [`unexpected`], for a command without which ringlock cannot work.
pub(crate) fn required(reply: Option<Value<'_>>, command: &str) -> NodeError {
    match reply {
        Some(Value::Error(line)) => ErrorReply::parse(line).explain_required(command),
        _ => malformed_reply(command),
    }
}

/// Returns the error for an unexpected reply: the server's own, or else a protocol error.
pub(crate) fn unexpected(reply: Option<Value<'_>>, what: &str) -> NodeError {
    match reply {
        Some(Value::Error(line)) => ErrorReply::parse(line).explain(),
        _ => malformed_reply(what),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each version replies to a script: Redis 6.2, Redis 7.0, Valkey 9;
    /// and to a transaction and a command.
    fn script(old: &str, code: &str, text: &str) -> [String; 5] {
        let call = "ERR Error running script (call to f_b6062ce5): @user_script:19: ";
        let place = if old.is_empty() {
            "@user_script: 19: -"
        } else {
            "@user_script: 19: "
        };
        let inner = if old.is_empty() {
            format!("{code} {text}")
        } else {
            old.into()
        };
        [
            format!("{call}{place}{inner}"),
            format!("{code} {text}. script: b6062ce5, on @user_script:19."),
            format!("{code} {text}. script: on @user_script:19."),
            format!("EXECABORT Transaction discarded because of: {code} {text}"),
            format!("{code} {text}"),
        ]
    }

    /// Texts, their kind, whether the connection ends, and a part of the advice.
    fn cases() -> Vec<([String; 5], NodeErrorKind, bool, &'static str)> {
        vec![
            (
                script(
                    "",
                    "READONLY",
                    "You can't write against a read only replica",
                ),
                Unsuitable,
                true,
                "connect to the primary",
            ),
            (
                script("", "NOREPLICAS", "Not enough good replicas to write"),
                NotReady,
                false,
                "min-replicas-to-write",
            ),
            (
                script("", "MISCONF", "Redis is configured to save RDB snapshots"),
                NotReady,
                false,
                "its log",
            ),
            (
                script(
                    "",
                    "OOM",
                    "command not allowed when used memory > 'maxmemory'",
                ),
                Overloaded,
                false,
                "maxmemory",
            ),
            (
                script("", "BUSY", "Valkey is busy running a script"),
                NotReady,
                false,
                "SCRIPT KILL",
            ),
            (
                script("", "LOADING", "Redis is loading the dataset in memory"),
                NotReady,
                true,
                "loading",
            ),
            (
                script(
                    "The user executing the script can't run this command or subcommand",
                    "ERR",
                    "ACL failure in script: User u has no permissions to run the 'set' command",
                ),
                Denied,
                false,
                "ACL",
            ),
        ]
    }

    #[test]
    fn one_refusal_in_the_words_of_each_edition() {
        for (texts, kind, is_fatal, advice) in cases() {
            for text in texts {
                let reply = ErrorReply::parse(text.as_bytes());
                let error = reply.explain();
                assert_eq!((error.kind(), reply.is_fatal()), (kind, is_fatal), "{text}");
                assert!(error.to_string().contains(advice), "{text}: {error}");
                assert_eq!(reply.explain_state().kind(), kind, "{text}");
            }
        }
    }

    #[test]
    fn damage_is_distinguished_from_locks_that_are_none() {
        for text in [
            "WRONGTYPE Operation against a key holding the wrong kind of value",
            "ERR Error running script (call to f_49): @user_script:1: WRONGTYPE Operation against a key",
            "ERR Error running script (call to f_49): @user_script:1: user_script:1: attempt to compare nil with number",
            "ERR hash value is not an integer",
        ] {
            let reply = ErrorReply::parse(text.as_bytes());
            let state = reply.explain_state();
            assert_eq!(state.kind(), WrongType, "{text}");
            assert!(state.to_string().contains("ringlock's metadata"), "{state}");
        }
        assert!(
            ErrorReply::parse(
                b"ERR Error running script (call to f_49): @user_script:1: WRONGTYPE x"
            )
            .is_wrong_type()
        );
    }

    #[test]
    fn an_unknown_error_is_shown_and_nothing_panics() {
        for text in [
            "",
            "-",
            "ERR",
            "ERR Error running script (call to ",
            "EXECABORT",
            "e",
            "ERR Error running script (call to f): ",
        ] {
            let error = ErrorReply::parse(text.as_bytes()).explain();
            assert_eq!(error.kind(), NodeErrorKind::Protocol, "{text:?}: {error}");
        }
    }

    #[test]
    fn an_error_that_may_quote_a_password_is_not_passed_on() {
        let unquoted = |text: &str| ErrorReply::parse(text.as_bytes()).explain_unquoted();
        for text in [
            "WRONGPASS s3cret",
            "ERR unknown command 'AUTH', with args beginning with: 's3cret'",
            "ERR AUTH s3cret",
        ] {
            assert_eq!(unquoted(text), None, "{text}");
        }
        let full = unquoted("ERR max number of clients reached s3cret").unwrap();
        assert_eq!(full.kind(), Overloaded);
        assert!(!full.to_string().contains("s3cret"), "{full}");
        let protected = unquoted("DENIED Redis is running in protected mode").unwrap();
        assert!(protected.to_string().contains("protected-mode"));
    }
}
