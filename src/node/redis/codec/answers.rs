//! Tests a table of replies to conditional commands against real servers and against the decoder.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use ringlock_test_support::RedisServer;
use ringlock_test_support::edition::Edition;

use crate::node::redis::codec::capabilities::DeleteIf;
use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::decode::{Actions, ReplyAction, decode, not_released};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::{Replies, reply_len};
use crate::proto::lease::{Holder, Key, Token, Ttl};
use crate::proto::node::message::{FenceCounterId, Reply, Request, ViewId};
use crate::proto::time::Instant;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// What the key holds before the command.
const STORED: [&str; 4] = ["nothing", "own", "another's", "readers"];

/// A command, the editions that have it, and its answer for each of [`STORED`].
///
/// | command | Redis | Valkey |
/// |---|---|---|
/// | `SET … NX GET` | 7.0 | 7.2 |
/// | `MSETEX` | 8.4 | 9.1 |
/// | `DELIFEQ` | | 9.0 |
/// | `DELEX` | 8.4 | |
/// | `GET`, `PTTL` | 6.2 | 7.2 |
struct Row {
    command: &'static str,
    editions: &'static [Edition],
    answers: [&'static str; 4],
    means: fn(&str) -> ReplyAction,
}

const ROWS: [Row; 5] = [
    Row {
        command: "SET key OWN NX GET PX 60000",
        editions: &[Edition::System, Edition::Valkey, Edition::Redis8],
        answers: ["$-1", "OWN", "OTHER", WRONG_TYPE],
        means: |answer| {
            let kind = GroupKind::AcquireCommands(VIEW, [(FenceCounterId::SINGLE, 1)].into());
            read(kind, acquire(), &format!("{answer}:9\r\n$34\r\n{VIEW}\r\n"))
        },
    },
    Row {
        command: "MSETEX 1 key OWN NX PX 60000",
        editions: &[Edition::Valkey, Edition::Redis8],
        answers: [":1", ":0", ":0", ":0"],
        means: |answer| {
            let kind = GroupKind::AcquireTogether(VIEW, [(FenceCounterId::SINGLE, 1)].into());
            read(kind, acquire(), &format!("{answer}:9\r\n$34\r\n{VIEW}\r\n"))
        },
    },
    Row {
        command: "DELIFEQ key OWN",
        editions: &[Edition::Valkey],
        answers: [":0", ":1", ":0", WRONG_TYPE],
        means: |answer| {
            read(
                GroupKind::ReleaseCommands(DeleteIf::Delifeq),
                release(),
                answer,
            )
        },
    },
    Row {
        command: "DELEX key IFEQ OWN",
        editions: &[Edition::Redis8],
        answers: [
            ":0",
            ":1",
            ":0",
            "-ERR Key should be of string type if conditions are specified",
        ],
        means: |answer| {
            read(
                GroupKind::ReleaseCommands(DeleteIf::Delex),
                release(),
                answer,
            )
        },
    },
    Row {
        command: "GET key",
        editions: &[
            Edition::System,
            Edition::Redis62,
            Edition::Valkey,
            Edition::Redis8,
        ],
        answers: ["$-1", "OWN", "OTHER", WRONG_TYPE],
        means: |answer| {
            let found = Replies::new(answer.as_bytes()).next();
            ReplyAction::Answer(not_released(&own(), found))
        },
    },
];

const VIEW: ViewId = ViewId {
    epoch: 1,
    digest: 7,
};

fn own() -> Token {
    Token::new(1, None)
}

fn other() -> Token {
    Token::new(2, None)
}

fn acquire() -> Request {
    Request::Acquire {
        view: VIEW,
        key: Key::new("key").unwrap(),
        token: own(),
        ttl: Ttl::new(Duration::from_secs(60), Duration::from_secs(60)).unwrap(),
        slot: FenceCounterId::SINGLE,
        floor: 0,
        count: 1,
    }
}

fn release() -> Request {
    Request::Release {
        key: Key::new("key").unwrap(),
        token: own(),
    }
}

fn read(kind: GroupKind, request: Request, replies: &str) -> ReplyAction {
    let request = PendingRequest {
        request,
        ..PendingRequest::default()
    };
    let group = CommandGroup::new(kind, vec![request], Instant::default());
    let mut actions = Actions::new();
    decode(&group, replies.as_bytes(), &mut actions).unwrap();
    actions.remove(0)
}

/// Replaces the placeholders of [`ROWS`] with tokens.
fn spelled(word: &str) -> Vec<u8> {
    match word {
        "OWN" => own().stored().to_vec(),
        "OTHER" => other().stored().to_vec(),
        word => word.as_bytes().to_vec(),
    }
}

/// An answer in the table as a server sends it.
fn sent(answer: &str) -> String {
    match answer {
        "OWN" | "OTHER" => {
            let token = String::from_utf8(spelled(answer)).unwrap();
            format!("${}\r\n{token}\r\n", token.len())
        }
        answer => format!("{answer}\r\n"),
    }
}

/// Sends one command, and returns the answer to it.
fn ask(socket: &mut UnixStream, words: &str) -> String {
    let words: Vec<Vec<u8>> = words.split(' ').map(spelled).collect();
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let mut bytes = Vec::new();
    command(&mut bytes, &words);
    socket.write_all(&bytes).unwrap();
    let mut answer = Vec::new();
    while !matches!(reply_len(&answer), Ok(Some(_))) {
        let mut more = [0; 1024];
        let len = socket.read(&mut more).unwrap();
        assert!(len > 0, "the server has closed the connection");
        answer.extend_from_slice(&more[..len]);
    }
    String::from_utf8(answer).unwrap()
}

#[test]
fn servers_answer_as_the_table_says() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &["--save", ""]);
        let mut socket = UnixStream::connect(server.socket()).unwrap();
        for row in &ROWS {
            if !row.editions.contains(&edition) {
                let refused = ask(&mut socket, row.command);
                assert!(refused.starts_with("-ERR "), "{edition:?}: {refused}");
                continue;
            }
            for (stored, expected) in STORED.into_iter().zip(row.answers) {
                ask(&mut socket, "DEL key");
                match stored {
                    "own" => ask(&mut socket, "SET key OWN"),
                    "another's" => ask(&mut socket, "SET key OTHER"),
                    "readers" => ask(&mut socket, "HSET key OWN 1"),
                    _ => String::new(),
                };
                let answer = ask(&mut socket, row.command);
                let of = format!("{edition:?}, {stored}: {}", row.command);
                assert_eq!(answer, sent(expected), "{of}");
            }
        }
    }
}

#[test]
fn the_decoder_understands_each_answer() {
    use ReplyAction::{Answer, AskReaders, AskRemaining, Raise, Retry};
    let granted = || Answer(Ok(Reply::Granted { counter: 9 }));
    let released = || Answer(Ok(Reply::Released));
    let missing = || Answer(Ok(Reply::Missing));
    let foreign = || Answer(Ok(Reply::Foreign));
    let held = || AskRemaining(Holder::from_stored(&other().stored()));
    // Nobody waits for these releases, so what is there instead is not asked.
    let deleted = || [missing(), released(), missing(), missing()];
    let expected = [
        [granted(), Raise(9), held(), AskReaders],
        [granted(), Retry, Retry, Retry],
        deleted(),
        deleted(),
        [missing(), missing(), foreign(), missing()],
    ];
    for (row, expected) in ROWS.iter().zip(expected) {
        let answers = row.answers.map(|answer| (row.means)(&sent(answer)));
        assert_eq!(answers, expected, "{}", row.command);
    }
}
