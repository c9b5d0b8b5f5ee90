//! Servers that ringlock shares with a cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use redis::{Commands, Connection, InfoDict};

use crate::{RedisServer, ms};

/// The memory limit of such a server, which leaves room for every test.
const LIMIT: &str = "256mb";

/// The arguments of a server that can evict keys with an expiry.
pub const VOLATILE: [&str; 6] = [
    "--save",
    "",
    "--maxmemory",
    LIMIT,
    "--maxmemory-policy",
    "volatile-lru",
];

/// The arguments of a server that can evict any key.
pub const ALL_KEYS: [&str; 4] = ["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru"];

/// Makes the server evict every key with an expiry, and at least one key.
pub fn evict_all(client: &mut Connection) {
    let evicted = |client: &mut Connection| {
        let stats: InfoDict = redis::cmd("INFO").arg("stats").query(client).expect("INFO");
        stats.get::<u64>("evicted_keys")
    };
    let before = evicted(client);
    let () = client.set_ex("cache:page", "x", 600).expect("SET");
    // Pipelined, so that other clients see the low limit only while the eviction runs.
    let mut squeeze = redis::pipe();
    squeeze
        .cmd("CONFIG")
        .arg(&["SET", "maxmemory", "1"])
        .cmd("PING");
    squeeze.cmd("CONFIG").arg(&["SET", "maxmemory", LIMIT]);
    squeeze.exec(client).expect("CONFIG SET");
    assert!(evicted(client) > before, "nothing was evicted");
}

/// Makes a server evict keys continuously until this value is dropped.
#[derive(Debug)]
pub struct MemoryPressure {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl MemoryPressure {
    /// Returns after the first eviction.
    pub fn start(server: &RedisServer) -> Self {
        let (mut client, is_over) = (server.client(), Arc::new(AtomicBool::new(false)));
        evict_all(&mut client);
        let stop = Arc::clone(&is_over);
        let thread = Some(std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                std::thread::sleep(ms(20));
                evict_all(&mut client);
            }
        }));
        Self { is_over, thread }
    }
}

impl Drop for MemoryPressure {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(ended.is_some_and(|it| it.is_ok()) || std::thread::panicking());
    }
}
