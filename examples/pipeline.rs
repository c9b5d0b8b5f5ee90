//! An event pipeline that adds each event's amount to its device's total, exactly once. Workers
//! share 64 partitions evenly. A device's events arrive in any partition, so a worker locks the free
//! devices of its batch, writes them with one fenced call, and keeps the other events for later.
//!
//! ```sh
//! for port in 7001 7002 7003 7004 7005 7009; do redis-server --port $port --save '' --daemonize yes; done
//! cargo run --example pipeline -- redis://127.0.0.1:7009 produce 1000000
//! cargo run --example pipeline -- redis://127.0.0.1:7009 work examples/ringlock.toml   # in several terminals
//! redis-cli -p 7009 hget state:devices/1 total   # and stop, kill or suspend any worker
//! ```
//!
//! Besides ringlock, your project needs a `ringlock.toml` and
//! `cargo add rand redis tokio --features redis/tokio-comp,tokio/full`.

use std::collections::HashMap;
use std::time::{Duration, UNIX_EPOCH};

use redis::aio::MultiplexedConnection as Data;
use redis::streams::{StreamReadOptions, StreamReadReply};
use redis::{AsyncCommands, Cmd};
use ringlock::redis::{Fenced, FencedBatch, is_late};
use ringlock::{Config, Guard, Router};
use tokio::signal::unix::{SignalKind, signal};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
/// For each stream that a worker reads, its partition's lease and the ID of the last event read.
type Partitions = HashMap<String, (Guard, String)>;
/// For each device, the events that are read but not yet applied, in the order of their streams.
type Pending = HashMap<String, Vec<Event>>;
/// An event's stream, ID and amount.
type Event = (String, String, u128);

const PARTITIONS: usize = 64;
/// How many events a worker reads at a time.
const BATCH: usize = 256;
/// A worker stops reading while this many devices are pending.
const MAX_PENDING: usize = 4096;
/// A worker's share goes to the others after this many seconds without a heartbeat.
const HEARTBEAT_TIMEOUT: u64 = 5;

#[tokio::main]
async fn main() -> Result<()> {
    let [_, url, command, argument] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: pipeline DATA_URL (produce COUNT | work CONFIG_FILE)".into());
    };
    let client = redis::Client::open(url.as_str())?;
    let mut data = client.get_multiplexed_async_connection().await?;
    // A data error ends the process, and the default timeout would turn a pause into one.
    data.set_response_timeout(Duration::from_mins(1));
    match command.as_str() {
        "produce" => produce(&mut data, argument.parse()?).await,
        "work" => work(&Router::connect(Config::load(argument)?).await?, &mut data).await,
        _ => Err("the command is `produce` or `work`".into()),
    }
}

/// Works in batches until SIGTERM. Partitions move only between two batches.
async fn work(router: &Router, data: &mut Data) -> Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    let stop = tokio::spawn(async move { terminated.recv().await });
    let name = format!("{:x}", rand::random::<u64>());
    let (mut partitions, mut pending) = (Partitions::new(), Pending::new());
    while !stop.is_finished() {
        rebalance(router, &mut partitions, share(data, &name).await?).await?;
        if !partitions.is_empty() && pending.len() < MAX_PENDING {
            read(data, &mut partitions, &mut pending).await?;
        }
        if pending.is_empty() || apply(router, data, &mut pending).await? == 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    drop(partitions);
    router.graceful_shutdown(Duration::from_secs(1)).await;
    Ok(data.zrem("workers", name).await?)
}

/// Sends a heartbeat, and returns how many partitions this worker should have.
async fn share(data: &mut Data, name: &str) -> Result<usize> {
    let now = UNIX_EPOCH.elapsed()?.as_secs();
    let mut heartbeat = redis::pipe();
    heartbeat.zrembyscore("workers", 0, now - HEARTBEAT_TIMEOUT);
    heartbeat
        .zadd("workers", name, now)
        .zrange("workers", 0, -1);
    let (_, _, workers): ((), (), Vec<String>) = heartbeat.atomic().query_async(data).await?;
    // The rank spreads the remainder: three workers get 21, 21 and 22.
    let rank = workers.iter().filter(|other| other.as_str() < name).count();
    Ok((PARTITIONS + rank) / workers.len())
}

/// Drops lost and surplus partitions, and takes free ones up to `share`.
async fn rebalance(router: &Router, partitions: &mut Partitions, share: usize) -> Result<()> {
    partitions.retain(|_, (lease, _)| lease.loss().is_none());
    *partitions = partitions.drain().take(share).collect();
    if partitions.len() == share {
        return Ok(());
    }
    let keys = (0..PARTITIONS).map(|number| format!("partitions/{number}"));
    let free = router.try_acquire_some(keys).class("partition");
    let leases = match free.limit(share - partitions.len()).await {
        Err(error) if error.is_transient() => return Ok(()), // all are busy or unavailable
        result => result?,
    };
    for lease in leases {
        println!("took {}", lease.key());
        partitions.insert(format!("events:{}", lease.key()), (lease, "0".into()));
    }
    Ok(())
}

/// Adds the next events of each partition to the pending ones.
async fn read(data: &mut Data, partitions: &mut Partitions, pending: &mut Pending) -> Result<()> {
    let (streams, ids): (Vec<_>, Vec<_>) = partitions.iter().map(|(it, (_, id))| (it, id)).unzip();
    let options = StreamReadOptions::default().count(BATCH / streams.len());
    let reply: StreamReadReply = data.xread_options(&streams, &ids, &options).await?;
    for stream in reply.keys {
        let (_, last_id) = partitions.get_mut(&stream.key).ok_or("unknown stream")?;
        for event in stream.ids {
            let device = event.get("device").ok_or("an event has no device")?;
            let amount = event.get("amount").ok_or("an event has no amount")?;
            last_id.clone_from(&event.id);
            let events = pending.entry(device).or_default();
            events.push((stream.key.clone(), event.id, amount));
        }
    }
    Ok(())
}

/// Applies the events of the free devices, and returns the number of those devices.
async fn apply(router: &Router, data: &mut Data, pending: &mut Pending) -> Result<usize> {
    let leases = match router.try_acquire_some(pending.keys()).await {
        Err(error) if error.is_transient() => return Ok(0),
        result => result?,
    };
    // The reads are fenced too. Otherwise an earlier holder could write between them and our writes.
    let mut reads = FencedBatch::new();
    for lease in &leases {
        let key = format!("state:{}", lease.key());
        reads.add(Cmd::hgetall(&key).fenced(&key, lease));
    }
    let (mut writes, mut devices) = (FencedBatch::new(), Vec::new());
    for (lease, state) in leases.iter().zip(reads.query_async(data).await) {
        if !state.as_ref().is_err_and(is_late) {
            let (key, device) = (format!("state:{}", lease.key()), lease.key().to_string());
            let state = update(state?, &pending[&device])?;
            writes.add(Cmd::hset_multiple(&key, &state).fenced(&key, lease));
            devices.push(device);
        }
    }
    let mut deletions = redis::pipe();
    for (device, written) in devices.iter().zip(writes.exec_async(data).await) {
        if written.as_ref().is_err_and(is_late) {
            println!("rejected a late write of {device}");
            continue;
        }
        written?;
        for (stream, id, _) in pending.remove(device).unwrap_or_default() {
            deletions.xdel(stream, &[id]);
        }
    }
    drop(leases);
    // After a crash at this point, another worker reads the events again, and `update` skips them.
    if !deletions.is_empty() {
        deletions.exec_async(data).await?;
    }
    Ok(devices.len())
}

/// Returns a device's new state: its total, and for each stream the offset of the last event in
/// that total. One write stores both, so an event that is read twice counts once.
fn update(mut state: HashMap<String, u128>, events: &[Event]) -> Result<Vec<(String, u128)>> {
    for (stream, id, amount) in events {
        let (time, sequence) = id.split_once('-').ok_or("malformed ID")?;
        let offset = time.parse::<u128>()? << 64 | sequence.parse::<u128>()?;
        if state.get(stream) < Some(&offset) {
            state.insert(stream.clone(), offset);
            *state.entry("total".into()).or_default() += amount;
        }
    }
    Ok(state.into_iter().collect())
}

/// Appends events to random partitions. The nth of a million devices has a weight of about 1/n (Zipf).
async fn produce(data: &mut Data, count: usize) -> Result<()> {
    for produced in (0..count).step_by(BATCH) {
        let mut events = redis::pipe();
        for _ in produced..count.min(produced + BATCH) {
            let stream = format!("events:partitions/{}", rand::random_range(0..PARTITIONS));
            let device = format!("devices/{}", 1e6_f64.powf(rand::random()) as u32);
            let amount = rand::random_range(1..=1000).to_string();
            events.xadd(stream, "*", &[("device", device), ("amount", amount)]);
        }
        events.exec_async(data).await?;
    }
    Ok(())
}
