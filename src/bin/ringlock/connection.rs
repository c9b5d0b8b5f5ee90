//! Connecting to a cluster, in order to manage it or for one lock.

use std::time::Duration;

use ringlock::{Config, Error, Init, Router};

use crate::cluster::IN_MEMORY;
use crate::output::{Exit, Failure};

/// How long to wait for nodes, at most: an operator needs to learn of an outage
/// within seconds.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);

/// How much longer a connect may need to say which nodes do not answer.
const VERDICT: Duration = Duration::from_secs(2);

/// What to do where no node serves a view. An empty server cannot tell that its cluster has other
/// nodes, so the operator must check that (D12).
pub(crate) const INIT_ADVICE: &str = "if the cluster has other nodes, list them too, because initializing only some creates a second cluster; with all nodes listed, check them with `ringlock doctor` and run `ringlock init`";

/// A router that starts no cluster, follows the view that is served, and
/// reports an outage soon.
pub(crate) async fn connect(mut config: Config) -> Result<Router, Failure> {
    refuse_memory(&config)?;
    let is_forbidden = std::mem::replace(&mut config.router.init, Init::Never) == Init::Never;
    config = config.as_served();
    impatiently(&mut config);
    Router::connect(config).await.map_err(|error| match error {
        // The error would blame a setting that the user has not made.
        Error::Uninitialised { detail } if !is_forbidden && detail.contains("init = \"never\"") => {
            let message = "the cluster is not initialised: no node serves a view";
            Failure::new(Exit::Failed, message).next(INIT_ADVICE)
        }
        Error::Uninitialised { .. } => {
            Failure::new(Exit::Failed, format!("{error:#}")).next(INIT_ADVICE)
        }
        error => error.into(),
    })
}

/// A router for one lock that may be waited for so long. Where the servers lost their data,
/// it starts the cluster again, as the configuration allows.
pub(crate) async fn connect_for(wait: Duration, config: Config) -> Result<Router, Failure> {
    let limit = wait.saturating_add(config.router.connect_timeout + VERDICT);
    match tokio::time::timeout(limit, Router::connect(config)).await {
        Ok(Ok(router)) => Ok(router),
        Ok(Err(error @ Error::Uninitialised { .. })) => {
            Err(Failure::new(Exit::Failed, error.to_string())
                .next(format!("{INIT_ADVICE}; --init does the same here")))
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => {
            let message = "no node serves a view: they wait until all earlier locks have expired";
            Err(Failure::new(Exit::Failed, message)
                .next("run the command again: the time that they have waited counts"))
        }
    }
}

pub(crate) fn impatiently(config: &mut Config) {
    config.router.connect_timeout = config.router.connect_timeout.min(PATIENCE);
}

/// Nodes in memory belong to this process and end with it.
pub(crate) fn refuse_memory(config: &Config) -> Result<(), Failure> {
    let mut nodes = config.nodes.iter();
    if nodes.any(|node| node.url.starts_with("memory://")) {
        return Err(Failure::new(Exit::Failed, IN_MEMORY).next("configure Redis or Valkey nodes"));
    }
    Ok(())
}
