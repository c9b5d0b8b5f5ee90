//! Every operation must finish once all of its requests are answered, whatever the replies are,
//! because nothing else wakes its caller.

use std::fmt::Debug;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use ringlock_ring::NodeIndex;

use ringlock_proto::lease::{Counting, Key, Token, Ttl};
use ringlock_proto::membership::numbering::Numbering;
use ringlock_proto::node::message::{
    Answer, CurrentHolder, FenceCounterId, IfMissing, InUse, NodeError, NodeErrorKind, Reply,
    Request, ViewId,
};
use ringlock_proto::operation::acquire::{AcquireParams, Attempt};
use ringlock_proto::operation::extend::{Extend, ExtendParams};
use ringlock_proto::operation::known::Known;
use ringlock_proto::operation::machine::{Event, Machine, Step};
use ringlock_proto::operation::permits::{PermitAttempt, PermitChoice};
use ringlock_proto::operation::release::ReleaseVotes;
use ringlock_proto::quorum::{Placement, VoterSet};
use ringlock_proto::time::{Instant, valid_until};

const RUNS: u64 = 200_000;
const VIEW: ViewId = ViewId {
    epoch: 3,
    digest: 33,
};
const T0: Instant = Instant::from_nanos(100_000_000_000);
const TTL: Duration = Duration::from_secs(10);
const VIEW_LEASE: Duration = Duration::from_secs(5);

fn counting() -> Counting {
    Numbering::of_epoch(VIEW.epoch).counting(FenceCounterId::SINGLE)
}

/// One group, or two that may overlap.
fn placement(random: &mut StdRng) -> Placement {
    let size = [1, 3, 5][random.random_range(0..3)];
    let mut nodes: Vec<NodeIndex> = (0..7).map(NodeIndex::new).collect();
    let mut group = || {
        nodes.shuffle(random);
        nodes[..size].to_vec()
    };
    let (old, new) = (group(), group());
    if random.random_bool(0.3) {
        Placement::stable(FenceCounterId::SINGLE, &old)
    } else {
        Placement::joint(FenceCounterId::SINGLE, &old, &new)
    }
}

fn answer(random: &mut StdRng, request: &Request) -> Answer {
    let counter = random.random_range(1..4);
    let fails = || NodeError::new(NodeErrorKind::Timeout, "no answer");
    match random.random_range(0..10) {
        0 => return Err(fails()),
        1 => return Err(fails().unsent()),
        2 => return Ok(Reply::Stale(None)),
        _ => {}
    }
    let is_good = random.random_bool(0.7);
    Ok(match request {
        Request::Acquire { floor, .. } if is_good => Reply::Granted {
            counter: counter.max(*floor),
        },
        Request::Acquire { .. } => Reply::Busy(CurrentHolder::UNKNOWN),
        Request::AcquireAny(any) if is_good => Reply::Permits {
            numbers: [any.first].into(),
            counter: counter.max(any.floor),
        },
        Request::AcquireAny(_) => Reply::Full(Box::new(InUse {
            free: vec![0],
            rival: CurrentHolder::UNKNOWN,
        })),
        Request::Extend { .. } if is_good => Reply::Kept { counter },
        Request::Extend {
            if_missing: IfMissing::Recreate,
            ..
        } => Reply::Made { counter },
        Request::Extend { .. } => {
            Reply::Lost(random.random_bool(0.5).then_some(CurrentHolder::UNKNOWN))
        }
        _ if is_good => Reply::Released,
        _ => Reply::Missing,
    })
}

/// Answers the state machine's requests in random order until it finishes.
fn play<M: Machine + Debug>(mut machine: M, random: &mut StdRng) {
    // Either long confirmed or never: then the probes decide.
    let confirmed_at = [T0, Instant::default()][random.random_range(0..2)];
    let probes = (0..random.random_range(0..3)).map(|node| NodeIndex::new(7 + node));
    let probes = probes.collect();
    let mut effects = machine.on(T0, confirmed_at, Event::Start { probes });
    let mut sent: Vec<(NodeIndex, Step, Answer)> = Vec::new();
    while effects.outcome.is_none() {
        if let Some((step, voters)) = effects.send {
            sent.extend(voters.iter().map(|voter| {
                let request = machine.request(step, voter);
                let node = machine.placement().node(voter);
                (node, step, answer(random, &request))
            }));
        }
        let silence = || Err(NodeError::new(NodeErrorKind::Timeout, "no answer"));
        let probes = effects.probe.into_iter();
        sent.extend(probes.map(|node| (node, Step::Probe, silence())));
        assert!(!sent.is_empty(), "it waits for nothing: {machine:#?}");
        let next = random.random_range(0..sent.len());
        let (from, step, answer) = sent.swap_remove(next);
        effects = machine.on(T0, confirmed_at, Event::Answered { from, step, answer });
    }
}

fn each_run(run: impl Fn(&mut StdRng, Placement)) {
    for seed in 0..RUNS {
        let mut random = StdRng::seed_from_u64(seed);
        let placement = placement(&mut random);
        run(&mut random, placement);
    }
}

fn params(placement: Placement) -> AcquireParams {
    AcquireParams {
        counting: counting(),
        view: VIEW,
        view_lease: VIEW_LEASE,
        key: Key::new("k").unwrap(),
        token: Token::new(7, None),
        previous_token: None,
        ttl: Ttl::new(TTL, TTL).unwrap(),
        fences: 1,
        placement,
        t0: T0,
    }
}

#[test]
fn an_attempt_ends() {
    each_run(|random, placement| play(Attempt::new(params(placement)), random));
}

#[test]
fn an_attempt_at_a_permit_ends() {
    each_run(|random, placement| {
        let mut params = params(placement);
        params.key = params.key.permit(PermitAttempt::permit(&placement, 1));
        let choice = PermitChoice {
            limit: 3,
            first: 1,
            weight: 1,
        };
        play(PermitAttempt::new(params, choice), random);
    });
}

#[test]
fn an_extend_ends() {
    each_run(|random, placement| {
        let seen: VoterSet = placement
            .voters()
            .iter()
            .filter(|_| random.random_bool(0.8))
            .collect();
        let params = ExtendParams {
            view: VIEW,
            view_lease: VIEW_LEASE,
            key: Key::new("k").unwrap(),
            token: Token::new(7, None),
            counting: counting(),
            fence: counting().block(3, 1).unwrap().last(),
            ttl: Ttl::new(TTL, TTL).unwrap(),
            established: random.random_range(0..=placement.groups().count()),
            placement,
            known: Known::vouched(seen),
            valid_until: valid_until(T0, TTL),
            t0: T0,
        };
        play(Extend::new(params), random);
    });
}

#[test]
fn a_release_ends() {
    each_run(|random, placement| {
        let (key, token) = (Key::new("k").unwrap(), Token::new(7, None));
        let request = Request::Release { key, token };
        let mut votes = ReleaseVotes::default();
        for &node in placement.nodes() {
            votes.count(&placement, node, answer(random, &request));
        }
        assert!(votes.outcome(&placement).is_some(), "{votes:?}");
    });
}
