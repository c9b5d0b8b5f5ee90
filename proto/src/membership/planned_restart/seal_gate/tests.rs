use super::*;
use crate::membership::change::requests::{adopt, quarantine};
use crate::membership::configuration::topology::Topology;
use crate::node::lock_table::LockTable;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const A: NodeIndex = NodeIndex::new(0);
const B: NodeIndex = NodeIndex::new(1);
const OLD: Duration = Duration::from_hours(1);
const UNKNOWN: Duration = Duration::MAX;

struct Cluster {
    view: View,
    tables: Vec<LockTable>,
    ages: Vec<Duration>,
    watch_left: Duration,
    /// Whether that is the time of the targets, or of the other members.
    watches_targets: bool,
}

impl Cluster {
    fn new(nodes: usize, replicas: usize) -> Self {
        Self::with_nonces(&NAMES[..nodes], replicas)
    }

    fn with_nonces(own_nonces: &[&str], replicas: usize) -> Self {
        Self::with_topology(
            own_nonces,
            Topology::sample(&NAMES[..own_nonces.len()], replicas),
        )
    }

    fn with_topology(own_nonces: &[&str], topology: Topology) -> Self {
        let nodes = own_nonces.len();
        let names = &NAMES[..nodes];
        let nonces = names.iter().zip(own_nonces);
        let nonces = nonces.map(|(&name, &nonce)| (name.into(), nonce.into()));
        let view = View::stable(7, topology, &nonces.collect()).unwrap();
        let mut cluster = Self {
            view,
            tables: vec![LockTable::new("run-1"); nodes],
            ages: vec![OLD; nodes],
            watch_left: Duration::ZERO,
            watches_targets: false,
        };
        for node in cluster.view.clone().acceptors() {
            let request = quarantine(&cluster.status(node), own_nonces[node.get()].into());
            assert_eq!(cluster.send(node, &request), Reply::Done);
            assert_eq!(cluster.send(node, &adopt(&cluster.view, node)), Reply::Done);
        }
        cluster
    }

    fn send(&mut self, node: NodeIndex, request: &Request) -> Reply {
        self.tables[node.get()].apply(Instant::default(), request)
    }

    fn status(&mut self, node: NodeIndex) -> NodeStatus {
        match self.send(node, &Request::Status) {
            Reply::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    fn step(&mut self, targets: &[NodeIndex], proposer: u64) -> SealStep {
        let view = self.view.clone();
        let reports = view.acceptors().map(|node| {
            let (status, age) = (
                self.status(node),
                Some(self.ages[node.get()]).filter(|&age| age != UNKNOWN),
            );
            let is_watched = targets.contains(&node) == self.watches_targets;
            let watch_left = self.watch_left * u32::from(is_watched);
            Some(MemberReport {
                status,
                age,
                accepts_writes: true,
                watch_left,
            })
        });
        let reports: Vec<_> = reports.collect();
        next_seal_step(&view, targets, &reports, Ballot { round: 1, proposer })
    }

    fn round(&mut self, targets: &[NodeIndex], proposer: u64) -> SealRound {
        match self.step(targets, proposer) {
            SealStep::Seal(round) => round,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the round's next requests. Returns true if all were accepted.
    fn advance(&mut self, round: &mut SealRound) -> bool {
        let mut requests = round.requests().into_iter();
        requests.all(|(node, request)| round.on_reply(node, &self.send(node, &request)))
    }

    fn seal(&mut self, node: NodeIndex) {
        let mut round = self.round(&[node], 1);
        assert!(self.advance(&mut round) && self.advance(&mut round));
        assert_eq!(round.requests(), []);
        self.ages[node.get()] = Duration::ZERO;
    }
}

fn waits_for(name: &str, blocker: SealBlocker) -> SealStep {
    SealStep::Wait(vec![(name.into(), blocker)])
}

#[test]
fn a_higher_ballot_voids_a_seal_that_is_in_flight() {
    let mut cluster = Cluster::new(3, 1);
    let (mut first, mut second) = (cluster.round(&[A], 1), cluster.round(&[B], 2));
    assert!(cluster.advance(&mut first) && cluster.advance(&mut second));
    assert!(!cluster.advance(&mut first));
    assert!(cluster.advance(&mut second));
    assert_eq!(cluster.step(&[A], 3), waits_for("b", SealBlocker::Sealed));
}

#[test]
fn a_repeated_seal_never_cancels_one_that_has_not_expired() {
    let mut cluster = Cluster::new(3, 1);
    cluster.seal(A);
    let lasts = cluster.view.longest_ttl();
    cluster.ages[0] = lasts * 9 / 10;
    assert_eq!(cluster.step(&[A], 2), SealStep::Done(lasts * 9 / 10));
    cluster.ages[0] += Duration::from_millis(1);
    assert_eq!(cluster.step(&[A], 2), waits_for("a", SealBlocker::Sealed));
    cluster.ages[0] = lasts;
    assert_eq!(cluster.step(&[A], 2), SealStep::Unseal);
    assert_eq!(cluster.step(&[B], 2), waits_for("a", SealBlocker::Sealed));
}

#[test]
fn the_members_of_a_quorum_are_watched_before_a_first_seal() {
    let secs = Duration::from_secs;
    let (mut cluster, mut watch) = (Cluster::new(3, 3), AnswerWatch::default());
    let view = cluster.view.clone();
    let mut left = |at, has_answered| {
        let now = Instant::default() + secs(at);
        watch.observe(now, &view, ("b", false), has_answered)
    };
    let half = view.longest_ttl() / 2;
    assert_eq!([left(0, true), left(half.as_secs(), true)], [half, secs(0)]);
    left(60, false);
    assert_eq!(left(61, true), view.longest_ttl());
    cluster.watch_left = secs(5);
    let watched = ["b", "c"].map(|name| (name.into(), SealBlocker::Watched(secs(5))));
    assert_eq!(cluster.step(&[A], 1), SealStep::Wait(watched.into()));
    cluster.watch_left = secs(0);
    cluster.seal(A);
    cluster.watch_left = secs(5);
    assert_eq!(cluster.step(&[A], 2), SealStep::Done(secs(0)));
}

#[test]
fn a_repeated_seal_waits_for_a_member_that_was_lost_in_between() {
    let mut cluster = Cluster::new(5, 1);
    cluster.seal(A);
    cluster.tables[1] = LockTable::new("run-2");
    assert_eq!(
        cluster.step(&[A], 2),
        waits_for("b", SealBlocker::NotServing)
    );
}

#[test]
fn only_quorums_wait_for_a_member_that_settles() {
    let second = Duration::from_secs(1);
    let mut cluster = Cluster::new(3, 3);
    cluster.ages[1] = second;
    let settling = SealBlocker::Settling(cluster.view.longest_ttl() - second);
    assert_eq!(cluster.step(&[A], 1), waits_for("b", settling));
    cluster.round(&[B], 1);
    // A new cluster.
    cluster.ages.fill(second);
    cluster.round(&[A], 1);
    let mut sharded = Cluster::new(3, 1);
    sharded.ages[1] = second;
    sharded.round(&[A], 1);
}

#[test]
fn a_node_is_not_sealed_again_before_its_leases_are_renewed() {
    let second = Duration::from_secs(1);
    let mut cluster = Cluster::with_nonces(&["a>back", "b", "c"], 1);
    cluster.ages.fill(second);
    let half = cluster.view.longest_ttl() / 2;
    let watched = SealBlocker::Watched(half - second);
    assert_eq!(cluster.step(&[A], 1), waits_for("a", watched));
    cluster.round(&[B], 1);
    cluster.ages[0] = half;
    cluster.round(&[A], 2);
}

#[test]
fn a_node_behind_sentinel_must_stay_back_for_a_while_before_the_next_seal() {
    let mut topology = Topology::sample(&NAMES[..3], 1);
    topology.nodes[0].address = "redis+sentinel://127.0.0.1:26379/a".into();
    let mut cluster = Cluster::with_topology(&["a>back", "b", "c"], topology);
    let half = cluster.view.longest_ttl() / 2;
    cluster.ages[0] = Duration::ZERO;
    assert_eq!(
        cluster.step(&[B], 1),
        waits_for("a", SealBlocker::Watched(half))
    );
    (cluster.ages[0], cluster.watch_left) = (UNKNOWN, half);
    assert_eq!(
        cluster.step(&[B], 1),
        waits_for("a", SealBlocker::Watched(half))
    );
    cluster.ages[0] = half;
    cluster.round(&[B], 1);
}

#[test]
fn a_target_is_watched_only_after_an_outage() {
    let (mut cluster, mut watch) = (Cluster::new(3, 1), AnswerWatch::default());
    let view = cluster.view.clone();
    let mut left = |is_up| watch.observe(Instant::default(), &view, ("a", true), is_up);
    let times = [true, false, true].map(&mut left);
    assert_eq!([times[0], times[2]], [Duration::ZERO, view.longest_ttl()]);
    (cluster.watch_left, cluster.watches_targets) = (times[2], true);
    let watched = SealBlocker::Watched(times[2]);
    assert_eq!(cluster.step(&[A], 1), waits_for("a", watched));
}

#[test]
fn what_a_seal_leaves() {
    let view = |nodes, replicas| Cluster::new(nodes, replicas).view;
    assert!(!can_readmit(&view(2, 1), &[A]) && can_readmit(&view(3, 1), &[A]));
    assert!(!can_readmit(&view(4, 1), &[A, B]) && can_readmit(&view(5, 1), &[A, B]));
    assert!(blocks_keys(&view(3, 1), &[A]) && !blocks_keys(&view(3, 3), &[A]));
    assert!(blocks_keys(&view(5, 3), &[A, B]) && !blocks_keys(&view(5, 5), &[A, B]));
    let budget = |round_trip| {
        restart_budget(Duration::from_secs(10), Duration::from_millis(round_trip)).as_millis()
    };
    assert_eq!([0, 10, 110, 400].map(budget), [6_064, 6_064, 4_064, 0]);
}

#[test]
fn a_seal_can_be_repeated_for_one_of_its_nodes() {
    let mut cluster = Cluster::new(5, 1);
    let mut round = cluster.round(&[A, B], 1);
    assert!(cluster.advance(&mut round) && cluster.advance(&mut round));
    cluster.ages[..2].fill(Duration::ZERO);
    assert_eq!(cluster.step(&[A], 2), SealStep::Done(Duration::ZERO));
    let with_another = cluster.step(&[A, NodeIndex::new(2)], 2);
    assert_eq!(with_another, waits_for("b", SealBlocker::Sealed));
}

#[test]
fn a_delayed_poll_restarts_the_watch_a_few_times() {
    let view = Cluster::new(3, 3).view;
    let watched_after = |intervals: &[u64]| {
        let (mut watch, mut now) = (AnswerWatch::default(), Instant::default());
        let mut left = Duration::ZERO;
        for &millis in [0].iter().chain(intervals) {
            now = now + Duration::from_millis(millis);
            watch.on_poll(now, &view);
            left = watch.observe(now, &view, ("b", false), true);
        }
        (view.longest_ttl() / 2 - left).as_millis()
    };
    assert_eq!(watched_after(&[900, 1_000, 900]), 2_800);
    assert_eq!(watched_after(&[250, 800, 250]), 250);
    assert_eq!(watched_after(&[4_000, 250]), 0);
    assert_eq!(watched_after(&[250, 800, 800, 800, 800]), 800);
}
