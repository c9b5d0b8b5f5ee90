//! Random plans: at each step of their order, a process with the file of that step connects.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlock_proto::membership::change_order::{ChangeOrder, Deployment};
use ringlock_proto::membership::shortfall::Shortfall;
use ringlock_proto::membership::topology::{Node, Override, PermitLimit, Topology};

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

fn new_node(name: &str) -> Node {
    Node {
        name: name.into(),
        address: format!("memory://{name}"),
        weight: 1,
        zone: None,
        host: None,
        anchor: None,
    }
}

fn five_nodes() -> Topology {
    let mut topology = Topology::new(NAMES.into_iter().take(5).map(new_node).collect());
    (topology.vnodes, topology.replicas) = (8, 3);
    topology.named("cluster")
}

fn pick<T: Copy>(random: &mut impl RngExt, values: &[T]) -> T {
    values[random.random_range(..values.len())]
}

/// Returns a valid topology that differs from `from` by up to `changes` random changes.
fn changed(random: &mut impl RngExt, from: &Topology, changes: usize) -> Topology {
    let mut valid = from.clone();
    for _ in 0..changes {
        let mut to = valid.clone();
        let node = random.random_range(..to.nodes.len());
        let label = pick(random, &[None, Some("1"), Some("2"), Some("3")]).map(String::from);
        let prefix = pick(random, &["x", "x/", "x/y", "z"]).to_owned();
        let (name, replicas) = (pick(random, &NAMES), pick(random, &[1, 3, 3, 5]));
        let joining = new_node(name);
        let is_set = random.random_bool(0.7);
        match random.random_range(0..16) {
            0 | 1 => to.nodes.push(joining),
            2 => drop(to.nodes.remove(node)),
            3 => {
                let left = std::mem::replace(&mut to.nodes[node], joining);
                to.nodes[node].anchor = Some(left.anchor.unwrap_or(left.name));
            }
            4 => to.nodes[node].weight = pick(random, &[1, 2]),
            5 => to.nodes[node].address += "2",
            6 | 7 => to.nodes[node].zone = label,
            8 | 9 => to.nodes[node].host = label,
            10 => to.replicas = replicas,
            11 => {
                to.overrides.retain(|it| it.prefix != prefix);
                to.overrides
                    .extend(is_set.then_some(Override { prefix, replicas }));
            }
            12 => {
                let permits = random.random_range(1..4);
                to.permits.retain(|it| it.prefix != prefix);
                to.permits
                    .extend(is_set.then_some(PermitLimit { prefix, permits }));
            }
            13 => to.max_ttl_ms = pick(random, &[1_000, 30_000, 60_000]),
            14 => to.view_lease_ms = pick(random, &[500, 10_000, 20_000]),
            _ => to.shared_leases ^= true,
        }
        let to = to.canonical();
        if to.check_new().is_ok() {
            valid = to;
        }
    }
    valid
}

/// Asserts that a process with `file` connects to `served`, and could restart it safely (D12).
fn assert_suits(file: &Topology, served: &Topology, seed: u64) {
    assert_eq!(file.check_new().err(), None, "seed {seed}");
    assert_eq!(Shortfall::between(served, file), None, "seed {seed}");
    assert!(file.max_ttl() >= served.max_ttl(), "seed {seed}");
    assert!(file.view_lease() >= served.view_lease(), "seed {seed}");
    for key in ["w", "x1", "x/1", "x/y1", "z1"] {
        let permits = file.permits_of(key);
        assert!(permits <= served.permits_of(key), "seed {seed}");
    }
}

#[test]
fn the_file_of_each_step_connects() {
    let (mut old_refused, mut both_refused) = (0, 0);
    for seed in 0..1_000 {
        let random = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
        let from = changed(random, &five_nodes(), 25);
        let changes = random.random_range(1..12);
        let to = changed(random, &from, changes);
        let logins = NAMES.into_iter().filter(|_| random.random_bool(0.5));
        let deployment = Deployment {
            other_logins: logins.map(String::from).collect(),
            refuses_mismatch: random.random_bool(0.5),
        };
        let order = ChangeOrder::new(&from, &to, &deployment);
        // A connect compares its file with the topology that a change leads to: `to` during and
        // after the change, and `from` before it and from an abort on.
        let (interim, last) = (&order.interim, &to);
        for (file, served) in [
            (&from, &from),
            (interim, &from),
            (interim, &to),
            (last, &to),
        ] {
            assert_suits(file, served, seed);
        }
        assert!(*interim == from || !order.before.is_empty(), "seed {seed}");
        assert!(*interim == to || !order.after.is_empty(), "seed {seed}");
        if deployment.refuses_mismatch && !from.agrees_with(&to) {
            assert_eq!(order.before[0], "[router]: set on_mismatch = \"follow\"");
        }
        for name in &deployment.other_logins {
            let has_node = |it: &Topology| it.nodes.iter().any(|node| node.name == *name);
            assert!(has_node(interim) || !has_node(&to), "seed {seed}");
        }
        if Shortfall::between(&to, &from).is_some() {
            old_refused += 1;
            both_refused += usize::from(Shortfall::between(&from, &to).is_some());
        }
    }
    assert!(old_refused > 100 && both_refused > 10, "too few hard plans");
}
