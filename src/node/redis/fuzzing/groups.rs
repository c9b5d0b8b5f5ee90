//! A group of each kind, and the requests in it.

use std::time::Duration;

use crate::config::RouterConfig;
use crate::node::ReplyTo;
use crate::node::redis::codec::capabilities::{Capabilities, DeleteIf, Dialect};
use crate::node::redis::codec::command_group::{CommandGroup, CounterIncrements, GroupKind};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::{Script, Scripts};
use crate::node::redis::options::permit_names;
use crate::proto::lease::{Holder, Key, Mode, Permit, Token, Ttl};
use crate::proto::node::message::{
    AcquireAny, Ballot, FenceCounterId, IfMissing, Request, Swap, ViewId,
};
use crate::proto::time::Instant;

const VIEW: ViewId = ViewId {
    epoch: 1,
    digest: 7,
};

pub(crate) fn dialect(config: &RouterConfig) -> Dialect {
    let mut scripts = Scripts::default();
    for script in Script::ALL {
        scripts.loaded(script, &[b'a' + script as u8; 40]);
    }
    Dialect {
        key_prefix: config.key_prefix.clone().into_bytes(),
        permits: permit_names(&config.namespace),
        id: format!("{}!id", config.namespace).into_bytes(),
        member: format!("{}!m", config.namespace).into_bytes(),
        counters: format!("{}!c", config.namespace).into_bytes(),
        shared_identity: format!("{}!i", config.namespace).into_bytes(),
        scripts,
        capabilities: Capabilities::default(),
        incarnation: b"run-1/replid-1".to_vec(),
        literal: false,
        lossy: None,
        is_slot: false,
        is_replicated: false,
        history: String::new(),
    }
}

/// The fence counter of the key with this index.
fn counter_id(index: usize) -> FenceCounterId {
    match index % 2 {
        0 => FenceCounterId::SINGLE,
        _ => FenceCounterId {
            replicas: 3,
            arc: 5,
            part: 2,
        },
    }
}

fn token(index: usize) -> Token {
    Token::new(index as u128 + 1, Some("me:1".into()))
}

fn ttl() -> Ttl {
    let second = Duration::from_secs(1);
    Ttl::new(second, second).expect("it is long enough")
}

fn swap(index: usize, key: &Key) -> Request {
    Request::Swap(Box::new(Swap {
        view: VIEW,
        key: key.clone(),
        from: Token::new(9, None),
        token: token(index),
        ttl: ttl(),
        slot: counter_id(index),
        floor: 9,
        count: 1,
        if_missing: IfMissing::Report,
    }))
}

fn inspect(_: usize, key: &Key) -> Request {
    let (view, key) = (VIEW, key.clone());
    Request::Inspect { view, key }
}

fn acquire(index: usize, key: &Key) -> Request {
    Request::Acquire {
        view: VIEW,
        key: key.clone(),
        token: token(index),
        ttl: ttl(),
        slot: counter_id(index),
        floor: 0,
        count: 1,
    }
}

fn acquire_any(index: usize, key: &Key) -> Request {
    Request::AcquireAny(Box::new(AcquireAny {
        view: VIEW,
        key: key.permit(Permit::Any),
        limit: 20,
        first: 3,
        weight: 2,
        token: token(index),
        ttl: ttl(),
        slot: counter_id(index),
        floor: 0,
    }))
}

fn extend(index: usize, key: &Key) -> Request {
    Request::Extend {
        view: VIEW,
        key: key.clone(),
        token: token(index),
        ttl: ttl(),
        slot: counter_id(index),
        floor: 9,
        if_missing: match index {
            0 => IfMissing::Recreate,
            _ => IfMissing::Report,
        },
    }
}

fn release(index: usize, key: &Key) -> Request {
    Request::Release {
        key: key.clone(),
        token: token(index),
    }
}

/// The group with this number, for these keys.
pub(crate) fn group(kind: u8, keys: &[Key], sink: &mut impl FnMut() -> ReplyTo) -> CommandGroup {
    let all = |request: fn(usize, &Key) -> Request| -> Vec<Request> {
        let keys = keys.iter().enumerate();
        keys.map(|(index, key)| request(index, key)).collect()
    };
    let holders = || keys.iter().map(|_| Holder::default()).collect();
    let (kind, requests) = match kind % 30 {
        0 => (
            GroupKind::AcquireCommands(VIEW, CounterIncrements::new()),
            all(acquire),
        ),
        1 => (
            GroupKind::AcquireTogether(VIEW, CounterIncrements::new()),
            all(acquire),
        ),
        2 => (GroupKind::AcquireScript(VIEW), all(acquire)),
        3 => (GroupKind::Extend(VIEW), all(extend)),
        4 | 20 => (GroupKind::ReleaseScript, all(release)),
        5 => (GroupKind::ReleaseCommands(DeleteIf::Delifeq), all(release)),
        6 => (GroupKind::ReleaseCommands(DeleteIf::Delex), all(release)),
        7 => (GroupKind::Found, all(release)),
        8 => (GroupKind::Remaining(holders()), all(acquire)),
        9 => (GroupKind::Recheck, Vec::new()),
        10 => (GroupKind::Load(Script::Acquire), Vec::new()),
        19 => (GroupKind::Identity { with_policy: true }, Vec::new()),
        21 => (GroupKind::AcquireAny(VIEW), all(acquire_any)),
        23 => (GroupKind::Ask(Some(VIEW)), all(swap)),
        24 => (GroupKind::Ask(Some(VIEW)), all(inspect)),
        25 => (GroupKind::AcquireShared(VIEW), shared(all(acquire))),
        26 => (GroupKind::Ask(Some(VIEW)), shared(all(extend))),
        27 => (GroupKind::ReleaseShared, shared(all(release))),
        28 => (GroupKind::Ask(Some(VIEW)), waiting(all(acquire), ttl())),
        29 => (GroupKind::Ask(None), all(acquire)),
        other => (GroupKind::Control, vec![control(other)]),
    };
    let pending = |request| PendingRequest {
        request,
        deadline: Instant::default(),
        reply: sink(),
    };
    let requests = requests.into_iter().map(pending).collect();
    CommandGroup::new(kind, requests, Instant::default())
}

/// The same requests by readers.
fn shared(requests: Vec<Request>) -> Vec<Request> {
    in_mode(requests, Mode::Shared)
}

/// The same requests by writers that wait for readers.
fn waiting(requests: Vec<Request>, life: Ttl) -> Vec<Request> {
    in_mode(requests, Mode::Intent(life))
}

/// The same requests by holders in another mode.
fn in_mode(mut requests: Vec<Request>, mode: Mode) -> Vec<Request> {
    for request in &mut requests {
        if let Request::Acquire { token, .. }
        | Request::Extend { token, .. }
        | Request::Release { token, .. } = request
        {
            *token = token.in_mode(mode);
        }
    }
    requests
}

pub(crate) fn control(which: u8) -> Request {
    let ballot = Ballot {
        round: 1,
        proposer: 2,
    };
    match which {
        11 => Request::Status,
        12 => Request::Document,
        13 => Request::Quarantine {
            expected_nonce: None,
            expected_view: Some(VIEW),
            nonce: "n".into(),
        },
        14 => Request::Prepare { view: VIEW, ballot },
        15 => Request::Accept {
            view: VIEW,
            ballot,
            next: VIEW,
            document: "{}".into(),
        },
        16 => Request::Adopt {
            view: VIEW,
            document: "{}".into(),
            nonce: "n".into(),
        },
        18 => Request::PriorState,
        22 => Request::Release {
            key: Key::new("k").expect("a key").permit(Permit::Any),
            token: Token::new(1, None),
        },
        _ => Request::Restamp {
            expected: "run-0".into(),
        },
    }
}
