//! An ACL stops a script halfway. Redis does not undo the script's earlier writes.

use std::collections::BTreeMap;

use redis::Commands;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock_proto::lease::Mode;
use ringlock_proto::node::message::{
    Answer, Ballot, IfMissing, NodeErrorKind, Reply, Request, ViewId,
};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::node::{DEADLINE_MARGIN, VIEW, acquire, ask, extend, serving};
use ringlock_test_support::{RedisServer, least_user, sharing_rights};

const NEXT: ViewId = ViewId { epoch: 2, ..VIEW };

/// Returns the commands that the guide grants.
fn commands() -> Vec<String> {
    let rules = least_user("unused").into_iter().chain(sharing_rights());
    rules
        .filter_map(|rule| Some(rule.strip_prefix('+')?.to_owned()))
        // Redis 6.2 cannot deny a subcommand, and no script runs one.
        .filter(|command| !command.contains('|'))
        .collect()
}

/// Resets `server` to a node on which the key `k` is locked.
async fn node_with_lock(server: &RedisServer) -> RedisNode {
    server.flush();
    let node = serving(&server.url(), RedisOptions::default()).await;
    let granted = ask(&node, acquire("k", 1), DEADLINE_MARGIN).await;
    assert!(matches!(granted, Ok(Reply::Granted { .. })), "{granted:?}");
    node
}

async fn ask_without(
    command: &str,
    server: &RedisServer,
    node: &RedisNode,
    request: Request,
) -> Answer {
    server.set_user("default", &[&format!("-{command}")]);
    let answer = ask(node, request, DEADLINE_MARGIN).await;
    server.set_user("default", &["+@all"]);
    answer
}

/// Returns the node's view id, member state and counters, without timestamps.
fn state(server: &RedisServer) -> (Option<String>, [BTreeMap<String, String>; 2]) {
    let mut client = server.client();
    let mut hashes: [BTreeMap<_, _>; 2] =
        ["ringlock!m", "ringlock!c"].map(|key| client.hgetall(key).unwrap());
    hashes[0].retain(|field, _| field != "since" && field != "admitted");
    (client.get("ringlock!id").unwrap(), hashes)
}

fn membership_requests() -> [Request; 5] {
    let ballot = Ballot {
        round: 1,
        proposer: 1,
    };
    [
        Request::Quarantine {
            expected_nonce: Some("n".into()),
            expected_view: Some(VIEW),
            nonce: "m".into(),
        },
        Request::Adopt {
            view: NEXT,
            document: "the next".into(),
            nonce: "n".into(),
        },
        Request::Prepare { view: VIEW, ballot },
        Request::Accept {
            view: VIEW,
            ballot,
            next: NEXT,
            document: "the next".into(),
        },
        Request::Restamp {
            expected: "earlier".into(),
        },
    ]
}

#[tokio::test]
async fn a_membership_request_is_applied_completely_or_not_at_all() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        for request in membership_requests() {
            let states_without = async |command: &str| {
                let node = node_with_lock(&server).await;
                if let Request::Restamp { expected } = &request {
                    let stamp = redis::Cmd::hset("ringlock!m", "inc", &**expected);
                    stamp.exec(&mut server.client()).unwrap();
                }
                let before = state(&server);
                let _ = ask_without(command, &server, &node, request.clone()).await;
                [before, state(&server)]
            };
            // No request needs this command.
            let [before, complete] = states_without("echo").await;
            assert_ne!(before, complete);
            assert_eq!(states_without("hset").await[1], before);
            for command in commands() {
                let [_, after] = states_without(&command).await;
                assert!(
                    after == before || after == complete,
                    "{edition:?} without {command}: {request:?}: {after:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_denied_downgrade_keeps_the_key_locked() {
    let mut downgrade = extend("k", 1, IfMissing::Report);
    if let Request::Extend { token, .. } = &mut downgrade {
        *token = token.in_mode(Mode::Shared);
    }
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        for command in commands() {
            let node = node_with_lock(&server).await;
            let answer = ask_without(&command, &server, &node, downgrade.clone()).await;
            let ttl: i64 = server.client().pttl("ringlock:k").unwrap();
            assert!(ttl > 0, "{edition:?} without {command}: {ttl}: {answer:?}");
            if command == "zadd" {
                assert_eq!(
                    answer.unwrap_err().kind(),
                    NodeErrorKind::Denied,
                    "{edition:?}"
                );
            }
        }
    }
}
