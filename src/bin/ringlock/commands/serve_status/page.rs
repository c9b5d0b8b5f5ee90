//! Renders the page. The templates escape all values, because key and holder names come from other
//! clients.

use std::time::{Duration, Instant};

use hyper::body::Bytes;
use maud::{DOCTYPE, Html, html};
use xxhash_rust::xxh3::xxh3_64;

use super::keys::{self, Search, prose};
use super::spelling::spell;
use crate::cluster::State;
use crate::commands::ring::plot::{CENTER, STROKE, color, outlines};
use crate::output::countdown;
use crate::overview::figures::{count, left, milliseconds, percent};
use crate::overview::{Change, Node, Overview};

/// The page and its data at one moment.
pub(super) struct Content {
    overview: Option<Overview>,
    ring: Html,
    /// A ring has thousands of arcs, and changes rarely. `page.js` keeps the one that it has, and sends its id.
    ring_id: String,
    polled_at: Instant,
    every: Duration,
    pub(super) json: Bytes,
}

impl Content {
    pub(super) fn empty(every: Duration) -> Self {
        Self {
            overview: None,
            ring: html! {},
            ring_id: "none".into(),
            polled_at: Instant::now(),
            every,
            json: Bytes::from_static(b"null"),
        }
    }

    pub(super) fn from_overview(overview: Overview, every: Duration) -> Self {
        let ring = ring(&overview);
        Self {
            ring_id: xxh3_64(ring.clone().into_string().as_bytes()).to_string(),
            ring,
            // Serializing these fields cannot fail.
            json: serde_json::to_vec(&overview).unwrap_or_default().into(),
            overview: Some(overview),
            ..Self::empty(every)
        }
    }

    pub(super) fn page(&self, search: Option<&Search>) -> String {
        // A field cannot hold every key, but it can hold its spelling.
        let name = search.map(|it| {
            spell(
                it.found
                    .states
                    .first()
                    .map_or(&it.name, |it| it.key.as_bytes()),
            )
        });
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { "ringlock" }
                    link rel="icon" href="data:,";
                    link rel="stylesheet" href="page.css";
                    script src="page.js" defer {}
                }
                body {
                    p #stale role="alert" {}
                    header {
                        h1 { a href="." { "ringlock" } }
                        form role="search" {
                            input type="search" name="key" value=[name] aria-label="key" placeholder="lock, semaphore or election" autocapitalize="none" spellcheck="false";
                            button { "Look up" }
                        }
                        p #age.note {}
                    }
                    (self.main(search, b""))
                }
            }
        };
        page.into()
    }

    /// Renders the element `main` for a client that has the ring with this id.
    pub(super) fn main(&self, search: Option<&Search>, known_ring: &[u8]) -> Html {
        let title = match &self.overview {
            Some(overview) if overview.is_degraded => format!("⚠ {} – ringlock", overview.summary),
            _ => "ringlock".into(),
        };
        let age = self.polled_at.elapsed().as_millis();
        html! {
            main data-title=(title) data-ring=(self.ring_id) data-age=(age) data-every=(self.every.as_millis()) {
                @if let Some(overview) = &self.overview {
                    (verdict(overview))
                    div { @if let Some(search) = search { (keys::search_result(search)) } }
                    (advice(overview))
                    div { @if let Some(change) = &overview.change { (change_section(change)) } }
                    section.ring {
                        @if known_ring == self.ring_id.as_bytes() && overview.served.is_some() { svg #ring {} } @else { (self.ring) }
                        dl { @for (name, figure) in overview.totals() {
                            div { dt { (name) } dd { (figure) } }
                        } }
                    }
                    section {
                        (nodes_table(overview))
                        p.note { (overview.view_summary()) }
                        p.note { "Share is the node's part of all attempts, and ring share its part of the keys. Awaited counts the keys that routers watch for a release." }
                    }
                    section { (keys::sample(overview)) }
                } @else {
                    p { "querying the servers …" }
                }
            }
        }
    }
}

fn verdict(overview: &Overview) -> Html {
    let class = match (overview.is_blocked, overview.is_degraded) {
        (true, _) => "bad",
        (false, true) => "waits",
        (false, false) => "well",
    };
    html! {
        div #verdict {
            p #summary class=(class) { (prose(&overview.summary)) }
            @if let Some(left) = overview.ready_in_ms {
                p #countdown { "All keys can be locked again in about " (countdown(Duration::from_millis(left))) "." }
            }
        }
    }
}

/// Renders what `status` says below its table.
fn advice(overview: &Overview) -> Html {
    html! {
        div #advice {
            @for warning in &overview.warnings { p.waits { (prose(warning)) } }
            @for line in &overview.advice { p { (prose(line)) } }
        }
    }
}

fn change_section(change: &Change) -> Html {
    html! {
        section.change {
            h2 { "Change since epoch " (change.joint.since) }
            ul { @for line in &change.joint.changes { li { (line) } } }
            p {
                (prose(&change.stage))
                @if change.remaining_ms.is_some() { ", " (left(change.remaining_ms)) " at most" }
            }
            @if let Some(progress) = change.progress {
                progress value=(format!("{progress:.3}")) aria-label="progress of this step" {}
            }
        }
    }
}

/// Renders the ring with each node's arcs in its color, or in gray if the node is not serving.
fn ring(overview: &Overview) -> Html {
    let Some(view) = &overview.served else {
        return html! {};
    };
    let is_out = |name: &str| {
        let mut nodes = overview.nodes.iter();
        nodes.any(|node| node.load.node == name && !node.state.serves())
    };
    let ring = view.ring();
    let out = ring
        .members()
        .iter()
        .filter(|member| is_out(member.name()))
        .count();
    let outlines = ring
        .members()
        .iter()
        .zip(outlines(ring, view.out()))
        .enumerate();
    html! {
        svg #ring viewBox=(format!("0 0 {0} {0}", 2.0 * CENTER)) role="img" aria-label="the ring: the arcs of each node" {
            @for (index, (member, outline)) in outlines {
                path.out[is_out(member.name())] d=(outline) stroke=(color(index)) stroke-width=(STROKE) {
                    title { (member.name()) }
                }
            }
            text x=(CENTER) y=(CENTER) { (ring.len()) " nodes" }
            @if out > 0 {
                text.minor.bad x=(CENTER) y=(CENTER + 40.0) { (out) " not serving" }
            } @else {
                text.minor x=(CENTER) y=(CENTER + 40.0) { (ring.segments()) " points" }
            }
        }
    }
}

fn nodes_table(overview: &Overview) -> Html {
    let swatch = |node: &Node| {
        let view = overview.served.as_ref()?;
        let index = view.index_of(&node.load.node)?.get();
        (index < view.ring().len()).then(|| color(index))
    };
    html! {
        h2 { "Nodes" }
        table {
            thead { tr {
                th { "node" }
                th { "state" }
                th.number { "attempts/s" }
                th.number { "share" }
                th.number { "ring share" }
                th.number { "expiring keys" }
                th.number { "awaited" }
                th.number { "round trip" }
                th.number { "commands/s" }
                th.number { "cpu" }
            } }
            tbody { @for node in &overview.nodes {
                tr.out[!node.state.serves()].down[class(node.state) == "bad"] {
                    th scope="row" title=(node.address) {
                        @if let Some(color) = swatch(node) {
                            svg.swatch viewBox="0 0 1 1" aria-hidden="true" { rect width="1" height="1" fill=(color) {} }
                        }
                        (node.load.node)
                    }
                    td.state { span class=(class(node.state)) { (node.state.as_str()) } }
                    td.number data-head="attempts/s" { (count(node.load.attempts_per_second)) }
                    td.number data-head="share" {
                        @if node.load.is_hot { span.bad { "hot" } " " }
                        (percent(node.load.share))
                    }
                    td.number data-head="ring share" { (percent(node.ring_share)) }
                    td.number data-head="expiring keys" { (count(node.expiring_keys.map(|n| n as f64))) }
                    td.number data-head="awaited" { (count(node.watched_keys.map(|n| n as f64))) }
                    td.number data-head="round trip" { (milliseconds(node.round_trip_ms)) }
                    td.number data-head="commands/s" { (count(node.load.commands_per_second)) }
                    td.number data-head="cpu" { (percent(node.load.cpu)) }
                }
                @if let Some(reason) = &node.reason {
                    tr.reason { td colspan="10" { (prose(reason)) } }
                }
            } }
        }
    }
}

fn class(state: State) -> &'static str {
    match state {
        State::Serving => "well",
        State::Settling | State::Behind | State::Quarantined | State::Sealed | State::Absent => {
            "waits"
        }
        State::Refusing
        | State::Unproven
        | State::Unreachable
        | State::Denied
        | State::Unsuitable
        | State::Foreign => "bad",
        State::Pending | State::Retired => "retired",
    }
}
