//! Nodes that are hash tags of a Redis Cluster, from the first command on.

use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisCluster, RedisServer};

use crate::support::operator::succeed;
use crate::support::servers;
use crate::support::testbed::{Testbed, until};

#[test]
fn a_redis_cluster_becomes_nodes() {
    let mut cluster = RedisCluster::start(Edition::System);
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let seeds = format!("redis+cluster://127.0.0.1:{}", cluster.port(0));
    let propose = ["init", "--cluster", &seeds, "--nodes-per-primary", "2"];
    let proposed = testbed.run(&propose);
    assert_eq!(proposed.code, 0, "{proposed:?}");
    let json = testbed.run(&[&propose[..], &["--json"]].concat()).json();
    let nodes = json["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 6);
    for primary in 0..3 {
        let mut own = cluster.tags(primary);
        let [first, second] = [(); 2].map(|()| own.next().unwrap());
        let host = |tag: &str| {
            let node = nodes.iter().find(|node| node["name"] == tag);
            node.unwrap_or_else(|| panic!("{tag}: {json}"))["host"].clone()
        };
        assert_eq!(host(&first), host(&second));
    }

    // What it prints is a configuration.
    let router = "[router]\nreplicas = 3\nmax_ttl = \"2s\"\nttl = \"2s\"\nview_lease = \"1s\"\n\
                  node_timeout = \"500ms\"\n";
    std::fs::write(testbed.file(), format!("{router}{}", proposed.stdout)).unwrap();
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
    assert_eq!(testbed.run(&["exec", "k", "--", "true"]).code, 0);
    let (_, doctor) = testbed.both(&["doctor"], 0);
    let doctor = doctor.to_string();
    let (text, status) = testbed.both(&["status"], 0);
    assert!(text.contains("serving"), "{text}");
    for tag in nodes.iter().map(|node| node["name"].as_str().unwrap()) {
        let port = cluster.port(cluster.owner(tag).unwrap());
        let server = format!("127.0.0.1:{port}");
        let place = format!("?tag={tag}, at {server}");
        assert!(doctor.contains(&place), "{place}: {doctor}");
        let members = status["nodes"].as_array().unwrap();
        let found = members.iter().find(|node| node["node"] == tag).unwrap();
        assert_eq!(found["place"], server, "{status}");
    }

    one_primary_may_be_lost(&testbed, &cluster, &propose);
    a_new_tag_may_share_a_primary(&testbed, &cluster, &seeds);
    the_next_host_is_that_of_the_slot(&testbed, &cluster);

    // Without hosts, replicas of a key may be on one server.
    assert!(!doctor.contains("on the same server"), "{doctor}");
    let is_no_host = |line: &&str| !line.starts_with("host");
    let text: Vec<&str> = proposed.stdout.lines().filter(is_no_host).collect();
    std::fs::write(testbed.file(), format!("{router}{}", text.join("\n"))).unwrap();
    let doctor = testbed.run(&["doctor"]);
    assert!(
        doctor.stdout.contains("on the same server as node"),
        "{doctor:?}"
    );

    // Each url names the other servers too: the one that was named first may be gone.
    cluster.kill(0);
    let tag = cluster.tags(1).next().unwrap();
    let node = nodes.iter().find(|node| node["name"] == *tag).unwrap();
    let by_one = [
        "exec",
        "--no-init",
        "--nodes",
        node["url"].as_str().unwrap(),
    ];
    let run = testbed.run(&[&by_one[..], &["k", "-w", "20", "--", "true"]].concat());
    assert_eq!(run.code, 0, "{run:?}");
}

/// By default the servers of a Redis Cluster stop all keys when one primary is lost: the proposal
/// and the doctor say so, until the setting that they name is changed.
fn one_primary_may_be_lost(testbed: &Testbed, cluster: &RedisCluster, propose: &[&str]) {
    let setting = "cluster-require-full-coverage";
    let warnings = || {
        let proposed = testbed.run(propose).stderr;
        let doctor = testbed.run(&["doctor"]).stdout;
        [proposed, doctor].map(|text| text.contains(&format!("{setting} is yes")))
    };
    assert_eq!(warnings(), [true; 2]);
    for server in 0..6 {
        let mut change = redis::cmd("CONFIG");
        let change = change.arg("SET").arg(setting).arg("no");
        change.exec(&mut cluster.server(server).client()).unwrap();
    }
    assert_eq!(warnings(), [false; 2]);
}

/// A node is drained, and its slot moves: the printed command brings it back with the host of
/// the nodes that are there.
fn the_next_host_is_that_of_the_slot(testbed: &Testbed, cluster: &RedisCluster) {
    let [node, neighbour] = [0, 1].map(|primary| cluster.tags(primary).next().unwrap());
    let plan = testbed.run(&["plan", "remove", &node]);
    assert!(
        plan.stderr.contains("safe order") && !plan.stderr.contains("shut down"),
        "{plan:?}"
    );
    let drained = testbed.run(&["drain", &node]);
    assert_eq!(drained.code, 0, "{drained:?}");
    for text in [&drained.stdout, &testbed.run(&["status"]).stdout] {
        assert!(text.contains("keep its server running"), "{text}");
    }
    cluster.migrate(&node, 1, || {});
    let (_, next) = drained.stderr.split_once("bring it back: ").unwrap();
    let run = testbed.shell(next.split('`').nth(1).unwrap());
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.stdout.contains("has 3 of 6 nodes"), "{run:?}");
    let plan = std::fs::read_to_string(testbed.folder.path().join("plan.json")).unwrap();
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
    let host = |name: &str| {
        let mut nodes = plan["to"]["nodes"].as_array().unwrap().iter();
        nodes.find(|known| known["name"] == name).unwrap()["host"].clone()
    };
    assert_eq!(host(&node), host(&neighbour));
    assert_eq!(testbed.shell("ringlock apply plan.json").code, 0);
    let (doctor, _) = testbed.both(&["doctor"], 4);
    assert!(doctor.contains("has 3 of 6 nodes"), "{doctor}");
}

/// The other keys on a primary are not the new node's, so a plan does not mention them.
fn a_new_tag_may_share_a_primary(testbed: &Testbed, cluster: &RedisCluster, seeds: &str) {
    let tag = cluster.tags(0).nth(2).unwrap();
    let run = testbed.run(&["plan", "add", &tag, "--url", &format!("{seeds}?tag={tag}")]);
    assert_eq!(run.code, 0, "{run:?}");
    for warning in ["unrelated keys", "warn spread"] {
        assert!(!run.stderr.contains(warning), "{run:?}");
    }
}

/// The certificates and the names of the configuration apply to its proposal too.
#[test]
fn a_proposal_uses_the_configuration() {
    let (server, port, _) = RedisServer::start_in_cluster_mode(Edition::System, &[]);
    let mut client = server.client();
    let run = |client: &mut redis::Connection, line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).exec(client).unwrap();
    };
    run(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
    run(
        &mut client,
        "ACL SETUSER shop on >pw ~{*}shop!* ~{*}ringlock:* +@all",
    );
    until("the slots are served", || {
        redis::cmd("GET").arg("k").exec(&mut client).is_ok()
    });
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let url = format!("redis+cluster://shop:pw@127.0.0.1:{port}");
    for (settings, code) in [("", 3), ("[router]\nnamespace = \"shop\"\n", 0)] {
        std::fs::write(testbed.file(), settings).unwrap();
        let run = testbed.run(&["init", "--cluster", &url]);
        assert_eq!(run.code, code, "{settings}: {run:?}");
    }
    let run = testbed.run(&["init", "--cluster", &url]);
    assert!(run.stderr.contains("append these nodes to"), "{run:?}");
    succeed(
        &testbed,
        &format!(
            "export REDIS_PASSWORD=pw; ringlock init --cluster {url} >> '{}' && ringlock init --now",
            testbed.file().display()
        ),
    );
    succeed(
        &testbed,
        &format!("REDIS_PASSWORD=pw ringlock init --cluster {url} 2>&1 | grep 'a second cluster'"),
    );
}

#[test]
fn a_proposal_needs_a_redis_cluster_url_without_a_tag() {
    let (_server, port) = RedisServer::start_on_tcp(&[]);
    let testbed = Testbed::from_servers(Vec::new(), 1);
    for (url, code, cause) in [
        (format!("redis://127.0.0.1:{port}"), 2, "without a tag"),
        (
            format!("redis+cluster://127.0.0.1:{port}?tag=x"),
            2,
            "without a tag",
        ),
        (
            format!("redis+cluster://127.0.0.1:{port}"),
            3,
            "cluster mode",
        ),
    ] {
        let run = testbed.run(&["init", "--cluster", &url]);
        assert!(run.code == code && run.stderr.contains(cause), "{run:?}");
    }
}

#[test]
fn the_proposal_for_one_primary_lists_its_replica() {
    let start = || {
        RedisServer::start_in_cluster_mode(Edition::System, &["--repl-diskless-sync-delay", "0"])
    };
    let ((primary, port, bus), (replica, replica_port, _)) = (start(), start());
    servers::run(&primary, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    servers::run(
        &replica,
        &[
            "CLUSTER",
            "MEET",
            "127.0.0.1",
            &port.to_string(),
            &bus.to_string(),
        ],
    );
    let mut client = primary.client();
    let id: String = redis::cmd("CLUSTER")
        .arg("MYID")
        .query(&mut client)
        .unwrap();
    until("the replica knows the primary", || {
        redis::cmd("CLUSTER")
            .arg(&["REPLICATE", &id])
            .exec(&mut replica.client())
            .is_ok()
    });
    until("the primary serves, and has its replica", || {
        let info: String = redis::cmd("INFO").query(&mut client).unwrap();
        info.contains("state=online") && redis::cmd("GET").arg("k").exec(&mut client).is_ok()
    });
    let url = format!("redis+cluster://127.0.0.1:{port}");
    let run = Testbed::from_servers(Vec::new(), 1).run(&["init", "--cluster", &url]);
    assert!(
        run.stdout
            .contains(&format!("{url},127.0.0.1:{replica_port}?tag=")),
        "{run:?}"
    );
}
