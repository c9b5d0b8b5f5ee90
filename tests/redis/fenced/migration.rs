//! Fenced writes in a Redis Cluster whose slot migrates, or whose keys cannot be hash tags.

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::cluster_async;
use redis::{Client, Cmd, Connection, ErrorKind, ServerErrorKind, cmd, pipe};
use ringlock::redis::{Fenced, is_late};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, wait_until};

use super::{fence, query, run};

/// A cluster of two primaries. The first one has every slot.
pub(super) struct Pair {
    pub(super) servers: [RedisServer; 2],
    ports: [u16; 2],
    ids: [String; 2],
}

impl Pair {
    pub(super) fn start(edition: Edition) -> Self {
        Self::start_with(edition, &[])
    }

    fn start_with(edition: Edition, arguments: &[&str]) -> Self {
        let [(source, first, _), (target, second, bus)] =
            [(); 2].map(|()| RedisServer::start_in_cluster_mode(edition, arguments));
        let mut slots = cmd("CLUSTER");
        slots.arg("ADDSLOTS").arg(Vec::from_iter(0..16_384));
        slots.exec(&mut source.client()).unwrap();
        run(
            &mut source.client(),
            &format!("CLUSTER MEET 127.0.0.1 {second} {bus}"),
        );
        let servers = [source, target];
        let ask = |server: &RedisServer, line| query::<String>(&mut server.client(), line);
        let ids = servers.each_ref().map(|it| ask(it, "CLUSTER MYID"));
        wait_until(4 * TEST_TIMEOUT, "the cluster is up", || {
            servers.iter().all(|server| {
                let nodes = ask(server, "CLUSTER NODES");
                ask(server, "CLUSTER INFO").contains("cluster_state:ok")
                    && ids.iter().all(|id| nodes.contains(id))
            })
        });
        let ports = [first, second];
        Self {
            servers,
            ports,
            ids,
        }
    }

    pub(super) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.ports[0])
    }

    pub(super) fn connect_to_source(&self, is_resp3: bool) -> Connection {
        let url = format!("{}/?protocol=resp{}", self.url(), 2 + u8::from(is_resp3));
        Client::open(url).unwrap().get_connection().unwrap()
    }

    fn slot(&self, tag: &str) -> u16 {
        query(
            &mut self.servers[0].client(),
            &format!("CLUSTER KEYSLOT {tag}"),
        )
    }

    /// Begins to migrate the tag's slot to the second primary, and moves the chosen keys.
    pub(super) fn begin_migration(&self, tag: &str, mut is_moved: impl FnMut(&str) -> bool) {
        let ([mut source, mut target], slot) = (
            self.servers.each_ref().map(RedisServer::client),
            self.slot(tag),
        );
        let [from, to] = &self.ids;
        run(
            &mut target,
            &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"),
        );
        run(
            &mut source,
            &format!("CLUSTER SETSLOT {slot} MIGRATING {to}"),
        );
        let mut keys: Vec<String> = query(&mut source, "KEYS *");
        keys.sort();
        for key in keys.iter().filter(|key| is_moved(key)) {
            run(
                &mut source,
                &format!("MIGRATE 127.0.0.1 {} {key} 0 5000", self.ports[1]),
            );
        }
    }

    /// Deletes all data, and cancels the migration.
    pub(super) fn reset_slot(&self, tag: &str) {
        let slot = self.slot(tag);
        for server in &self.servers {
            server.flush();
            run(
                &mut server.client(),
                &format!("CLUSTER SETSLOT {slot} STABLE"),
            );
        }
    }
}

/// Returns a cluster with an async and a blocking connection, which retry only once.
async fn connected() -> (Pair, cluster_async::ClusterConnection, ClusterConnection) {
    let pair = Pair::start(Edition::System);
    let client = ClusterClient::builder([pair.url()]).retries(1);
    let client = client.min_retry_wait(0).max_retry_wait(1).build().unwrap();
    let data = client.get_async_connection().await.unwrap();
    (pair, data, client.get_connection().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_takes_any_name_and_honors_watch() {
    let (pair, mut data, mut blocking) = connected().await;
    for name in ["a}b", "}", "", "cart:{}:{42}"] {
        let mut write = pipe();
        write.atomic().incr(name, 1);
        assert_eq!(
            write.fenced(name, fence(5)).query_async(&mut data).await,
            Ok((1,)),
            "{name}"
        );
        assert_eq!(
            write.fenced(name, fence(5)).query(&mut blocking),
            Ok((2,)),
            "{name}"
        );
        let late = write.fenced(name, fence(4)).exec(&mut blocking);
        assert!(is_late(&late.unwrap_err()), "{name}");
    }

    let mut other = pair.servers[0].client();
    run(&mut other, "SET stock 10");
    let mut tries = 0;
    let (stock,): (i64,) = redis::transaction(&mut blocking, &["stock"], |data, pipeline| {
        let stock: i64 = Cmd::get("stock").fenced("stock", fence(5)).query(data)?;
        tries += 1;
        if tries == 1 {
            run(&mut other, "INCRBY stock 100");
        }
        pipeline.set("stock", stock - 1).ignore().get("stock");
        pipeline.fenced("stock", fence(5)).query(data)
    })
    .unwrap();
    assert_eq!((stock, tries), (109, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_migrating_slot_applies_all_or_nothing() {
    let (pair, mut data, mut blocking) = connected().await;
    let mut other = pair.servers[0].client();
    let mut replace = pipe();
    replace.atomic().del("cart").rpush("cart", &["a", "b"]);
    let total = Cmd::set("{cart}:total", 1);
    replace
        .fenced("cart", fence(5))
        .exec(&mut blocking)
        .unwrap();
    total.fenced("cart", fence(5)).exec(&mut blocking).unwrap();
    pair.begin_migration("cart", |_| false);
    let refused = replace.fenced("cart", fence(5)).exec_async(&mut data).await;
    assert_eq!(
        refused.unwrap_err().kind(),
        ErrorKind::Server(ServerErrorKind::TryAgain)
    );
    assert_eq!(query::<u32>(&mut pair.servers[0].client(), "LLEN cart"), 2);
    // This user cannot find out whether the slot migrates.
    pair.servers[0].set_user("app", &["on", ">secret", "+@all", "~cart", "~{cart}!f"]);
    let narrow = Client::open(pair.url().replace("//", "//app:secret@")).unwrap();
    let refused = replace
        .fenced("cart", fence(5))
        .exec(&mut narrow.get_connection().unwrap());
    assert_eq!(
        refused.unwrap_err().kind(),
        ErrorKind::Server(ServerErrorKind::NoPerm)
    );
    assert_eq!(query::<u32>(&mut other, "LLEN cart"), 2);
    let copy = cmd("COPY")
        .arg(&["{cart}:total", "{cart}:total", "DB", "0"])
        .clone();
    let by_field = cmd("SORT_RO").arg(&["cart", "BY", "{cart}*->f"]).clone();
    // A read removes a hash whose fields have expired, and a flush everything.
    for first in [Cmd::hget("cart", "field"), cmd("FLUSHDB"), by_field, copy] {
        let mut write = pipe();
        write.atomic().add_command(first).rpush("cart", "c");
        let refused = write.fenced("cart", fence(5)).exec_async(&mut data).await;
        assert!(refused.unwrap_err().is_cluster_error());
    }
    // The name of the resource need not be a key.
    run(&mut pair.servers[0].client(), "DEL cart");
    total.fenced("cart", fence(5)).exec(&mut blocking).unwrap();
}

/// No single selector covers both keys, so the data key cannot be declared.
#[test]
fn an_undeclared_key_that_has_yet_to_be_imported_is_not_taken_for_absent() {
    let pair = Pair::start(Edition::System);
    let script_rights = "(+eval +evalsha +get +set +ttl +exists ~{account*)";
    for server in &pair.servers {
        let rules = [
            "on",
            ">secret",
            "+@read",
            "+cluster",
            "+@connection",
            "~account",
        ];
        server.set_user("app", &[&rules[..], &[script_rights]].concat());
    }
    run(&mut pair.servers[0].client(), "SET account 1000");
    let client = ClusterClient::builder([pair.url().replace("//", "//app:secret@")]);
    let client = client.retries(3).min_retry_wait(0).max_retry_wait(1);
    let mut data = client.build().unwrap().get_connection().unwrap();
    let read = Cmd::get("account");
    assert_eq!(read.fenced("account", fence(5)).query(&mut data), Ok(1000));
    pair.begin_migration("account", |key| key != "account");
    let refused = read.fenced("account", fence(5)).exec(&mut data);
    assert!(refused.unwrap_err().is_cluster_error());
}

#[test]
#[ignore = "needs Valkey: scripts/check.sh"]
fn a_single_command_across_databases_is_refused_as_without_a_fence() {
    let pair = Pair::start_with(Edition::Valkey, &["--cluster-databases", "2"]);
    let mut data = pair.connect_to_source(false);
    let commands = [
        cmd("COPY").arg(&["cart", "cart", "DB", "1"]).clone(),
        cmd("MOVE").arg(&["cart", "1"]).clone(),
    ];
    for command in commands {
        let write = Cmd::set("cart", 1);
        write.fenced("cart", fence(5)).exec(&mut data).unwrap();
        pair.begin_migration("cart", |_| false);
        let unfenced = command.exec(&mut data).unwrap_err();
        let fenced = command.fenced("cart", fence(5)).exec(&mut data);
        let try_again = ErrorKind::Server(ServerErrorKind::TryAgain);
        assert_eq!(unfenced.kind(), try_again);
        assert_eq!(fenced.unwrap_err().kind(), try_again);
        assert_eq!(query::<u32>(&mut data, "GET cart"), 1);
        pair.reset_slot("cart");
        write.fenced("cart", fence(5)).exec(&mut data).unwrap();
        assert_eq!(command.fenced("cart", fence(5)).query(&mut data), Ok(1));
        pair.reset_slot("cart");
    }
}

/// Under another name, BITOP stands for a newer command whose first argument is no key.
#[test]
fn the_keys_of_an_unknown_command_are_asked_of_the_server() {
    for edition in Edition::configured() {
        let pair = Pair::start_with(edition, &["--rename-command", "BITOP", "COMBINE"]);
        let mut data = pair.connect_to_source(false);
        let mut send = |source: &str| {
            let mut write = pipe();
            write.atomic().incr("{r}count", 1);
            write.cmd("COMBINE").arg(&["NOT", "{r}inverse", source]);
            write.fenced("r", fence(1)).exec(&mut data)
        };
        send("{r}count").unwrap();
        let error = send("elsewhere").unwrap_err();
        assert_eq!(error.code(), Some("CROSSSLOT"), "{edition:?}: {error}");
        pair.begin_migration("r", |key| key == "{r}inverse");
        let error = send("{r}count").unwrap_err();
        assert_eq!(error.code(), Some("TRYAGAIN"), "{edition:?}: {error}");
        assert_eq!(query::<u8>(&mut data, "GET {r}count"), 1, "{edition:?}");
    }
}
