//! The order of each kind of change.

use super::*;

/// Four nodes, of which the first two share a host.
fn cluster() -> Topology {
    let mut topology = Topology::sample(&["a", "b", "c", "d"], 3);
    set_hosts(&mut topology, "1123");
    topology.permits.push(PermitLimit {
        prefix: "api/".into(),
        permits: 5,
    });
    topology
}

fn set_hosts(topology: &mut Topology, hosts: &str) {
    for (node, host) in topology.nodes.iter_mut().zip(hosts.chars()) {
        node.host = Some(host.into());
    }
}

/// Returns all steps of a change of [`cluster`], separated by bars.
fn steps(deployment: &Deployment, change: impl FnOnce(&mut Topology)) -> String {
    let mut to = cluster();
    change(&mut to);
    let order = ChangeOrder::new(&cluster(), &to, deployment);
    let steps = [order.before, vec!["APPLY".into()], order.after, order.last];
    steps.concat().join(" | ")
}

fn replace_d(topology: &mut Topology) {
    let node = &mut topology.nodes[3];
    (node.name, node.address) = ("e".into(), "memory://e".into());
    (node.host, node.anchor) = (None, Some("d".into()));
}

#[test]
fn each_change_has_its_order() {
    let check = |change: fn(&mut Topology), expected: &str| {
        assert_eq!(steps(&Deployment::default(), change), expected);
    };
    check(|to| to.replicas = 1, "[router]: set replicas = 1 | APPLY");
    check(
        |to| {
            to.replicas = 1;
            to.overrides.push(Override {
                prefix: "x/".into(),
                replicas: 3,
            });
        },
        r#"[router]: set replicas = 1 | add [[override]] with prefix = "x/", replicas = 3 | APPLY"#,
    );
    check(
        |to| to.permits[0].permits = 4,
        r#"[[permits]] "api/": set permits = 4 | APPLY"#,
    );
    check(
        |to| to.permits[0].permits = 6,
        r#"APPLY | [[permits]] "api/": set permits = 6"#,
    );
    check(
        |to| to.permits[0].prefix = "b/".into(),
        r#"remove [[permits]] "api/" | APPLY | add [[permits]] with prefix = "b/", permits = 5"#,
    );
    check(
        |to| (to.max_ttl_ms, to.view_lease_ms) = (60_000, 500),
        r#"[router]: set max_ttl = "60s" | APPLY | [router]: set view_lease = "500ms""#,
    );
    check(
        |to| (to.max_ttl_ms, to.view_lease_ms) = (5_000, 20_000),
        r#"[router]: set view_lease = "20s" | [router]: set ttl = "5s" or less | APPLY | [router]: set max_ttl = "5s""#,
    );
    check(
        |to| (to.shared_leases, to.nodes[0].weight) = (true, 2),
        r#"APPLY | [router]: set shared_leases = true | [[node]] "a": set weight = 2"#,
    );
    check(
        |to| to.nodes[0].address = "memory://z".into(),
        r#"APPLY | [[node]] "a": set url = "memory://z" | close the old address of node a, memory://a, unless the new one leads there (as sentinels or a proxy may); first restart any process that was started with the old address after the apply"#,
    );
    check(
        |to| {
            (to.nodes[0].address, to.nodes[1].address) = ("memory://b".into(), "memory://a".into())
        },
        r#"APPLY | [[node]] "a": set url = "memory://b" | [[node]] "b": set url = "memory://a""#,
    );
    check(
        replace_d,
        r#"add [[node]] with name = "e", url = "memory://e" | APPLY | remove [[node]] "d" | [[node]] "e": set anchor = "d" | shut down the server of node d, memory://d, unless it has other data"#,
    );
    check(
        |to| set_hosts(to, "1124"),
        r#"APPLY | [[node]] "d": set host = "4""#,
    );
    check(
        |to| set_hosts(to, "1423"),
        r#"[[node]] "b": set host = "4" | APPLY"#,
    );
    check(
        |to| set_hosts(to, "1223"),
        r#"[[node]] "b": remove host | APPLY | [[node]] "b": set host = "2""#,
    );
}

#[test]
fn another_login_goes_first_and_refusals_pause() {
    let deployment = Deployment {
        refuses_mismatch: true,
        other_logins: vec!["e".into()],
    };
    let expected = [
        r#"[router]: set on_mismatch = "follow""#,
        r#"add [[node]] with name = "e", url = "memory://e", and its credentials"#,
        "APPLY",
        r#"remove [[node]] "d""#,
        r#"[[node]] "e": set anchor = "d""#,
        r#"[router]: set on_mismatch = "refuse""#,
        "shut down the server of node d, memory://d, unless it has other data",
    ];
    assert_eq!(steps(&deployment, replace_d), expected.join(" | "));
    assert_eq!(steps(&deployment, |_| {}), "APPLY");
}
