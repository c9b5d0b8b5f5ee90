//! Reads the objects of `examples/kubernetes/ringlock.yaml`.

use serde::Deserialize;
use serde_json::Value;

pub(super) struct Manifest {
    pub(super) service: Value,
    pub(super) config_map: Value,
    pub(super) stateful_set: Value,
    pub(super) disruption_budget: Value,
}

impl Manifest {
    pub(super) fn read() -> Self {
        let yaml = include_str!("../../../../examples/kubernetes/ringlock.yaml");
        let objects: Vec<Value> = yaml_serde::Deserializer::from_str(yaml)
            .map(|document| Value::deserialize(document).unwrap())
            .collect();
        let object = |kind: &str| {
            let found = objects.iter().find(|object| object["kind"] == kind);
            found.unwrap_or_else(|| panic!("no {kind}")).clone()
        };
        Self {
            service: object("Service"),
            config_map: object("ConfigMap"),
            stateful_set: object("StatefulSet"),
            disruption_budget: object("PodDisruptionBudget"),
        }
    }

    pub(super) fn pod_spec(&self) -> &Value {
        &self.stateful_set["spec"]["template"]["spec"]
    }

    pub(super) fn container(&self) -> &Value {
        &self.pod_spec()["containers"][0]
    }

    /// Returns a file of the ConfigMap.
    pub(super) fn file(&self, name: &str) -> &str {
        text(&self.config_map["data"][name])
    }

    /// Returns the value of one of the container's environment variables.
    pub(super) fn variable(&self, name: &str) -> &str {
        text(&named(&self.container()["env"], name)["value"])
    }

    /// Returns the path at which the container mounts a volume.
    pub(super) fn mount_path(&self, volume: &str) -> &str {
        text(&named(&self.container()["volumeMounts"], volume)["mountPath"])
    }

    /// Returns the names that Kubernetes gives the pods.
    pub(super) fn pod_names(&self) -> Vec<String> {
        let name = text(&self.stateful_set["metadata"]["name"]);
        let pods = self.stateful_set["spec"]["replicas"].as_u64().unwrap();
        (0..pods).map(|index| format!("{name}-{index}")).collect()
    }

    pub(super) fn port(&self) -> String {
        self.container()["ports"][0]["containerPort"].to_string()
    }

    /// Returns the URL that the headless Service gives a pod's server.
    pub(super) fn url(&self, pod: &str) -> String {
        let service = text(&self.service["metadata"]["name"]);
        let namespace = text(&self.service["metadata"]["namespace"]);
        let port = self.port();
        format!("redis://{pod}.{service}.{namespace}.svc.cluster.local:{port}")
    }
}

/// Returns the item of a list that has this `name`.
#[track_caller]
pub(super) fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    let mut items = list.as_array().expect("a list").iter();
    let found = items.find(|item| item["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {list}"))
}

#[track_caller]
pub(super) fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
