//! The coordinator of a change may die at any step, and several may run at
//! once. The clock is paused: on a busy machine a change would end before its abort begins.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::rebalancer::{Phase, RebalanceError, Report};
use ringlock::unstable::node::Node;
use ringlock::{Change, Init, MemoryNode, NodeConfig, Plan, Router};

use crate::rebalancing::crashing_router::{CrashPoint, Record, Spy};
use ringlock_test_support::{ms, name, seed};

/// As short as possible: there are very many changes.
const MAX_TTL: Duration = Duration::from_millis(100);

const MEMBERS: usize = 3;

/// Nodes `a` to `c`, and `d` and `e`, which may join.
struct Scene {
    nodes: Vec<MemoryNode>,
    record: Arc<Record>,
    max_ttl: Duration,
}

impl Scene {
    fn new() -> Self {
        Self::with_max_ttl(MAX_TTL)
    }

    fn with_max_ttl(max_ttl: Duration) -> Self {
        Self {
            max_ttl,
            nodes: (0..5).map(|index| MemoryNode::new(name(index))).collect(),
            record: Arc::default(),
        }
    }

    /// A router in a process with this fate.
    async fn router(&self, crash_point: &Arc<CrashPoint>) -> Router {
        let crashing_router = |node: &MemoryNode| {
            let (crash_point, record) = (Arc::clone(crash_point), Arc::clone(&self.record));
            let node = node.clone();
            Arc::new(Spy {
                node,
                crash_point,
                record,
            }) as Arc<dyn Node>
        };
        let builder = Router::builder().init(Init::Now).replicas(3);
        let nodes = self.nodes.iter().enumerate();
        let builder = nodes.fold(builder, |builder, (index, node)| {
            if index < MEMBERS {
                builder.custom_node(name(index), crashing_router(node))
            } else {
                builder.spare_node(name(index), crashing_router(node))
            }
        });
        let builder = builder.configure(|config| {
            config.router.ttl = self.max_ttl;
            config.router.max_ttl = self.max_ttl;
            config.router.view_lease = self.max_ttl;
        });
        builder.connect().await.unwrap()
    }

    /// Asserts that there was one view per epoch and that the cluster works;
    /// returns its members.
    async fn settled(&self, context: &str) -> Vec<String> {
        assert_eq!(self.record.doubles(), [], "{context}");
        let router = self.router(&CrashPoint::never_crashing()).await;
        let error = router.rebalancer().resume(|_| {}).await.unwrap_err();
        let is_stable = matches!(error, RebalanceError::NothingUnderWay { .. });
        assert!(is_stable, "{context}: {error}");
        let guard = router.acquire("k").wait(ms(5_000)).await;
        guard.unwrap().release().await.unwrap();
        let nodes = router.route("k").unwrap().successors;
        let mut nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        nodes.sort();
        nodes
    }
}

fn replacement() -> Change {
    Change::Replace {
        node: "a".into(),
        by: joining("d"),
    }
}

fn joining(name: &str) -> NodeConfig {
    NodeConfig::new(name, format!("memory://{name}"))
}

/// For leases that are kept alive through a change.
const LONG_TTL: Duration = Duration::from_millis(1_500);

/// What the process does that finds an incomplete change.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Successor {
    Resumes,
    Aborts,
}

/// Applies a replacement in a process that dies at step `dies_at`, and makes an
/// heir take over. False: the process ended before that step.
async fn die_at(dies_at: u64, is_done: bool, successor: Successor) -> bool {
    let context = format!("death at step {dies_at}, done: {is_done}, then {successor:?}");
    let scene = Scene::with_max_ttl(LONG_TTL);
    let other = scene.router(&CrashPoint::never_crashing()).await;
    let guard = other.acquire("held").keep_alive().await.unwrap();
    let plan = other.rebalancer().plan([replacement()]).await.unwrap();
    // It connects before its steps are counted.
    let crash_point = CrashPoint::new(dies_at, is_done);
    let victim = scene.router(&crash_point).await;
    let end = {
        let rebalancer = victim.rebalancer();
        let applied = rebalancer.apply(&plan, |_| {});
        let died = async {
            while !crash_point.is_dead() {
                tokio::time::sleep(ms(10)).await;
            }
        };
        tokio::select! {
            result = applied => Some(result),
            () = died => None,
        }
    };
    drop(victim);
    if let Some(result) = end {
        result.unwrap();
        return false;
    }
    let abc = ["a", "b", "c"].map(String::from);
    let bcd = ["b", "c", "d"].map(String::from);
    let rebalancer = other.rebalancer();
    let result = match successor {
        Successor::Resumes => rebalancer.resume(|_| {}).await,
        Successor::Aborts => rebalancer.abort(|_| {}).await,
    };
    let nodes = scene_after(&scene, &other, &plan, successor, result, &context).await;
    match (successor, nodes) {
        (Successor::Resumes, nodes) => assert_eq!(nodes, bcd, "{context}"),
        // The change was complete, or had not begun far enough to be taken
        // back.
        (Successor::Aborts, nodes) => {
            assert!([&abc[..], &bcd[..]].contains(&&nodes[..]), "{context}")
        }
    }
    assert_eq!(guard.loss(), None, "{context}");
    true
}

/// The members of the cluster in the end.
async fn scene_after(
    scene: &Scene,
    other: &Router,
    plan: &Plan,
    successor: Successor,
    result: Result<Report, RebalanceError>,
    context: &str,
) -> Vec<String> {
    match result {
        // The last view was about to be decided: that cannot be taken back.
        Err(RebalanceError::Superseded { .. }) if successor == Successor::Aborts => {}
        Ok(report) if successor == Successor::Aborts => {
            let nodes = scene.settled(context).await;
            assert_eq!(nodes, ["a", "b", "c"], "{context}: {report:?}");
        }
        Ok(_) => {}
        // Either the joint view was not decided yet, or the last one was
        // already.
        Err(RebalanceError::NothingUnderWay { view }) if view == plan.parent => {
            let again = other.rebalancer().apply(plan, |_| {}).await;
            again.unwrap_or_else(|error| panic!("{context}: {error}"));
        }
        Err(RebalanceError::NothingUnderWay { .. }) => {}
        Err(error) => panic!("{context}: {error}"),
    }
    scene.settled(context).await
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_coordinator_dies_at_every_step() {
    let mut steps = 0;
    // A change has about thirty steps.
    for batch in 0..10 {
        let cases = (1..=10).flat_map(|step| {
            let at = batch * 10 + step;
            let deaths = [
                (false, Successor::Resumes),
                (true, Successor::Resumes),
                (false, Successor::Aborts),
                (true, Successor::Aborts),
            ];
            deaths.map(|(is_done, successor)| die_at(at, is_done, successor))
        });
        let died = join_all(cases).await;
        steps += died.iter().filter(|died| **died).count();
        if died.iter().all(|died| !died) {
            break;
        }
    }
    println!("{steps} deaths");
    assert!(steps >= 60, "a replacement takes more steps: {steps}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_dropped_change_can_be_rolled_back() {
    let scene = Scene::new();
    let router = scene.router(&CrashPoint::never_crashing()).await;
    let rebalancer = router.rebalancer();
    let plan = rebalancer.plan([replacement()]).await.unwrap();
    let (reached, seen) = tokio::sync::oneshot::channel();
    let mut reached = Some(reached);
    let applied = rebalancer.apply(&plan, |progress| {
        if progress.phase == Phase::Joint && progress.remaining.is_some() {
            reached.take().map(|reached| reached.send(()));
        }
    });
    tokio::select! {
        result = applied => panic!("the joint view was not seen: {result:?}"),
        seen = seen => seen.unwrap(),
    }
    let taken_back = rebalancer.abort(|_| {}).await.unwrap();
    assert_eq!(taken_back.retired, [("d".into(), true)]);
    assert_eq!(scene.settled("aborted").await, ["a", "b", "c"]);
    // A change that was taken back can be made again.
    crate::rebalancing::apply(&router, [replacement()]).await;
    assert_eq!(scene.settled("applied").await, ["b", "c", "d"]);
}

/// Long enough for another router to take a change back.
const ABORTABLE_TTL: Duration = Duration::from_secs(3);

/// Takes a change back in the joint view. Returns the error of the change, the
/// report of the abort, and how many epochs there were.
async fn take_back(begins: StartCommand, by: RollbackCommand) -> (RebalanceError, Report, usize) {
    let scene = Scene::with_max_ttl(ABORTABLE_TTL);
    let context = format!("{begins:?} {by:?}");
    let routers = [
        scene.router(&CrashPoint::never_crashing()).await,
        scene.router(&CrashPoint::never_crashing()).await,
    ];
    let rebalancer = routers[0].rebalancer();
    let plan = rebalancer.plan([replacement()]).await.unwrap();
    if begins == StartCommand::Resume {
        // The coordinator that began it dies in the joint view.
        let (joint, seen) = tokio::sync::oneshot::channel();
        let mut joint = Some(joint);
        let applied = rebalancer.apply(&plan, |progress| {
            if progress.phase == Phase::Joint {
                joint.take().map(|joint| joint.send(()));
            }
        });
        tokio::select! {
            result = applied => panic!("{context}: {result:?}"),
            seen = seen => seen.unwrap(),
        }
    }
    let (reached, seen) = tokio::sync::oneshot::channel();
    let mut reached = Some(reached);
    let watch = |progress: &ringlock::rebalancer::Progress| {
        if progress.phase == Phase::Joint && progress.remaining.is_some() {
            reached.take().map(|reached| reached.send(()));
        }
    };
    let changed = async {
        match begins {
            StartCommand::Apply => rebalancer.apply(&plan, watch).await,
            StartCommand::Resume => rebalancer.resume(watch).await,
        }
    };
    let taken_back = async {
        seen.await.unwrap();
        let other = routers[1].rebalancer();
        match by {
            RollbackCommand::Abort => other.abort(|_| {}).await,
            RollbackCommand::OutdatePlans => other.outdate_plans(|_| {}).await,
            RollbackCommand::Two => {
                let third = scene.router(&CrashPoint::never_crashing()).await;
                let third = third.rebalancer();
                let (one, two) = tokio::join!(other.abort(|_| {}), third.abort(|_| {}));
                match two {
                    // The second abort ran after the first was complete.
                    Ok(_) | Err(RebalanceError::NothingUnderWay { .. }) => one,
                    Err(error) => panic!("{context}: {error}"),
                }
            }
        }
    };
    let (changed, taken_back) = tokio::join!(changed, taken_back);
    let report = taken_back.unwrap_or_else(|error| panic!("{context}: {error}"));
    let error = changed.expect_err(&context);
    assert_eq!(scene.settled(&context).await, ["a", "b", "c"], "{context}");
    (error, report, scene.record.epochs())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum StartCommand {
    Apply,
    Resume,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum RollbackCommand {
    Abort,
    OutdatePlans,
    Two,
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn an_abort_wins_over_a_running_change() {
    use RollbackCommand::{Abort, OutdatePlans, Two};
    use StartCommand::{Apply, Resume};
    let cases = [
        (Apply, Abort),
        (Resume, Abort),
        (Apply, Two),
        (Apply, OutdatePlans),
    ];
    let cases = cases.iter().cycle().take(20);
    let cases = cases.map(|(begins, by)| async move {
        let context = format!("{begins:?} {by:?}");
        let (error, report, count) = take_back(*begins, *by).await;
        let RebalanceError::Aborted { view, by } = &error else {
            panic!("{context}: {error}");
        };
        assert_eq!(*view, report.to, "{context}");
        assert_eq!(count, 3, "it was not begun again: {context}");
        let own = format!(":{}", std::process::id());
        let is_reported = by.as_ref().is_some_and(|label| label.ends_with(&own));
        assert!(is_reported, "{context}: {error}");
    });
    join_all(cases).await;
}

/// The process that aborts dies at each of its steps: its decisions hold, and
/// otherwise the change goes on.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn an_aborting_coordinator_dies_at_every_step() {
    let deaths = (1..12).flat_map(|step| [(step, false), (step, true)]);
    let ends = join_all(deaths.map(|(step, is_done)| abort_dies_at(step, is_done))).await;
    let aborted = ends.iter().filter(|is_aborted| **is_aborted).count();
    println!("{aborted} of {} aborted", ends.len());
    assert!(aborted >= 4, "it hardly ever lived to abort");
}

/// Returns whether the change was taken back.
async fn abort_dies_at(step: u64, is_done: bool) -> bool {
    let context = format!("death at step {step}, done: {is_done}");
    let scene = Scene::with_max_ttl(ABORTABLE_TTL);
    let router = scene.router(&CrashPoint::never_crashing()).await;
    let rebalancer = router.rebalancer();
    let plan = rebalancer.plan([replacement()]).await.unwrap();
    let (joint, seen) = tokio::sync::oneshot::channel();
    let mut joint = Some(joint);
    let applied = rebalancer.apply(&plan, |progress| {
        if progress.phase == Phase::Joint && progress.remaining.is_some() {
            joint.take().map(|joint| joint.send(()));
        }
    });
    let taken_back = async {
        seen.await.unwrap();
        let crash_point = CrashPoint::new(step, is_done);
        let victim = scene.router(&crash_point).await;
        let victim = victim.rebalancer();
        let dies = async {
            while !crash_point.is_dead() {
                tokio::time::sleep(ms(1)).await;
            }
        };
        tokio::select! {
            // The result of the change shows the outcome.
            _ = victim.abort(|_| {}) => {}
            () = dies => {}
        }
    };
    let (applied, ()) = tokio::join!(applied, taken_back);
    let nodes = scene.settled(&context).await;
    match applied {
        Ok(_) => assert_eq!(nodes, ["b", "c", "d"], "{context}"),
        Err(RebalanceError::Aborted { .. }) => {
            assert_eq!(nodes, ["a", "b", "c"], "{context}");
            return true;
        }
        Err(error) => panic!("{context}: {error}"),
    }
    false
}

/// Two routers apply plans at about the same time.
async fn race(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let scene = Scene::new();
    let routers = [
        scene.router(&CrashPoint::never_crashing()).await,
        scene.router(&CrashPoint::never_crashing()).await,
    ];
    let is_same = random.random_ratio(1, 3);
    let first = [Change::Add(joining("d")), replacement()][random.random_range(0..2)].clone();
    let second = match random.random_range(0..3) {
        _ if is_same => first.clone(),
        0 => Change::Add(joining("e")),
        1 => Change::Replace {
            node: "b".into(),
            by: joining("d"),
        },
        _ => Change::Reweight {
            node: "c".into(),
            weight: 2,
        },
    };
    let plans = [
        routers[0].rebalancer().plan([first]).await.unwrap(),
        routers[1].rebalancer().plan([second]).await.unwrap(),
    ];
    let applied = routers.iter().zip(&plans).map(|(router, plan)| {
        let pause = ms(random.random_range(0..30));
        async move {
            tokio::time::sleep(pause).await;
            router.rebalancer().apply(plan, |_| {}).await
        }
    });
    let results = tokio::time::timeout(ms(60_000), join_all(applied)).await;
    let context = format!("RINGLOCK_SEED={seed} {plans:?}");
    let results = results.unwrap_or_else(|_| panic!("stuck: {context}"));
    let made = results.iter().filter(|result| result.is_ok()).count();
    assert_eq!(made, if is_same { 2 } else { 1 }, "{results:?} {context}");
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        let is_reported = matches!(
            error,
            RebalanceError::Superseded { .. } | RebalanceError::Outdated { .. }
        );
        assert!(is_reported, "{error} {context}");
    }
    let winner = results.iter().position(Result::is_ok).unwrap();
    let mut wanted: Vec<String> = plans[winner]
        .to
        .nodes
        .iter()
        .map(|node| node.name.clone())
        .collect();
    wanted.sort();
    assert_eq!(scene.settled(&context).await, wanted, "{context}");
    assert_eq!(
        scene.record.epochs(),
        3,
        "joint and stable, no more: {context}"
    );
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn two_coordinators() {
    let seed = seed();
    let races = stream::iter(0..200).map(|index| race(seed.wrapping_add(index)));
    races.buffer_unordered(20).collect::<()>().await;
}
