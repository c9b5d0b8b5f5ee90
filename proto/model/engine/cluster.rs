//! Node names, topologies and views.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use ringlock_proto::lease::Key;
use ringlock_proto::membership::data_loss::OnDataLoss;
use ringlock_proto::membership::identity::stored_view;
use ringlock_proto::membership::numbering::epoch_from_time;
use ringlock_proto::membership::token_clock;
use ringlock_proto::membership::topology::{Node, Topology};
use ringlock_proto::membership::view::{Nonces, View};
use ringlock_proto::node::message::ViewId;
use ringlock_ring::NodeIndex;

use crate::engine::faults;
use crate::engine::scenario::{Aim, Change, Scenario, Source, span};

/// Node names, chosen for their ring positions: in every topology, the first node owns the key and
/// its successors follow in this order.
const NAMES: [&str; 4] = ["a8", "b2", "c2", "d4"];

/// The one key.
pub(crate) fn key() -> Key {
    Key::new("k").unwrap()
}

pub(crate) fn name(home: usize) -> &'static str {
    NAMES[home]
}

/// The node of this name.
pub(crate) fn home_of(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).unwrap()
}

/// The node that is `member` of `view`.
pub(crate) fn home(view: &View, member: NodeIndex) -> usize {
    home_of(&view.member(member).name)
}

/// The index of `home` in `view`, if it is a member.
pub(crate) fn member(view: &View, home: usize) -> Option<NodeIndex> {
    view.index_of(name(home))
}

/// A topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The range of node indexes. The first node owns the key.
    pub(crate) nodes: (usize, usize),
    /// Replicas of the key.
    pub(crate) replicas: usize,
    /// `max_ttl`, in ticks.
    pub(crate) max_ttl: u8,
    /// `view_lease`, in ticks.
    pub(crate) view_lease: u8,
    pub(crate) on_data_loss: OnDataLoss,
}

impl Plan {
    /// The indexes of its nodes.
    pub(crate) fn homes(&self) -> std::ops::Range<usize> {
        self.nodes.0..self.nodes.1
    }

    pub(crate) fn topology(&self) -> Topology {
        let (from, to) = self.nodes;
        let millis = |ticks: u8| span(ticks).as_millis() as u64;
        let nodes = (from..to).map(|home| Node {
            name: name(home).into(),
            address: String::new(),
            weight: 1,
            zone: None,
            host: None,
            anchor: None,
        });
        let mut topology = Topology::new(nodes.collect());
        topology.vnodes = 1;
        topology.replicas = self.replicas;
        topology.max_ttl_ms = millis(self.max_ttl);
        topology.view_lease_ms = millis(self.view_lease);
        topology.with_on_data_loss(self.on_data_loss)
    }

    /// The nodes of both plans, each with its nonce from `nonce`.
    pub(crate) fn nonces(&self, other: &Self, nonce: impl Fn(usize) -> String) -> Nonces {
        let all = self.homes().chain(other.homes());
        all.map(|home| (name(home).into(), nonce(home).into()))
            .collect()
    }
}

/// All views that were ever decided or proposed, by id.
#[derive(Debug, Default)]
pub(crate) struct Library(Mutex<BTreeMap<ViewId, Arc<View>>>);

impl Library {
    /// The view of this document.
    pub(crate) fn read(&self, id: ViewId, document: &str) -> Arc<View> {
        let mut views = self.0.lock();
        let view = views.entry(id);
        Arc::clone(view.or_insert_with(|| Arc::new(View::read(id, document).unwrap())))
    }

    /// The view of a stored document.
    pub(crate) fn stored(&self, document: &str) -> Arc<View> {
        let known = self
            .0
            .lock()
            .values()
            .find(|it| **it.document() == *document)
            .cloned();
        known.unwrap_or_else(|| self.read(stored_view(document).unwrap().id(), document))
    }

    pub(crate) fn store_document(&self, view: &Arc<View>) {
        self.0.lock().insert(view.id(), Arc::clone(view));
    }

    /// The view of this id, which some node serves.
    pub(crate) fn find(&self, id: ViewId) -> Arc<View> {
        Arc::clone(&self.0.lock()[&id])
    }
}

/// The nonce under which nodes are first admitted.
pub(crate) const FIRST_NONCE: &str = "nonce-1";
/// The nonce that quarantine assigns when a cluster is initialized again.
pub(crate) const SECOND_NONCE: &str = "nonce-2";

/// Returns the epoch with this `number`, counted from the start of the token clock. Each has fences of
/// its own, and the time-based epoch reaches it after that many seconds.
pub(crate) fn nth_epoch(number: u32) -> u32 {
    epoch_from_time(token_clock::time_of(token_clock::ORIGIN)) + number
}

/// The views that a scenario defines; all others are decided during the run.
pub(crate) fn given(scenario: &Scenario) -> Vec<Arc<View>> {
    let plan = scenario.plan();
    let nonces = plan.nonces(&plan, |_| FIRST_NONCE.into());
    let topology = match scenario.key_prefix {
        Some(prefix) => plan.topology().with_key_prefix(prefix),
        None => plan.topology(),
    };
    let mut aims = scenario.coordinators.iter().copied().flatten();
    let topology = topology.with_failover(aims.any(|it| matches!(it, Aim::Out(_))));
    let mut views = vec![View::stable(nth_epoch(1), topology, &nonces).unwrap()];
    let cut = |plan: Plan| Plan {
        nodes: (1, plan.nodes.1),
        ..plan
    };
    let second = match scenario.change {
        Change::Never => None,
        Change::Adopt => Some((plan, FIRST_NONCE)),
        Change::Reinitialise { .. } => Some((plan, SECOND_NONCE)),
        Change::Force { .. } => Some((cut(plan), SECOND_NONCE)),
    };
    views.extend(second.map(|(plan, nonce)| {
        let nonces = plan.nonces(&plan, |_| nonce.into());
        View::stable(nth_epoch(2), plan.topology(), &nonces).unwrap()
    }));
    if let Some(next) = &scenario.joint {
        let nonces = plan.nonces(next, |_| FIRST_NONCE.into());
        views.push(
            View::joint(
                nth_epoch(2),
                plan.topology(),
                next.topology(),
                nth_epoch(2),
                &nonces,
            )
            .unwrap(),
        );
    }
    views.into_iter().map(Arc::new).collect()
}

pub(crate) const ONE_NODE: Plan = Plan {
    nodes: (0, 1),
    replicas: 1,
    max_ttl: 1,
    view_lease: 1,
    on_data_loss: OnDataLoss::Wait,
};

pub(crate) const fn nodes(range: Range<usize>) -> Plan {
    Plan {
        nodes: (range.start, range.end),
        ..ONE_NODE
    }
}

const EARLIER_NONCE: &str = "nonce-0";

/// Returns the last view of the cluster that was lost, as `source` knows it.
pub(crate) fn earlier_view(source: Source) -> View {
    let plan = match source {
        Source::EarlierClusterWithoutWait => Plan {
            on_data_loss: OnDataLoss::Continue,
            ..ONE_NODE
        },
        Source::EarlierSameCluster => nodes(0..2),
        _ => ONE_NODE,
    };
    let nonces = plan.nonces(&plan, |_| EARLIER_NONCE.into());
    let topology = plan.topology().named("earlier").with_key_prefix("earlier:");
    View::stable(nth_epoch(40), topology, &nonces).unwrap()
}

/// Returns the view from before the second node was retired.
pub(crate) fn view_of_retired_node() -> View {
    earlier_view_of(Plan {
        nodes: (1, 2),
        ..ONE_NODE
    })
}

pub(crate) fn earlier_view_of(plan: Plan) -> View {
    let nonces = plan.nonces(&plan, |_| faults::RETIRED_NONCE.into());
    View::stable(nth_epoch(1), plan.topology(), &nonces).unwrap()
}
