//! Servers that can lose ringlock's state unnoticed: imitations of managed services, and real caches.

mod commands;
mod events;
mod full_cache;
mod refusals;
mod several;

use ringlock::{Error, Router};
use ringlock_test_support::cache::ALL_KEYS;
use ringlock_test_support::service::{Profile, Service};
use ringlock_test_support::{KEY, RedisServer};

/// A real server, behind the imitation of a service or else as a cache.
struct Backend {
    server: RedisServer,
    service: Option<Service>,
    url: String,
}

impl Backend {
    fn start(profile: Option<Profile>) -> Self {
        let Some(profile) = profile else {
            let (server, port) = RedisServer::start_on_tcp(&ALL_KEYS);
            let url = format!("redis://127.0.0.1:{port}?on_data_loss=continue");
            let service = None;
            return Self {
                server,
                service,
                url,
            };
        };
        let (server, _) = RedisServer::start_on_tcp(&[]);
        let service = Service::start(profile, &server);
        let (url, service) = (service.url(), Some(service));
        Self {
            server,
            service,
            url,
        }
    }

    /// Returns the URL without parameters.
    fn plain_url(&self) -> String {
        self.url.split('?').next().unwrap().replace("+cluster", "")
    }

    /// Connects as a program does that uses every kind of lock.
    async fn connect(&self) -> Router {
        let router = Router::connect(&*self.url).await.unwrap();
        prepare(&router).await;
        router
    }

    /// Returns the keys that match `pattern`.
    fn keys(&self, pattern: &str) -> Vec<String> {
        let mut keys = redis::cmd("KEYS");
        keys.arg(pattern).query(&mut self.server.client()).unwrap()
    }

    /// Deletes the keys that match `pattern`, which no client is told.
    fn evict(&self, pattern: &str) {
        for key in self.keys(pattern) {
            redis::cmd("DEL")
                .arg(key)
                .exec(&mut self.server.client())
                .unwrap();
        }
    }

    /// Returns a function that brings back the present data, as the promotion of a stale replica does.
    fn replica(&self) -> impl FnOnce() + use<> {
        let (mut client, mut restore) = (self.server.client(), redis::pipe());
        restore.atomic().cmd("EVAL");
        restore.arg((
            "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('DEL', key) end",
            0,
        ));
        for key in self
            .keys("*![imc]*")
            .into_iter()
            .filter(|it| !it.ends_with("!i"))
        {
            let value: Vec<u8> = redis::cmd("DUMP").arg(&key).query(&mut client).unwrap();
            restore.cmd("RESTORE").arg((key, 0, value));
        }
        move || restore.exec(&mut client).unwrap()
    }
}

async fn prepare(router: &Router) {
    assert_eq!(router.ensure_permits("api/", 2).await.unwrap(), 2);
    router.ensure_shared_leases().await.unwrap();
}

#[track_caller]
fn assert_busy<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(
        result.as_ref().is_err_and(Error::is_contention),
        "{result:?}"
    );
}

/// Takes every kind of lock with `one`, and checks that it excludes `other`.
pub(crate) async fn check_every_kind(one: &Router, other: &Router) {
    let held = one.acquire(KEY).await.unwrap();
    held.extend().await.unwrap();
    assert_busy(other.try_acquire(KEY).await);
    assert!(other.inspect(KEY).await.unwrap().is_some());
    let fence = held.fence();
    let (next, _) = tokio::join!(other.acquire(KEY), held.release());
    let next = next.unwrap();
    assert!(next.fence() > fence);
    let adopted = one.adopt(&next.hand_over().unwrap()).await.unwrap();
    adopted.release().await.unwrap();

    let mut readers = Vec::new();
    for router in [one, other] {
        let reader = router.acquire("doc").shared().await.unwrap();
        reader.extend().await.unwrap();
        readers.push(reader);
    }
    readers.remove(0).release().await.unwrap();
    assert_busy(one.try_acquire("doc").await);
    readers.remove(0).release().await.unwrap();

    let permits = one.permits("api/x").acquire().weight(2).await.unwrap();
    assert_busy(other.permits("api/x").try_acquire().await);
    let waiting = other.permits("api/x").acquire();
    let (next, _) = tokio::join!(waiting, permits.release());
    next.unwrap().release().await.unwrap();

    let set = one.acquire_all(["a", "b"]).await.unwrap();
    assert_busy(other.try_acquire("b").await);
    set.release().await.unwrap();

    let term = one.election("leader").campaign("one").await.unwrap();
    assert_busy(other.try_acquire("leader").await);
    term.resign().await.unwrap();
}
