//! Configuration files with every setting of a released revision, and plans that its program
//! saved.

use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::{Config, Plan};
use serde_json::Value;

use super::recorded;

const REVISIONS: [&str; 4] = ["fe4fda7", "2914f88", "eeff82e2", "4d02b92c"];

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

#[test]
fn plans() {
    for revision in REVISIONS {
        let text = recorded(&format!("plan-{revision}.json"));
        let read = Plan::from_json(&text).unwrap();
        assert_eq!((read.from.nodes[0].weight, read.to.nodes[0].weight), (1, 2));
        assert_eq!(
            serde_json::from_str::<Value>(&read.to_json()).unwrap(),
            serde_json::from_str::<Value>(&text).unwrap()
        );
    }
}
