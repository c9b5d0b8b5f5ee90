//! Configuration files with every setting of a released revision, and plans that its program
//! saved.

use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::{Config, OnDataLoss, Plan};
use serde_json::Value;

use super::recorded;

const REVISIONS: [&str; 5] = ["fe4fda7", "2914f88", "eeff82e2", "4d02b92c", "18e3a719"];

#[tokio::test]
async fn configurations() {
    for revision in REVISIONS {
        let text = recorded(&format!("config-{revision}.toml"));
        let config: Config = text.parse().unwrap_or_else(|error| panic!("{error}"));
        config.check().unwrap();
        assert_eq!(config.router.max_local_handoffs, 8, "{revision}");
        for node in &config.nodes {
            let options = RedisOptions::default().durable(node.durable);
            // It connects later, and has no time for that here.
            RedisNode::new(&node.url, options).unwrap_or_else(|error| panic!("{error}"));
        }
    }
}

/// Reads a recorded plan, and asserts that nothing of it is lost.
fn read_whole(name: &str) -> Plan {
    let text = recorded(&format!("plan-{name}.json"));
    let plan = Plan::from_json(&text).unwrap();
    let json = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    assert_eq!(json(&plan.to_json()), json(&text), "{name}");
    plan
}

#[test]
fn plans() {
    for revision in REVISIONS {
        let read = read_whole(revision);
        assert_eq!((read.from.nodes[0].weight, read.to.nodes[0].weight), (1, 2));
    }
}

#[test]
fn plans_of_formats_2_to_4() {
    assert_eq!(read_whole("0.2.4-permits").to.permits[0].permits, 3);
    let continuing = read_whole("0.2.4-continue").to;
    assert_eq!(continuing.on_data_loss(), OnDataLoss::Continue);
    assert!(read_whole("0.2.2").to.failover());
}
