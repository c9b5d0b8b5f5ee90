//! Checks that ordinary events pause keys for no longer than the guide says, and end no other leases.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringlock::{Guard, Router};
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::{RedisServer, ms};
use tokio::time::sleep;

const SETTINGS: [(&str, &str); 2] = [
    ("default", "max_ttl=30s"),
    (
        "short",
        "ttl=2s&max_ttl=3s&view_lease=1s&node_timeout=500ms",
    ),
];
const LEASES: usize = 12;
const PROBED_KEYS: usize = 30;
const DOWNTIME: Duration = Duration::from_secs(2);
const FREEZE: Duration = Duration::from_secs(20);
const DURATION: Duration = Duration::from_secs(65);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    /// This many servers crash, and start empty after [`DOWNTIME`].
    Crash(usize),
    /// One server answers nothing for [`FREEZE`].
    Freeze,
    /// The address moves to a promoted replica, and the old primary keeps running.
    Promotion,
}

/// Tries a key twice a second. Returns the time from its first failure to the end of its last.
async fn pause_of(router: &Router, key: String) -> Duration {
    let (started, mut fence) = (Instant::now(), None);
    let (mut failed_at, mut pause, mut is_down) = (None, Duration::ZERO, false);
    while started.elapsed() < DURATION {
        let (tried_at, result) = (Instant::now(), router.try_acquire(&key).await);
        if let Ok(lease) = result {
            assert!(fence.replace(lease.fence()) < Some(lease.fence()));
            if std::mem::take(&mut is_down) {
                pause = failed_at.unwrap_or(tried_at).elapsed();
            }
        } else {
            failed_at.get_or_insert(tried_at);
            is_down = true;
        }
        sleep(ms(500)).await;
    }
    assert!(!is_down, "{key} has not recovered");
    pause
}

#[tokio::main(flavor = "current_thread")]
async fn measure(nodes: usize, replicas: usize, event: Event, settings: &str) -> (String, bool) {
    let start = |_| RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let (mut servers, ports): (Vec<_>, Vec<_>) = (0..nodes).map(start).unzip();
    let mut urls: Vec<_> = ports
        .iter()
        .map(|it| format!("redis://127.0.0.1:{it}"))
        .collect();
    let target = Target::new(format!("127.0.0.1:{}", ports[0]));
    let standby = (event == Event::Promotion).then(|| {
        let proxy = Proxy::virtual_ip(target.clone(), Mode::Pass).unwrap();
        urls[0] = proxy.url();
        let arguments = ["--replicaof", "127.0.0.1", &ports[0].to_string()];
        (RedisServer::start_on_tcp(&arguments), proxy)
    });
    let url = format!("{}?replicas={replicas}&{settings}", urls.join(","));
    let routers = join_all([(); 3].map(async |()| Router::connect(&url).await.unwrap())).await;
    let hold = async |it: usize| {
        routers[it % 3]
            .acquire(format!("held/{it}"))
            .keep_alive()
            .await
            .unwrap()
    };
    let leases = join_all((0..LEASES).map(hold)).await;
    let is_exposed = |lease: &&Guard| may_be_lost(&routers[0], lease, event, &urls[0]);
    let safe: Vec<_> = leases.iter().filter(|it| !is_exposed(it)).collect();

    let cause = tokio::task::spawn_blocking(move || {
        std::thread::sleep(ms(2_000));
        let began = Instant::now();
        if let Some(((replica, port), _)) = &standby {
            redis::cmd("REPLICAOF")
                .arg(("NO", "ONE"))
                .exec(&mut replica.client())
                .unwrap();
            target.set(format!("127.0.0.1:{port}"));
        } else if let Event::Crash(count) = event {
            servers[..count].iter_mut().for_each(RedisServer::kill);
            std::thread::sleep(DOWNTIME);
            servers[..count].iter_mut().for_each(RedisServer::spawn);
        } else {
            servers[0].freeze();
            std::thread::sleep(FREEZE);
            servers[0].thaw();
        }
        (began.elapsed(), servers, standby)
    });
    let probes = (0..PROBED_KEYS).map(|it| pause_of(&routers[it % 3], format!("probe/{it}")));
    let pauses = join_all(probes).await;
    let losses: Vec<_> = leases.iter().filter_map(|it| it.loss()).collect();
    let (lost, reason) = (losses.len(), losses.first());
    let (lasted, ..) = cause.await.unwrap();
    let affected = pauses.iter().filter(|it| !it.is_zero()).count();
    let longest = pauses.iter().max().unwrap();
    let bound = longest_pause(&routers[0], event, lasted);
    let row = format!(
        "{longest:.1?} (of {bound:.1?}), {affected} of {PROBED_KEYS} keys, {lost} of {LEASES} leases ({reason:?})"
    );
    let are_kept = safe.iter().all(|it| it.loss().is_none());
    (row, *longest <= bound && are_kept)
}

/// Returns true if the guide allows `event`, which strikes the server at `url` first, to end `lease`.
fn may_be_lost(router: &Router, lease: &Guard, event: Event, url: &str) -> bool {
    let (view, route) = (router.view(), router.route(lease.key()).unwrap());
    let struck = view.topology().nodes.iter().find(|it| it.address == url);
    let is_owner = *struck.unwrap().name == *route.owner;
    matches!(event, Event::Crash(2..)) || view.topology().replicas == 1 && is_owner
}

/// Returns how long the guide allows `event` to pause a key. It `lasted` until its last server answered.
fn longest_pause(router: &Router, event: Event, lasted: Duration) -> Duration {
    /// The interval between two probes, and the longest time that a probe waits for its node.
    const RESOLUTION: Duration = Duration::from_millis(1_500);

    let view = router.view();
    // A router checks the servers three times in a `view_lease`.
    let quarantine = (view.max_ttl() + view.view_lease()) * 11 / 10 + view.view_lease() / 3;
    let has_quorum = view.topology().replicas > 1;
    RESOLUTION
        + match event {
            Event::Crash(1) | Event::Freeze | Event::Promotion if has_quorum => Duration::ZERO,
            Event::Crash(_) => lasted + quarantine,
            // Requests that the server executes as it thaws can block a key for one more TTL.
            Event::Freeze => lasted + view.max_ttl() * 11 / 10,
            Event::Promotion => quarantine,
        }
}

#[test]
#[ignore = "a measurement that takes three minutes on an idle machine"]
fn ordinary_events() {
    let mut cases = vec![(3, 1, Event::Crash(3)), (5, 3, Event::Crash(5))];
    for (nodes, replicas) in [(1, 1), (3, 1), (5, 3)] {
        cases.extend(
            [Event::Crash(1), Event::Freeze, Event::Promotion].map(|it| (nodes, replicas, it)),
        );
    }
    for (name, settings) in SETTINGS {
        std::thread::scope(|scope| {
            for &(nodes, replicas, event) in &cases {
                scope.spawn(move || {
                    let (result, is_as_promised) = measure(nodes, replicas, event, settings);
                    println!("{replicas} of {nodes} nodes, {event:?}, {name}: {result}");
                    assert!(is_as_promised, "{result}");
                });
            }
        });
    }
}
