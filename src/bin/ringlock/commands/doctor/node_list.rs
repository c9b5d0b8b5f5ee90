//! Checks that a process has enough configuration to recreate its cluster safely.
//!
//! An empty server cannot tell that it once belonged to a larger cluster. If all servers in a
//! partial list lose their data, a process that may create a cluster creates a second one on them.
//! That cannot be prevented then, so it is reported while the cluster is healthy.

use ringlock::{Config, Init, RouterConfig};
use ringlock_proto::membership::loss_waits::waits_after_loss;
use ringlock_proto::membership::view::View;

use crate::checklist::Report;

const CHECK: &str = "node list";

/// Checks that the URL list is complete. `given` holds the user's URLs; `config` also has the
/// members discovered through them.
pub(super) fn check(given: &Config, config: &Config, view: &View, report: &mut Report) {
    check_max_ttl(given, view, report);
    // The data loss check reports `init`.
    let mut settings = given.clone();
    settings.router.init = ringlock::Init::default();
    for (detail, remedy) in settings.url_setting_problems(view.target()) {
        report.warn("url settings", None, detail, remedy);
    }
    let (own, served) = (given.router.replicas, view.target().replicas);
    if own > served {
        let detail = format!(
            "replicas is set to {own}, but the cluster has {served}, so a process with these URLs is refused"
        );
        let remedy = format!("set replicas={served}, or apply `ringlock plan replicas {own}`");
        report.fail("url settings", None, detail, remedy);
    }
    // A connect does not warn of this: only a read lock depends on it, and that fails with the remedy.
    if given.router.shared_leases && !view.target().shared_leases {
        let detail = "shared_leases is set to true, but the cluster has them off";
        let remedy = "call Router::ensure_shared_leases, or use `ringlock plan shared-leases on`";
        report.warn("url settings", None, detail, remedy);
    }
    let members = &view.target().nodes;
    let is_given = |name: &str| {
        let mut nodes = config.nodes.iter();
        nodes.any(|node| node.name == name && given.nodes.iter().any(|it| it.url == node.url))
    };
    let missing = members.iter().filter(|member| !is_given(&member.name));
    let missing: Vec<&str> = missing.map(|member| &*member.address).collect();
    let (named, all) = (members.len() - missing.len(), members.len());
    let found = format!("the URLs list {named} of {all} nodes");
    if missing.is_empty() {
        report.ok(CHECK, None, found);
    } else if config.router.init == Init::Never {
        report.ok(CHECK, None, format!("{found}, and init is never"));
    } else {
        let detail = format!(
            "{found}: if those servers lose their data, a process with this list creates a cluster without the others; unless they are a majority, it is refused"
        );
        let remedy = format!(
            "list all nodes (add {}), or set init to never with --no-init or RINGLOCK_INIT=never",
            missing.join(", ")
        );
        report.fail(CHECK, None, detail, remedy);
    }
}

/// Fails a process that has the cluster's key prefix only by adopting it.
pub(super) fn check_key_prefix(config: &Config, view: &View, report: &mut Report) {
    if view.topology().key_prefix().is_none() {
        let detail = "an earlier version has left the view without a key_prefix, so processes can neither adopt nor check it: those with different prefixes do not exclude each other";
        let remedy = "configure the same key_prefix in every process; a process with only URLs uses the default";
        return report.warn("key prefix", None, detail, remedy);
    }
    let own = &config.router.key_prefix;
    let adopted = view.topology().decoded_key_prefix();
    if config.adopts_key_prefix()
        && adopted.is_some_and(|it| it != *own)
        && config.router.init != Init::Never
    {
        let detail = "the cluster's key_prefix is not configured here: if the servers lose their data, this process recreates the cluster with another prefix, and a key can have two holders";
        let remedy = "set key_prefix in the file or URL, or set init to never with --no-init or RINGLOCK_INIT=never";
        report.fail("key prefix", None, detail, remedy);
    }
}

/// Points out a namespace that a process with only URLs cannot know (D19).
pub(super) fn check_namespace(config: &Config, report: &mut Report) {
    let namespace = &config.router.namespace;
    if *namespace != RouterConfig::default().namespace {
        let detail = format!(
            "{namespace:?}: give every process the file; one with only URLs would create a separate cluster on these servers, and a key could have two holders"
        );
        report.ok("namespace", None, detail);
    }
}

fn check_max_ttl(config: &Config, view: &View, report: &mut Report) {
    let (own, served) = (config.router.max_ttl, view.topology().max_ttl());
    if own < served && waits_after_loss(view) && config.router.init != Init::Never {
        let detail = format!(
            "the cluster's max_ttl is {served:?}, but if the servers lose their data, a process with these URLs waits only {own:?}, and a key can have two holders"
        );
        let remedy = "set the cluster's max_ttl in the URL, or set init to never with --no-init or RINGLOCK_INIT=never";
        report.fail("init wait", None, detail, remedy);
    }
}
