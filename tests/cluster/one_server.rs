//! One ordinary server that starts, restarts, is flushed or evicts, by default and with
//! `on_data_loss = "continue"`.

use std::time::{Duration, Instant};

use ringlock::{Change, Error, Guard, Init, OnDataLoss, Router, RouterBuilder};
use ringlock_test_support::cache::{MemoryPressure, VOLATILE, evict_all};
use ringlock_test_support::{KEY, RedisServer, TEST_TIMEOUT, ms, name};

/// How many keys the first router holds during the event.
const HELD_KEYS: usize = 8;

/// A `max_ttl` that no test outlasts: a lock within [`TEST_TIMEOUT`] has not waited for it.
const LONG_TTL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    NewServer,
    RestartWithSnapshot,
    Flush,
    SpareMemory,
    FirstEviction,
    ContinuousEviction,
}

const EVENTS: [Event; 6] = [
    Event::NewServer,
    Event::RestartWithSnapshot,
    Event::Flush,
    Event::SpareMemory,
    Event::FirstEviction,
    Event::ContinuousEviction,
];

#[derive(Debug)]
struct Outcome {
    /// The time from the event to the second router's first lock, or its last error.
    first_lock: Result<Duration, String>,
    /// The keys that the second router got while the first one's lease was valid.
    overlaps: usize,
    epochs_used: u32,
}

fn builder(servers: &[&RedisServer], setting: OnDataLoss, max_ttl: Duration) -> RouterBuilder {
    let named = servers.iter().enumerate();
    let builder = named.fold(Router::builder(), |all, (index, it)| {
        all.node(name(index), it.url())
    });
    let builder = builder
        .on_data_loss(setting)
        .ttl(max_ttl)
        .on_progress(|_| ());
    builder.configure(|config| config.router.max_ttl = max_ttl)
}

async fn try_lock(router: &Router, key: &str) -> Result<Guard, Error> {
    router.acquire(key).wait(Duration::ZERO).await
}

async fn hold_keys(router: &Router) -> Vec<Guard> {
    let mut held = Vec::new();
    for number in 0..HELD_KEYS {
        held.push(router.acquire(format!("held/{number}")).await.unwrap());
    }
    held
}

async fn count_overlaps(held: &[Guard], other: &Router) -> usize {
    let mut overlaps = 0;
    for guard in held {
        let second = try_lock(other, &guard.key().to_string()).await;
        overlaps += usize::from(second.is_ok() && guard.loss().is_none());
    }
    overlaps
}

/// One router holds keys during `event`. From then on another asks for those and for a free key.
async fn run(event: Event, setting: OnDataLoss, max_ttl: Duration) -> Outcome {
    let mut server = RedisServer::start_with(&VOLATILE);
    let mut began = Instant::now();
    let init = if event == Event::NewServer {
        Init::Wait
    } else {
        Init::Now
    };
    let connect = || builder(&[&server], setting, max_ttl).init(init).connect();
    let (first, second) = tokio::try_join!(connect(), connect()).unwrap();
    let epoch = second.view().id().epoch;
    redis::cmd("SAVE").exec(&mut server.client()).unwrap();
    let held = hold_keys(&first).await;
    let mut pressure = None;
    match event {
        Event::NewServer | Event::SpareMemory => {}
        Event::RestartWithSnapshot => server.restart(),
        Event::Flush => server.flush(),
        Event::FirstEviction => evict_all(&mut server.client()),
        Event::ContinuousEviction => pressure = Some(MemoryPressure::start(&server)),
    }
    if event != Event::NewServer {
        began = Instant::now();
    }
    let limit = began
        + max_ttl * 3 / 2
        + if pressure.is_some() {
            ms(500)
        } else {
            TEST_TIMEOUT
        };
    let mut overlaps = 0;
    let first_lock = loop {
        overlaps = overlaps.max(count_overlaps(&held, &second).await);
        match try_lock(&second, KEY).await {
            Ok(_) => break Ok(began.elapsed()),
            Err(error) if Instant::now() >= limit => break Err(format!("{error:#}")),
            Err(_) => tokio::time::sleep(ms(20)).await,
        }
    };
    Outcome {
        first_lock,
        overlaps: overlaps.max(count_overlaps(&held, &second).await),
        epochs_used: second.view().id().epoch - epoch,
    }
}

async fn run_all(setting: OnDataLoss, max_ttl: Duration) -> Vec<(Event, Outcome)> {
    let runs = EVENTS.map(|event| (event, tokio::spawn(run(event, setting, max_ttl))));
    let mut outcomes = Vec::new();
    for (event, run) in runs {
        outcomes.push((event, run.await.unwrap()));
    }
    outcomes
}

fn assert_exclusive(outcomes: &[(Event, Outcome)]) {
    for (event, outcome) in outcomes {
        assert_eq!(outcome.overlaps, 0, "{event:?}");
        let is_continuous = *event == Event::ContinuousEviction;
        assert_eq!(
            outcome.first_lock.is_err(),
            is_continuous,
            "{event:?}: {outcome:?}"
        );
        if let Err(error) = &outcome.first_lock {
            assert!(
                error.contains("keeps evicting") && error.contains("on_data_loss"),
                "{error}"
            );
            assert_eq!(outcome.epochs_used, 0);
        }
    }
}

/// The overlaps are also the control of [`assert_exclusive`]: these events do lose locks.
fn assert_available(outcomes: &[(Event, Outcome)]) {
    for (event, outcome) in outcomes {
        let took = outcome.first_lock.clone().unwrap();
        assert!(took < LONG_TTL / 2, "{event:?}: {outcome:?}");
        let is_loss = !matches!(event, Event::NewServer | Event::SpareMemory);
        assert_eq!(outcome.overlaps > 0, is_loss, "{event:?}");
        let needs_epochs = matches!(event, Event::RestartWithSnapshot | Event::Flush);
        assert_eq!(outcome.epochs_used > 0, needs_epochs, "{event:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_no_event_gives_two_holders() {
    assert_exclusive(&run_all(OnDataLoss::Wait, ms(2_000)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_continues_waits_for_no_event() {
    assert_available(&run_all(OnDataLoss::Continue, LONG_TTL).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a minute: prints the table of docs/evidence"]
async fn the_events_at_the_default_times() {
    let by_default = run_all(OnDataLoss::Wait, LONG_TTL).await;
    let mut continuing = Vec::new();
    for event in EVENTS {
        continuing.push((event, run(event, OnDataLoss::Continue, LONG_TTL).await));
    }
    for ((event, waits), (_, continues)) in by_default.iter().zip(&continuing) {
        println!("{event:?}\n  wait: {waits:.2?}\n  continue: {continues:.2?}");
    }
    assert_exclusive(&by_default);
    assert_available(&continuing);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_try_after_a_flush_succeeds_with_a_higher_fence() {
    let server = RedisServer::start();
    let url = format!("{}?on_data_loss=continue", server.admin_url());
    let router = Router::connect(&url).await.unwrap();
    let mut fence = try_lock(&router, KEY).await.unwrap().fence();
    for _ in 0..5 {
        server.flush();
        let next = try_lock(&router, KEY).await.unwrap().fence();
        assert!(std::mem::replace(&mut fence, next) < next);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connect_ends_with_the_choices_while_the_server_keeps_evicting() {
    let server = RedisServer::start_with(&VOLATILE);
    let pressure = MemoryPressure::start(&server);
    let connect = |setting| builder(&[&server], setting, ms(1_000)).connect();
    let error = format!("{:#}", connect(OnDataLoss::Wait).await.unwrap_err());
    assert!(
        error.contains("keeps evicting") && error.contains("noeviction"),
        "{error}"
    );
    drop(pressure);
    let router = connect(OnDataLoss::Wait).await.unwrap();
    drop(try_lock(&router, KEY).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn evictions_count_in_a_cluster_that_waits_whatever_the_router_has_chosen() {
    let server = RedisServer::start_with(&VOLATILE);
    let connect = |setting, init| builder(&[&server], setting, LONG_TTL).init(init).connect();
    let first = connect(OnDataLoss::Wait, Init::Now).await.unwrap();
    let second = connect(OnDataLoss::Continue, Init::Never).await.unwrap();
    let held = hold_keys(&first).await;
    evict_all(&mut server.client());
    assert_eq!(count_overlaps(&held, &second).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_would_continue_gets_the_error_of_a_cluster_that_waits() {
    let server = RedisServer::start_with(&VOLATILE);
    let connect = |setting| {
        builder(&[&server], setting, LONG_TTL)
            .init(Init::Now)
            .connect()
    };
    drop(connect(OnDataLoss::Wait).await.unwrap());
    let _pressure = MemoryPressure::start(&server);
    let error = connect(OnDataLoss::Continue).await.unwrap_err();
    assert!(
        format!("{error:#}").contains("in an empty database"),
        "{error:#}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_refuses_a_cluster_that_continues_until_a_plan_changes_it() {
    let mut server = RedisServer::start();
    let with = |server: &RedisServer, setting| builder(&[server], setting, ms(500)).connect();
    let is_refused = |error: Error| error.to_string().contains("on_data_loss");
    drop(with(&server, OnDataLoss::Continue).await.unwrap());
    assert!(is_refused(
        with(&server, OnDataLoss::Wait).await.unwrap_err()
    ));
    redis::cmd("SAVE").exec(&mut server.client()).unwrap();

    let operator = with(&server, OnDataLoss::Continue)
        .await
        .unwrap()
        .rebalancer();
    let change = async |setting| {
        let plan = operator.plan([Change::OnDataLoss(setting)]).await.unwrap();
        operator.apply(&plan, |_| ()).await.unwrap();
    };
    change(OnDataLoss::Wait).await;
    let router = with(&server, OnDataLoss::Wait).await.unwrap();
    assert!(!router.view().document().contains("continue!"));
    change(OnDataLoss::Continue).await;
    assert!(
        is_refused(router.acquire(KEY).await.unwrap_err()),
        "a running router"
    );

    // The snapshot may be older than a change to waiting, so the stricter setting applies.
    drop((operator, router));
    server.restart();
    let began = Instant::now();
    let restarted = with(&server, OnDataLoss::Wait).await.unwrap();
    assert_eq!(restarted.view().on_data_loss(), OnDataLoss::Wait);
    assert!(began.elapsed() >= ms(500));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_servers_continues_without_a_wait() {
    let mut servers = [(); 3].map(|()| RedisServer::start());
    let connect = builder(&servers.each_ref(), OnDataLoss::Continue, LONG_TTL).connect();
    let router = connect.await.unwrap();
    let fence = router.acquire(KEY).await.unwrap().fence();
    let view = router.view();
    let owner = view.place(&ringlock::Key::new(KEY).unwrap()).nodes()[0];
    servers[owner.get()].restart();
    let guard = router.acquire(KEY).wait(LONG_TTL / 2).await.unwrap();
    assert!(guard.fence() > fence);
    guard.release().await.unwrap();
    router.shutdown().await;
    // A short job: it connects after the loss, and tries only once.
    for _ in 0..3 {
        servers[owner.get()].flush();
        let connect = builder(&servers.each_ref(), OnDataLoss::Continue, LONG_TTL).connect();
        let job = connect.await.unwrap();
        drop(try_lock(&job, KEY).await.unwrap());
        job.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_can_evict_is_not_sealed() {
    let servers = [(); 3].map(|()| RedisServer::start_with(&VOLATILE));
    let builder = builder(&servers.each_ref(), OnDataLoss::Wait, LONG_TTL);
    let rebalancer = builder
        .init(Init::Now)
        .connect()
        .await
        .unwrap()
        .rebalancer();
    let error = rebalancer.seal([name(0)], |_| ()).await.unwrap_err();
    assert!(format!("{error:#}").contains("can evict"), "{error:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_can_evict_does_not_change_to_waiting() {
    let server = RedisServer::start_with(&VOLATILE);
    let router = builder(&[&server], OnDataLoss::Continue, LONG_TTL).connect();
    let rebalancer = router.await.unwrap().rebalancer();
    let error = rebalancer
        .plan([Change::OnDataLoss(OnDataLoss::Wait)])
        .await
        .unwrap_err();
    assert!(format!("{error:#}").contains("can evict"), "{error:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_can_evict_is_not_forced_to_waiting() {
    let [server, lost] = [(); 2].map(|()| RedisServer::start_with(&VOLATILE));
    let router = builder(&[&server, &lost], OnDataLoss::Continue, LONG_TTL).connect();
    let rebalancer = router.await.unwrap().rebalancer();
    drop(lost);
    let changes = [Change::OnDataLoss(OnDataLoss::Wait)];
    let force = rebalancer.force([name(1)], changes, |_| panic!("the force has begun"));
    let error = force.await.unwrap_err();
    assert!(format!("{error:#}").contains("can evict"), "{error:#}");
}

#[tokio::test]
async fn clusters_with_their_own_namespaces_share_a_database() {
    let (server, mut guards) = (RedisServer::start(), Vec::new());
    for name in ["one", "two"] {
        let builder = Router::builder()
            .node("a", server.admin_url())
            .init(ringlock::Init::Now);
        let router = builder
            .namespace(name)
            .key_prefix(format!("{name}:"))
            .connect()
            .await
            .unwrap();
        guards.push(router.try_acquire("k").await.unwrap());
        let view = redis::Cmd::get(format!("{name}!id")).query::<String>(&mut server.client());
        assert_eq!(view.unwrap(), router.view().id().to_string());
    }
}

#[tokio::test]
async fn a_timeout_before_the_connect_names_its_key() {
    let mut server = RedisServer::start();
    server.kill();
    let router = Router::connect_lazy(server.url()).unwrap();
    let error = router
        .acquire("orders/42")
        .wait(Duration::from_millis(10))
        .await
        .unwrap_err();
    assert!(
        error.to_string().starts_with("orders/42: gave up"),
        "{error}"
    );
}
