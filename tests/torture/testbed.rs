//! The servers, each behind its proxy and observed continuously, and a separate
//! router.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::{Error, Init, Router};
use ringlock_proto::membership::view::View;

use crate::anchors::Anchors;
use crate::fault_schedule::MIN_READMISSION_DELAY;
use crate::layout::Layout;
use crate::log::Log;
use crate::observer::{self, LastObservation};
use crate::process::{Reported, Role, url};
use crate::sentinel::MonitoredReplica;
use crate::server::Server;
use crate::settings::{SLEWS, Settings};
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::shim::{self, Shim};

/// How long it may take after the last fault until all members serve one view:
/// votes, and a quarantine or two.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// One server and its test fixtures.
pub(crate) struct ServerSite {
    pub(crate) server: Mutex<Server>,
    pub(crate) proxy: Proxy,
    pub(crate) observation: Arc<LastObservation>,
    /// The socket of the node's current server.
    pub(crate) target: Target,
    /// If the node has a Sentinel, clients use it instead of the proxy.
    pub(crate) sentinel: Option<MonitoredReplica>,
}

impl ServerSite {
    /// Returns the URL by which clients reach the node.
    fn url(&self) -> String {
        let sentinel = self.sentinel.as_ref();
        sentinel.map_or_else(|| self.proxy.url(), MonitoredReplica::url)
    }
}

/// All servers.
pub(crate) struct Testbed {
    pub(crate) places: BTreeMap<String, ServerSite>,
    pub(crate) layout: Layout,
    pub(crate) anchors: Anchors,
    /// `None` during an outage without routers.
    router: Mutex<Option<Router>>,
    /// The settings of that router.
    brief: Reported,
    pub(crate) has_shim: bool,
    observer_threads: Mutex<Vec<JoinHandle<()>>>,
    is_over: Arc<AtomicBool>,
}

impl Testbed {
    /// Starts servers, and a cluster of the first of them.
    pub(crate) async fn start(sockets: &Path, settings: &Settings, log: &Arc<Log>) -> Self {
        let layout = settings.layout();
        let library = shim::compile(sockets);
        let is_over = Arc::new(AtomicBool::new(false));
        let (mut places, mut observer_threads) = (BTreeMap::new(), Vec::new());
        for (index, name) in layout.names().into_iter().enumerate() {
            let root = sockets.join(format!("{name}.d"));
            let reported = sockets.join(format!("{name}.shim"));
            let shim = library.clone().map(|library| Shim::new(library, reported));
            if let (true, Some(shim)) = (settings.is_slewed, &shim) {
                shim.correct(SLEWS[index % SLEWS.len()]);
            }
            let target = Target::new(root.clone());
            let mut server = Server::start(root, layout.is_durable(&name), shim, target.clone());
            let sentinel = layout
                .has_sentinel(&name)
                .then(|| MonitoredReplica::start(&mut server));
            let proxy = Proxy::on(url(sockets, &name), target.clone(), Mode::Pass);
            let (log, ended) = (Arc::clone(log), Arc::clone(&is_over));
            let (observation, observer) = observer::start(
                name.clone(),
                layout.key_prefix(),
                target.clone(),
                log,
                ended,
            );
            observer_threads.push(observer);
            let server = Mutex::new(server);
            places.insert(
                name,
                ServerSite {
                    server,
                    proxy,
                    observation,
                    target,
                    sentinel,
                },
            );
        }
        let urls: Vec<_> = places
            .iter()
            .map(|(name, place)| (name.clone(), place.url()))
            .collect();
        let first = brief(
            settings,
            PathBuf::new(),
            sockets.into(),
            &urls[..layout.members],
            &urls,
        );
        let router = first.builder().init(Init::Now).connect().await;
        Self {
            places,
            layout,
            anchors: Anchors::default(),
            router: Mutex::new(Some(router.expect("a new cluster"))),
            brief: first,
            has_shim: library.is_some(),
            observer_threads: Mutex::new(observer_threads),
            is_over,
        }
    }

    /// Returns the testbed's own router.
    pub(crate) fn router(&self) -> Option<Router> {
        self.router.lock().clone()
    }

    /// Drops the router, which ends its background tasks. A shutdown alone does not.
    pub(crate) fn disconnect(&self) {
        *self.router.lock() = None;
    }

    /// Connects a new router, which remembers nothing.
    pub(crate) async fn reconnect(&self) -> Result<(), Error> {
        let router = self.brief.builder().init(Init::Wait).connect().await?;
        *self.router.lock() = Some(router);
        Ok(())
    }

    /// All servers' names and URLs.
    pub(crate) fn urls(&self) -> Vec<(String, String)> {
        let urls = self
            .places
            .iter()
            .map(|(name, place)| (name.clone(), place.url()));
        urls.collect()
    }

    /// Returns the router's view, if the membership can change.
    fn view(&self) -> Option<Arc<View>> {
        let router = self.router().filter(|_| !self.layout.is_deployment)?;
        Some(router.view())
    }

    /// The members' names.
    pub(crate) fn members(&self) -> Vec<String> {
        let Some(view) = self.view() else {
            return self.layout.names();
        };
        view.members().map(|member| member.name.clone()).collect()
    }

    /// Returns the size of the smaller topology. A joint view needs a majority of both, and only an
    /// operator can recover it once a majority of either has lost its data.
    pub(crate) fn fewest_voters(&self) -> usize {
        let Some(view) = self.view() else {
            return self.layout.members;
        };
        let (old, new) = (view.topology(), view.next());
        let new = new.map_or(usize::MAX, |new| new.nodes.len());
        old.nodes.len().min(new)
    }

    /// Members that were not recently seen to serve the newest view, and other
    /// servers that had a fault until recently: a change in progress may make
    /// them members before this router learns of it.
    pub(crate) fn at_risk(&self) -> BTreeSet<String> {
        let impaired = self.impaired();
        let members = self.members();
        let is_disturbed = |(name, place): &(&String, &ServerSite)| {
            !members.contains(name) && place.observation.had_fault(MIN_READMISSION_DELAY)
        };
        let disturbed = self.places.iter().filter(is_disturbed);
        let disturbed = disturbed.map(|(name, _)| name.clone());
        impaired.into_iter().chain(disturbed).collect()
    }

    /// Members that were not recently seen to serve the newest view.
    pub(crate) fn impaired(&self) -> Vec<String> {
        let epoch = |view: &str| view.split(':').next()?.parse::<u32>().ok();
        let serves = |name: &String| epoch(&self.places[name].observation.serves()?);
        let newest = self.places.keys().filter_map(serves).max();
        let mut members = self.members();
        members.retain(|name| newest.is_none() || serves(name) != newest);
        members
    }

    /// Waits until all members are healthy. Returns any that are still unhealthy.
    pub(crate) fn heal(&self) -> Vec<String> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let impaired = self.impaired();
            if impaired.is_empty() || Instant::now() > deadline {
                return impaired;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Stops the observers.
    pub(crate) fn stop_observers(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        for observer in self.observer_threads.lock().drain(..) {
            observer.join().expect("an observer");
        }
    }
}

/// The settings of any process.
pub(crate) fn brief(
    settings: &Settings,
    directory: PathBuf,
    sockets: PathBuf,
    members: &[(String, String)],
    servers: &[(String, String)],
) -> Reported {
    Reported {
        role: Role::Worker,
        number: 0,
        seed: settings.seed,
        layout: settings.layout(),
        directory,
        sockets,
        members: members.to_vec(),
        servers: servers.to_vec(),
    }
}
