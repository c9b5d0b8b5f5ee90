//! A random batch leaves the same data and fence keys, and gives the same results, as its writes do one by one.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redis::cluster::ClusterClient;
use redis::{Connection, RedisError, RedisResult, Value};
use ringlock::redis::{Fenced, FencedBatch, FencedWrite, is_late};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisServer, seed};

use super::super::generator::{Batch, RESOURCE, key};
use super::super::migration::Pair;
use super::super::{fence, run};
use super::{Data, STORED, Situation, add_user, cases, comparable, connections, dump, reset};

/// Each is named after a key of the generator, so that its fence key follows that key's expiry.
const RESOURCES: [char; 5] = ['s', 'n', 'm', 'l', 'h'];

struct Write {
    commands: Batch,
    resource: String,
    number: u64,
}

impl Write {
    fn fenced(&self) -> FencedWrite<'_> {
        match &self.commands {
            Batch::Command(it) => it.fenced(&self.resource, fence(self.number)),
            Batch::Pipeline(it) => it.fenced(&self.resource, fence(self.number)),
        }
    }
}

/// Neighbors often have the same commands, so that the script gets them as one group.
fn random_writes(rng: &mut StdRng) -> Vec<Write> {
    let mut commands = Batch::random(rng);
    let write = |_| {
        if rng.random_bool(0.4) {
            commands = Batch::random(rng);
        }
        Write {
            commands: commands.clone(),
            resource: key(*RESOURCES.choose(rng).unwrap()),
            number: STORED - 1 + rng.random_range(0..3),
        }
    };
    (0..6).map(write).collect()
}

fn batch(writes: &[Write]) -> FencedBatch {
    let mut batch = FencedBatch::new();
    writes
        .iter()
        .for_each(|write| _ = batch.add(write.fenced()));
    batch
}

fn story(writes: &[Write]) -> String {
    let line = |it: &Write| format!("\n{} {}{}", it.resource, it.number, it.commands.describe());
    writes.iter().map(line).collect()
}

/// Seeds the data, and fence keys with and without an expiry.
fn reset_with_fences(admin: &mut Connection) {
    reset(admin, false);
    for (letter, expiry) in [('s', ""), ('n', " EX 9999"), ('l', " EX 9999")] {
        run(admin, &format!("SET {}:!f {STORED}{expiry}", key(letter)));
    }
}

async fn send(data: &mut Data, writes: &[Write]) -> Vec<RedisResult<Value>> {
    match data {
        Data::Blocking(data) => batch(writes).query(data),
        Data::Async(data) => batch(writes).query_async(data).await,
    }
}

async fn send_one_by_one(data: &mut Data, writes: &[Write]) -> Vec<RedisResult<Value>> {
    let mut results = Vec::new();
    for write in writes {
        results.push(match data {
            // A full server may refuse to queue a transaction, and a batch needs no MULTI.
            _ if write.commands.is_transaction() => {
                send(data, std::slice::from_ref(write)).await.remove(0)
            }
            Data::Blocking(data) => write.fenced().query(data),
            Data::Async(data) => write.fenced().query_async(data).await,
        });
    }
    results
}

pub(super) async fn compare_on_one_server(edition: Edition) {
    let mut rng = StdRng::seed_from_u64(seed());
    let (server, port) = RedisServer::start_edition_on_tcp(edition, &[]);
    let (mut admin, mut late) = (server.client(), 0);
    for situation in [Situation::Open, Situation::Restricted, Situation::Full] {
        add_user(&server, edition, situation);
        let mut connections = connections(port, "app").await;
        for case in 0..cases() {
            let (writes, data) = (random_writes(&mut rng), &mut connections[case % 4]);
            let [alone, together] = &mut [None, None];
            for (is_batch, outcome) in [(false, &mut *alone), (true, &mut *together)] {
                reset_with_fences(&mut admin);
                if case % 10 == 0 {
                    run(&mut admin, "SCRIPT FLUSH");
                }
                if situation == Situation::Full {
                    run(&mut admin, "CONFIG SET maxmemory 1");
                }
                let results = if is_batch {
                    send(data, &writes).await
                } else {
                    send_one_by_one(data, &writes).await
                };
                run(&mut admin, "CONFIG SET maxmemory 0");
                late += results
                    .iter()
                    .filter(|it| it.as_ref().is_err_and(is_late))
                    .count();
                *outcome = Some((
                    Vec::from_iter(results.iter().map(comparable)),
                    dump(&mut admin),
                ));
            }
            assert_eq!(
                alone,
                together,
                "{edition:?}, {case}, {situation:?}{}",
                story(&writes)
            );
        }
    }
    assert!(late > cases(), "{late}");
}

/// In a migrating slot, each write is either refused whole, or does what it does in a stable slot.
pub(super) async fn compare_in_a_migrating_slot(edition: Edition) {
    let mut rng = StdRng::seed_from_u64(seed());
    let pair = Pair::start(edition);
    let [mut source, mut target] = pair.servers.each_ref().map(RedisServer::client);
    let client = ClusterClient::builder([pair.url()]).retries(1);
    let client = client.min_retry_wait(0).max_retry_wait(1).build().unwrap();
    let mut data = client.get_async_connection().await.unwrap();
    let mut applied = 0;
    for case in 0..cases() / 2 {
        let writes = random_writes(&mut rng);
        reset_with_fences(&mut source);
        let share = [0.0, 0.3, 1.0][case % 3];
        pair.begin_migration(RESOURCE, |_| rng.random_bool(share));
        let results = batch(&writes).query_async(&mut data).await;
        let mut after = dump(&mut source);
        after.extend(dump(&mut target));

        pair.reset_slot(RESOURCE);
        reset_with_fences(&mut source);
        let story = format!("{edition:?}, {case}, {share}{}", story(&writes));
        let mut direct = Data::Blocking(pair.connect_to_source(false));
        for (write, result) in writes.chunks(1).zip(&results) {
            if !result.as_ref().is_err_and(RedisError::is_cluster_error) {
                let alone = send_one_by_one(&mut direct, write).await.remove(0);
                assert_eq!(comparable(&alone), comparable(result), "{story}");
                applied += 1;
            }
        }
        assert_eq!(dump(&mut source), after, "{story}");
    }
    assert!((1..3 * cases()).contains(&applied), "{applied}");
}
