//! Name lookups.
//!
//! The system's resolver blocks and cannot be canceled. So each lookup has a detached thread, which
//! no runtime and no exit waits for. All connections of a process to one host share its lookups.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clock;
use crate::proto::time::Instant;
use crate::runtime::fork::PerProcess;

/// How long a lookup may be silent before another one starts beside it.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

/// The most lookups of one host that run at a time.
const MAX_RUNNING: usize = 64;

/// An answer is reused for as long as its lookup took, up to this limit. So a late answer serves the
/// next attempt, while a healthy resolver is asked for every connection (C16).
const MAX_ANSWER_TTL: Duration = Duration::from_secs(5);

static HOSTS: PerProcess<Mutex<HashMap<String, Host>>> = PerProcess::new();

/// Returns the addresses of `name`, without a time limit. Cancel safe.
pub(super) async fn resolve(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    let name = name.to_owned();
    let host = Host::named(&name);
    let mut addresses = host
        .resolve(move || Ok((&*name, 0).to_socket_addrs()?.collect()))
        .await?;
    addresses.iter_mut().for_each(|it| it.set_port(port));
    Ok(addresses)
}

/// The lookups of one name.
#[derive(Clone, Default)]
struct Host(Arc<watch::Sender<Lookups>>);

#[derive(Default)]
struct Lookups {
    running: usize,
    /// The number of the latest lookup. The first has number 1.
    latest: u64,
    /// When another lookup may start. In the past once the latest has ended.
    next_at: Instant,
    answer: Option<Answer>,
    /// The latest lookup that has failed, and its error.
    failure: Option<(u64, io::Error)>,
}

struct Answer {
    lookup: u64,
    addresses: Vec<SocketAddr>,
    expires_at: Instant,
}

impl Host {
    fn named(name: &str) -> Self {
        let (hosts, now) = (HOSTS.get(), clock::now());
        let mut hosts = hosts.lock();
        hosts.retain(|_, Self(it)| Arc::strong_count(it) > 1 || it.borrow().answer(now).is_some());
        hosts.entry(name.into()).or_default().clone()
    }

    async fn resolve(
        &self,
        lookup: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Clone + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let (asked_at, mut changes) = (clock::now(), self.0.subscribe());
        // The first lookup that this call has started or joined. Earlier failures do not count.
        let mut first = u64::MAX;
        loop {
            if let Some(result) = changes.borrow_and_update().result(asked_at, first) {
                return result;
            }
            first = first.min(self.join_or_start(lookup.clone()));
            clock::within(Some(clock::now() + HEDGE_DELAY), changes.changed()).await;
        }
    }

    /// Starts `lookup` unless a recent one is running. Returns the number of the latest lookup.
    fn join_or_start(
        &self,
        lookup: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> u64 {
        let (now, mut number, mut is_due) = (clock::now(), 0, false);
        self.0.send_if_modified(|lookups| {
            is_due = lookups.try_start(now);
            number = lookups.latest;
            false
        });
        if is_due {
            let host = self.clone();
            let finish = move |result| host.0.send_modify(|it| it.finish(number, now, result));
            let (thread, fail) = (
                std::thread::Builder::new().name("ringlock-lookup".into()),
                finish.clone(),
            );
            if let Err(error) = thread.spawn(move || finish(lookup())) {
                fail(Err(error));
            }
        }
        number
    }
}

impl Lookups {
    fn answer(&self, asked_at: Instant) -> Option<&Answer> {
        self.answer.as_ref().filter(|it| asked_at <= it.expires_at)
    }

    fn result(&self, asked_at: Instant, first: u64) -> Option<io::Result<Vec<SocketAddr>>> {
        if let Some(answer) = self.answer(asked_at) {
            return Some(Ok(answer.addresses.clone()));
        }
        let (_, error) = self
            .failure
            .as_ref()
            .filter(|(number, _)| *number >= first)?;
        Some(Err(match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(error.kind(), error.to_string()),
        }))
    }

    fn try_start(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_at && self.running < MAX_RUNNING;
        if is_due {
            self.running += 1;
            self.latest += 1;
            self.next_at = now + HEDGE_DELAY;
        }
        is_due
    }

    fn finish(&mut self, lookup: u64, started_at: Instant, result: io::Result<Vec<SocketAddr>>) {
        self.running -= 1;
        if lookup == self.latest {
            self.next_at = Instant::default();
        }
        let now = clock::now();
        let expires_at = now + now.saturating_since(started_at).min(MAX_ANSWER_TTL);
        match result {
            Ok(addresses) if self.answer.as_ref().is_none_or(|it| it.lookup < lookup) => {
                self.answer = Some(Answer {
                    lookup,
                    addresses,
                    expires_at,
                });
            }
            Err(error) if self.failure.as_ref().is_none_or(|(it, _)| *it < lookup) => {
                self.failure = Some((lookup, error));
            }
            // A later lookup has overtaken this one, whose address may be outdated.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    type Found = io::Result<Vec<SocketAddr>>;

    fn address(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    /// Returns a resolver whose lookups wait until the test answers them.
    fn resolver() -> (
        impl Fn() -> Found + Clone + Send,
        UnboundedReceiver<mpsc::Sender<Found>>,
    ) {
        let (started, lookups) = unbounded_channel();
        let lookup = move || {
            let (answer, answered) = mpsc::channel();
            let _ = started.send(answer);
            answered.recv().map_err(io::Error::other)?
        };
        (lookup, lookups)
    }

    #[tokio::test]
    async fn concurrent_calls_share_one_lookup_and_its_error() {
        let (host, (lookup, mut lookups)) = (Host::default(), resolver());
        let calls = join_all((0..20).map(|_| host.resolve(lookup.clone())));
        let fail = async {
            lookups
                .recv()
                .await
                .unwrap()
                .send(Err(io::Error::from_raw_os_error(24)))
        };
        for result in tokio::join!(calls, fail).0 {
            assert_eq!(result.unwrap_err().raw_os_error(), Some(24));
        }
        assert_eq!(host.resolve(|| Ok(address(1))).await.unwrap(), address(1));
    }

    #[tokio::test]
    async fn a_silent_lookup_is_hedged_and_its_outdated_answer_is_ignored() {
        let (host, (lookup, mut lookups)) = (Host::default(), resolver());
        let (found, first) = tokio::join!(host.resolve(lookup), async {
            let first = lookups.recv().await.unwrap();
            lookups.recv().await.unwrap().send(Ok(address(2))).unwrap();
            first
        });
        assert_eq!(found.unwrap(), address(2));
        let mut changes = host.0.subscribe();
        first.send(Ok(address(1))).unwrap();
        changes.changed().await.unwrap();
        assert_eq!(
            changes.borrow().answer.as_ref().unwrap().addresses,
            address(2)
        );
    }

    #[tokio::test]
    async fn a_late_answer_serves_the_next_attempt_for_a_limited_time() {
        let (host, started_at) = (Host::default(), clock::now() - 4 * MAX_ANSWER_TTL);
        host.0.send_modify(|lookups| {
            assert!(lookups.try_start(started_at));
            lookups.finish(1, started_at, Ok(address(1)));
        });
        let next = host.resolve(|| Ok(address(2))).now_or_never();
        assert_eq!(next.unwrap().unwrap(), address(1));
        assert!(
            host.0
                .borrow()
                .answer(clock::now() + 2 * MAX_ANSWER_TTL)
                .is_none()
        );
    }
}
