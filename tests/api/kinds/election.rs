//! Leader election and succession.

use std::time::Duration;

use ringlock::{Loss, Released, Router};
use ringlock_test_support::{ARMS, Arm, Cluster, TEST_TIMEOUT, eventually, ms};
use tokio::time::timeout;

const NAME: &str = "scheduler";

#[tokio::test]
async fn one_leader_follows_the_other_under_a_higher_number() {
    for arm in ARMS {
        for replicas in [1, 3] {
            let cluster = Cluster::start(arm, 3);
            let routers = [
                cluster.router(replicas).await,
                cluster.router(replicas).await,
            ];
            let [first, second] = routers.each_ref().map(|router| router.election(NAME));
            let mut leaders = second.observe();
            let mut leader = async || {
                let next = timeout(TEST_TIMEOUT, leaders.next())
                    .await
                    .expect("a leader");
                let held = next.expect("it goes on").unwrap();
                held.and_then(|held| held.holder.note().map(ToOwned::to_owned))
            };
            assert_eq!(leader().await, None);
            let term = first.campaign("10.0.0.1:80").await.unwrap();
            assert_eq!(leader().await.as_deref(), Some("10.0.0.1:80"), "{arm:?}");
            let follower = second.clone();
            let elected = tokio::spawn(async move { follower.campaign("10.0.0.2:80").await });
            eventually(TEST_TIMEOUT, "it waits", || routers[1].stats().waiting == 1).await;
            assert_eq!(term.loss(), None);
            let number = term.number();
            assert_eq!(term.resign().await.unwrap(), Released::InTime);
            let elected = timeout(TEST_TIMEOUT, elected).await.expect("a leader");
            let next = elected.unwrap().unwrap();
            assert!(next.number() > number, "{arm:?} n={replicas}");
            while leader().await.as_deref() != Some("10.0.0.2:80") {}
        }
    }
}

/// A term is not bounded by `max_hold`, and a candidate waits out an outage.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_term_ends_with_its_lease_and_the_next_one_follows() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let builder = cluster.builder().configure(|config| {
        config.router.max_hold = ms(100);
        config.router.wait = ms(100);
    });
    let router: Router = builder.connect().await.unwrap();
    let election = router.election(NAME).ttl(ms(400));
    let term = election.campaign("").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(term.loss(), None);
    cluster.nodes[0].stop();
    assert_eq!(term.lost().await, Loss::Expired);
    let number = term.number();
    let candidate = election.clone();
    let elected = tokio::spawn(async move { candidate.campaign("").await });
    tokio::time::sleep(ms(300)).await;
    assert!(!elected.is_finished());
    cluster.nodes[0].start();
    let elected = timeout(TEST_TIMEOUT, elected).await.expect("a leader");
    assert!(elected.unwrap().unwrap().number() > number);
}

/// The remedy in the guide: by default, ringlock's threads would renew the term for good.
#[test]
fn a_deadlocked_leader_on_its_own_runtime_loses_its_term() {
    use ringlock_test_support::{Arm, BRIEF_TTL, Cluster, TEST_TIMEOUT};

    let cluster = Cluster::start(Arm::Redis, 1);
    let [leader, standby] = [(); 2].map(|()| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap()
    });
    let campaign = async || {
        let router = cluster.router_on_this_thread(1).await;
        let election = router.election("scheduler").ttl(BRIEF_TTL);
        let term = tokio::time::timeout(TEST_TIMEOUT, election.campaign("")).await;
        term.unwrap().unwrap()
    };
    // From here on, the leader's runtime makes no progress.
    let first = leader.block_on(campaign());
    assert!(standby.block_on(campaign()).number() > first.number());
}
