//! Random commands, pipelines and transactions leave the same data and give the same replies with
//! a current fence as without one. With a stale fence they change nothing. A batch of them does what they do
//! one by one.

mod batches;

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::aio::{ConnectionLike as AsyncConnectionLike, MultiplexedConnection};
use redis::cluster::ClusterClient;
use redis::{
    Client, Connection, ConnectionLike as _, ErrorKind, ProtocolVersion, RedisError, RedisResult,
    ServerError, ServerErrorKind, Value, cmd, pipe,
};
use ringlock::redis::{Fenced, is_late};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisServer, amount, seed};

use super::generator::{Batch, RESOURCE, SEED, command, readers};
use super::migration::Pair;
use super::{fence, run};

/// The fence that is stored before a case, if any.
const STORED: u64 = 5;

/// Cases for each server and situation.
fn cases() -> usize {
    amount(100, 5_000)
}

/// Runs a batch on an async connection, with a fence if one is given.
async fn send(
    batch: &Batch,
    number: Option<u64>,
    data: &mut impl AsyncConnectionLike,
) -> RedisResult<Value> {
    match (batch, number.map(fence)) {
        (Batch::Command(it), None) => it.query_async(data).await,
        (Batch::Pipeline(it), None) => it.query_async(data).await,
        (Batch::Command(it), Some(own)) => it.fenced(RESOURCE, own).query_async(data).await,
        (Batch::Pipeline(it), Some(own)) => it.fenced(RESOURCE, own).query_async(data).await,
    }
}

enum Data {
    Blocking(Connection),
    Async(MultiplexedConnection),
}

impl Data {
    async fn send(&mut self, batch: &Batch, number: Option<u64>) -> RedisResult<Value> {
        let data = match self {
            Self::Blocking(data) => data,
            Self::Async(data) => return send(batch, number, data).await,
        };
        match (batch, number.map(fence)) {
            (Batch::Command(it), None) => it.query(data),
            (Batch::Pipeline(it), None) => it.query(data),
            (Batch::Command(it), Some(own)) => it.fenced(RESOURCE, own).query(data),
            (Batch::Pipeline(it), Some(own)) => it.fenced(RESOURCE, own).query(data),
        }
    }

    async fn run(&mut self, template: &str) {
        let batch = Batch::Command(command(template, |letter| letter));
        self.send(&batch, None).await.unwrap();
    }
}

/// Returns a reply as text. The wording is left out of the errors that a server raises before it
/// runs a command: it is another one in a script.
fn comparable(reply: &RedisResult<Value>) -> String {
    fn error_text(error: &ServerError) -> String {
        let detail = error.details().unwrap_or_default();
        match error.code() {
            code @ ("NOPERM" | "OOM") => code.into(),
            code if detail.starts_with("unknown ") => code.into(),
            code if detail.starts_with("wrong number") => code.into(),
            code => format!("{code} {detail}"),
        }
    }
    let value_text = |value: &Value| match value {
        Value::ServerError(error) => error_text(error),
        value => format!("{value:?}"),
    };
    match reply {
        Ok(Value::Array(values)) => format!("{:?}", Vec::from_iter(values.iter().map(value_text))),
        Ok(value) => value_text(value),
        Err(error) if is_aborted(error) => "aborted".into(),
        Err(error) => {
            let errors = error.clone().into_server_errors();
            let errors = errors.iter().flat_map(|errors| errors.iter());
            let errors = errors.map(|(index, error)| (index, error_text(error)));
            format!("{:?}: {:?}", error.kind(), Vec::from_iter(errors))
        }
    }
}

fn is_aborted(error: &RedisError) -> bool {
    error.kind() == ErrorKind::Server(ServerErrorKind::ExecAbort)
}

/// The value of each key but the fence key, and whether it expires.
type Dump = BTreeMap<String, String>;

fn dump(admin: &mut Connection) -> Dump {
    let keys: Vec<String> = cmd("KEYS").arg("*").query(admin).unwrap();
    let keys = keys.into_iter().filter(|key| key != "{r}!f");
    let read = |key: String| {
        let mut reads = pipe();
        for reader in readers(&key).chain([cmd("TTL").arg(&key).clone()]) {
            // The key may have been imported. Outside a cluster, this fails.
            reads.cmd("ASKING").ignore().add_command(reader);
        }
        let mut values: Vec<Value> = reads.ignore_errors().query(admin).unwrap();
        let expires = values.pop() != Some(Value::Int(-1));
        values.retain(|value| !matches!(value, Value::ServerError(_)));
        (key, format!("{values:?}, expires: {expires}"))
    };
    keys.map(read).collect()
}

fn reset(admin: &mut Connection, has_fence: bool) {
    let mut commands = pipe();
    commands.cmd("FLUSHALL");
    for template in SEED {
        commands.add_command(command(template, |letter| letter));
    }
    if has_fence {
        commands.set_ex("{r}!f", STORED, 9999);
    }
    commands.exec(admin).unwrap();
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Situation {
    Open,
    /// The user lacks some commands and a key, and may only read or only write two others.
    Restricted,
    Full,
}

/// What is drawn for a case besides its commands.
#[derive(Clone, Copy, Debug)]
struct CaseSetup {
    situation: Situation,
    has_fence: bool,
    has_script: bool,
    /// Whether the caller watches a key, and if so whether another client changes it.
    watch: Option<bool>,
}

#[derive(Debug, PartialEq)]
struct Outcome {
    reply: String,
    data: Dump,
    is_still_watching: bool,
}

/// Runs a batch on the seeded data. Returns also whether it was refused as stale.
async fn outcome(
    (admin, data): (&mut Connection, &mut Data),
    (batch, case_setup): (&Batch, CaseSetup),
    number: Option<u64>,
) -> (Outcome, bool) {
    reset(admin, case_setup.has_fence);
    if !case_setup.has_script {
        run(admin, "SCRIPT FLUSH");
    }
    let touch = |admin: &mut Connection| run(admin, "SET {r}:w 1");
    if let Some(is_changed) = case_setup.watch {
        data.run("WATCH @w").await;
        is_changed.then(|| touch(admin));
    }
    if case_setup.situation == Situation::Full {
        run(admin, "CONFIG SET maxmemory 1");
    }
    let reply = data.send(batch, number).await;
    assert!(
        admin.check_connection(),
        "the server is gone{}",
        batch.describe()
    );
    run(admin, "CONFIG SET maxmemory 0");
    let after = dump(admin);
    touch(admin);
    let probe = Batch::Pipeline(pipe().atomic().ping().clone());
    let outcome = Outcome {
        reply: comparable(&reply),
        data: after,
        is_still_watching: data.send(&probe, None).await.unwrap() == Value::Nil,
    };
    (outcome, reply.is_err_and(|error| is_late(&error)))
}

async fn connections(port: u16, user: &str) -> Vec<Data> {
    let mut connections = Vec::new();
    for protocol in ["resp2", "resp3"] {
        let url = format!("redis://{user}:secret@127.0.0.1:{port}/?protocol={protocol}");
        let client = Client::open(url).unwrap();
        connections.push(Data::Blocking(client.get_connection().unwrap()));
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        let data = client.get_multiplexed_async_connection_with_config(&config);
        connections.push(Data::Async(data.await.unwrap()));
    }
    connections
}

fn add_user(server: &RedisServer, edition: Edition, situation: Situation) {
    server.set_user("app", &["reset", "on", ">secret", "+@all", "&*"]);
    if situation != Situation::Restricted {
        return server.set_user("app", &["~*"]);
    }
    server.set_user(
        "app",
        &[
            "-lpush",
            "-hdel",
            "-zscore",
            "-del",
            "~{r}!f*",
            "~{r}:?:!f*",
        ],
    );
    server.set_user("app", &["~{r}:[slhgxmw]"]);
    match edition {
        Edition::Redis62 => server.set_user("app", &["~{r}:[nz]"]),
        _ => server.set_user("app", &["%R~{r}:n", "%W~{r}:z", "-lmpop", "-xgroup|create"]),
    }
}

async fn compare_on_one_server(edition: Edition) {
    let mut rng = StdRng::seed_from_u64(seed());
    let (server, port) = RedisServer::start_edition_on_tcp(edition, &[]);
    let mut admin = server.client();
    for situation in [Situation::Open, Situation::Restricted, Situation::Full] {
        add_user(&server, edition, situation);
        let mut connections = connections(port, "app").await;
        for case in 0..cases() {
            let batch = Batch::random(&mut rng);
            let case_setup = CaseSetup {
                situation,
                has_fence: rng.random(),
                has_script: rng.random_bool(0.9),
                watch: rng.random_bool(0.3).then(|| rng.random()),
            };
            let data = &mut connections[case % 4];
            let mut outcome = async |case_setup, number| {
                outcome((&mut admin, data), (&batch, case_setup), number).await
            };
            let story = format!("{edition:?}, {case}, {case_setup:?}{}", batch.describe());
            let (mut plain, _) = outcome(case_setup, None).await;
            let (fenced, _) = outcome(case_setup, Some(STORED + rng.random_range(0..2))).await;
            let is_dirty = batch.is_transaction() && case_setup.watch == Some(true);
            if is_dirty && plain.reply == "aborted" && fenced.reply == "nil" {
                // The script finds an invalid command, and a changed key keeps it from running.
                plain.reply = "nil".into();
            }
            assert_eq!(plain, fenced, "{story}");

            if case % 5 == 0 {
                let case_setup = CaseSetup {
                    has_fence: true,
                    watch: None,
                    ..case_setup
                };
                let (stale, is_late) = outcome(case_setup, Some(STORED - 1)).await;
                // A full server may refuse to queue anything.
                let is_full = situation == Situation::Full && stale.reply == "aborted";
                assert!(is_late || is_full, "{story}: {}", stale.reply);
                reset(&mut admin, true);
                assert_eq!(stale.data, dump(&mut admin), "{story}");
            }
        }
    }
    println!("{edition:?}: {} cases on one server", 3 * cases());
}

/// A fenced batch in a migrating slot does what the plain one does in a stable slot, or is refused
/// whole.
async fn compare_in_a_migrating_slot(edition: Edition) {
    let mut rng = StdRng::seed_from_u64(seed());
    let pair = Pair::start(edition);
    let [mut source, mut target] = pair.servers.each_ref().map(RedisServer::client);
    let mut connections = Vec::new();
    for protocol in [ProtocolVersion::RESP2, ProtocolVersion::RESP3] {
        let client = ClusterClient::builder([pair.url()]).use_protocol(protocol);
        let client = client.retries(1).min_retry_wait(0).max_retry_wait(1);
        connections.push(
            client
                .build()
                .unwrap()
                .get_async_connection()
                .await
                .unwrap(),
        );
    }
    let mut refused = 0;
    for case in 0..cases() {
        let (batch, data) = (Batch::random(&mut rng), &mut connections[case % 2]);
        pair.reset_slot(RESOURCE);
        reset(&mut source, true);
        let before = dump(&mut source);
        let mut direct = pair.connect_to_source(case % 2 == 1);
        let plain = comparable(&match &batch {
            Batch::Command(command) => command.query(&mut direct),
            Batch::Pipeline(pipeline) => pipeline.query(&mut direct),
        });
        let plain = (plain, dump(&mut source));

        reset(&mut source, rng.random_bool(0.9));
        // Taken in turn, so that the number of refusals depends little on the seed.
        let share = [0.0, 0.0, 0.3, 1.0][case / 2 % 4];
        pair.begin_migration(RESOURCE, |_| rng.random_bool(share));
        let reply = send(&batch, Some(STORED), data).await;
        let mut after = dump(&mut source);
        after.extend(dump(&mut target));
        let story = format!("{edition:?}, {case}, {share}{}", batch.describe());
        if reply.as_ref().is_err_and(RedisError::is_cluster_error) {
            refused += 1;
            assert_eq!(before, after, "{story}");
        } else {
            assert_eq!(plain, (comparable(&reply), after), "{story}");
        }
    }
    assert!((1..cases() * 3 / 4).contains(&refused), "{refused}");
    println!(
        "{edition:?}: {} cases in a migrating slot, {refused} refused",
        cases()
    );
}

async fn compare(edition: Edition) {
    compare_on_one_server(edition).await;
    compare_in_a_migrating_slot(edition).await;
    batches::compare_on_one_server(edition).await;
    batches::compare_in_a_migrating_slot(edition).await;
}

#[tokio::test]
#[ignore = "needs Redis 6.2: scripts/check.sh"]
async fn on_redis_62() {
    compare(Edition::Redis62).await;
}

#[tokio::test]
async fn on_system() {
    compare(Edition::System).await;
}

#[tokio::test]
#[ignore = "needs Valkey: scripts/check.sh"]
async fn on_valkey() {
    compare(Edition::Valkey).await;
}

#[tokio::test]
#[ignore = "needs Redis 8: scripts/check.sh"]
async fn on_redis_8() {
    compare(Edition::Redis8).await;
}
