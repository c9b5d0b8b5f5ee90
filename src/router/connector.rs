//! Connects a router to its cluster, for a waiting caller or in the background.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::acquire::clean_label;
use crate::clock;
use crate::cluster::background::reconciler;
use crate::cluster::lossy::refuse_lossy;
use crate::cluster::membership::Membership;
use crate::cluster::nodes::ViewNodes;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::startup::config_check;
use crate::cluster::startup::connect::{self, ConnectOptions, Established};
use crate::cluster::startup::readmission::{self, FirstStep};
use crate::config::retain::RetainRules;
use crate::config::{Config, ConfigError};
use crate::error::Error;
use crate::lease::context::LeaseContext;
use crate::lease::leases::{Defaults, Leases};
use crate::proto::lease::Ttl;
use crate::proto::membership::cluster_name::DEFAULT_KEY_PREFIX;
use crate::proto::membership::decision::Knowledge;
use crate::proto::membership::view::View;
use crate::runtime::executor::Executor;
use crate::telemetry::events;

/// The minimum time between the starts of two connects in the background.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The connect of one router.
pub(crate) struct Connector {
    config: Config,
    known: Knowledge,
    options: ConnectOptions,
    registry: Arc<NodeRegistry>,
    /// Weak, so that dropping the router closes its nodes.
    leases: Weak<Leases>,
}

impl Connector {
    /// Creates the state of a router with the `configured` view, and its connector.
    pub(super) fn new(
        config: Config,
        configured: View,
        known: Knowledge,
        options: ConnectOptions,
        registry: NodeRegistry,
        executor: Executor,
    ) -> Result<(Self, Arc<Leases>), Error> {
        let (registry, context) = (Arc::new(registry), Arc::new(LeaseContext::new(&executor)));
        let (scheduler, counters) = (
            Arc::clone(&context.scheduler),
            Arc::clone(&context.counters),
        );
        let membership = Membership::new(
            configured,
            known.clone(),
            Arc::clone(&registry),
            counters,
            move || scheduler.on_view_change(),
        );
        let leases = Leases::start(
            membership,
            context,
            defaults(&config)?,
            &config.router,
            executor,
        );
        let connector = Self {
            config,
            known,
            options,
            registry,
            leases: Arc::downgrade(&leases),
        };
        Ok((connector, leases))
    }

    /// Finds the view that the cluster serves, and lets the router use it. May be repeated after an
    /// error.
    ///
    /// The future is boxed here so that it is compiled once. An `async fn` would be compiled again in
    /// every crate and codegen unit that awaits it, with all of the recovery code.
    #[inline(never)]
    pub(super) fn connect(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.establish())
    }

    async fn establish(&mut self) -> Result<(), Error> {
        let Self {
            config,
            known,
            options,
            registry,
            leases,
        } = self;
        let found = connect::establish(known, options, registry).await?;
        if !known.is_for_force {
            refuse_lossy(
                &registry.members_to_ask(&found.view)?,
                &[found.view.on_data_loss()],
            )?;
        }
        if let Err(error) = check(config, known, &found) {
            // A lazy router tries again, and must not create its own cluster once the servers are empty.
            *known = known.with_view(Some(found.view));
            return Err(error);
        }
        let Established { view, members, .. } = found;
        let handles = registry.members(&view)?;
        let leases = leases.upgrade().ok_or(Error::Closed)?;
        let first_step = match members {
            Some(members) if options.readmits => {
                FirstStep::send(&view, members, registry, &leases.executor).await
            }
            _ => None,
        };
        let nodes = ViewNodes::new(view, handles, Arc::default())
            .with_node_timeout(config.router.node_timeout);
        leases.membership.set_connected(nodes, known.clone());
        reconciler::start(&leases.membership, &leases.executor);
        if let Some(step) = first_step {
            step.follow_up(Arc::clone(&leases.membership), &leases.executor);
        }
        if options.readmits {
            readmission::stay_for_failover(&leases.membership, &leases.executor);
        }
        let in_effect = config.router.clone().key_prefix(registry.key_prefix());
        leases.set_connected(in_effect.reserved_keys());
        // The shutdown of a runtime cannot wait for its own tasks.
        if leases.executor.blockable_runtime().is_some() {
            readmission::finish(&leases.nodes()).await;
        }
        Ok(())
    }

    /// Like [`Self::connect`], in a task on one of ringlock's threads.
    pub(crate) async fn connect_in_task(mut self) -> Result<(), Error> {
        self.options.listener.move_callback_to_helper()?;
        let connected = self.connect().await;
        self.options.listener.callback_finished().await;
        connected
    }

    /// Repeats the connect in a task, until it succeeds or the router is closed.
    pub(crate) fn spawn(mut self) -> Result<(), Error> {
        let leases = self.leases.upgrade().ok_or(Error::Closed)?;
        if leases.executor.blockable_runtime().is_none() {
            self.options.listener.move_callback_to_helper()?;
        }
        let (readiness, context) = (Arc::clone(&leases.readiness), Arc::clone(&leases.context));
        let observer = Arc::clone(&readiness);
        self.options
            .listener
            .set_observer(move |progress| observer.set_progress(progress));
        let work = async move {
            tokio::select! {
                biased;
                () = readiness.closed(&context.lifecycle) => {}
                () = self.retry(|error| readiness.set_obstacle(error)) => {}
            }
        };
        leases.executor.spawn(work);
        Ok(())
    }

    async fn retry(&mut self, on_error: impl Fn(Error)) {
        let mut logged = None;
        loop {
            let started = clock::now();
            let Err(error) = self.connect().await else {
                return;
            };
            let kind = std::mem::discriminant(&error);
            if logged.replace(kind) != Some(kind) {
                events::connect_failed(&error);
            }
            on_error(if is_outage(&error) {
                Error::not_ready(&error)
            } else {
                error
            });
            clock::sleep_until(started + RETRY_INTERVAL).await;
        }
    }

    /// Gives the errors and warnings of a connect, without a bootstrap.
    pub(super) async fn report_differences(mut self) -> Result<(), Error> {
        let may_bootstrap = std::mem::take(&mut self.known.may_bootstrap);
        let found = connect::establish(&mut self.known, &self.options, &self.registry).await?;
        self.known.may_bootstrap = may_bootstrap;
        check(&self.config, &self.known, &found)
    }
}

/// Refuses a configuration that is unsafe in the cluster, and warns about the other differences.
fn check(config: &Config, known: &Knowledge, found: &Established) -> Result<(), Error> {
    let Established {
        view,
        seeds,
        members,
    } = found;
    config_check::check_setup(config, known, view, seeds, members.as_deref())?;
    config_check::report(config, known, view, seeds);
    Ok(())
}

/// Returns true if calls should wait for `error` to pass, as for a failover or for another process
/// to initialize the cluster.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Uninitialised { .. } => true,
        Error::Node(cause) => cause.is_evicting() || error.is_transient(),
        _ => error.is_transient(),
    }
}

fn defaults(config: &Config) -> Result<Defaults, ConfigError> {
    let router = &config.router;
    let mut label = clean_label(&router.label.clone().unwrap_or_else(host_and_pid));
    if label.is_none() && router.key_prefix != DEFAULT_KEY_PREFIX {
        // Under a custom prefix, only the label tells a lock from application data.
        label = clean_label("-");
    }
    Ok(Defaults {
        ttl: Ttl::new(router.ttl, router.max_ttl).map_err(ConfigError::Ttl)?,
        wait: router.wait,
        max_hold: router.max_hold,
        max_local_handoffs: router.max_local_handoffs,
        retain: RetainRules::from_config(config)?,
        label,
    })
}

fn host_and_pid() -> String {
    let host = gethostname::gethostname();
    format!("{}:{}", host.to_string_lossy(), std::process::id())
}
