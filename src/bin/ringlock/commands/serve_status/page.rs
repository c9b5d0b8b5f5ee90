//! Renders the page. The templates escape all values, because key and holder names come from other
//! clients.

use hyper::body::Bytes;
use maud::{DOCTYPE, Markup, html};

use crate::cluster::State;
use crate::commands::ring::plot::{CENTER, STROKE, color, outlines};
use crate::followed_keys::FollowedKey;
use crate::overview::figures::{count, left, milliseconds, percent};
use crate::overview::{Change, Node, Overview};
use crate::table::shortened;

/// The maximum displayed length of a key or holder; a tooltip shows the full text.
const MAX_NAME_WIDTH: usize = 32;

/// The page and its data at one moment.
pub(super) struct Content {
    /// The element `main`.
    main: Markup,
    /// Like `main`, but with an empty ring: a ring has thousands of arcs, and changes rarely.
    /// `page.js` keeps the ring that it has.
    without_ring: Markup,
    ring: Markup,
    pub(super) json: Bytes,
}

impl Default for Content {
    fn default() -> Self {
        let main = html! { main data-title="ringlock" { p { "querying the servers …" } } };
        Self {
            without_ring: main.clone(),
            main,
            ring: html! {},
            json: Bytes::from_static(b"null"),
        }
    }
}

impl Content {
    pub(super) fn from_overview(overview: &Overview) -> Self {
        let ring = ring(overview);
        Self {
            main: main(overview, &ring),
            without_ring: main(overview, &html! { svg #ring {} }),
            ring,
            // Serializing these fields cannot fail.
            json: serde_json::to_vec(overview).unwrap_or_default().into(),
        }
    }

    pub(super) fn page(&self) -> String {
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
                    p.warning role="status" { "Connection lost: showing the last state received." }
                    (self.main)
                }
            }
        };
        page.into()
    }

    /// Encodes the content as a server-sent event, one field per line, for a client that already
    /// has `last`.
    pub(super) fn event(&self, last: Option<&Self>) -> Bytes {
        let has_ring = last.is_some_and(|last| last.ring.0 == self.ring.0);
        let main = if has_ring {
            &self.without_ring
        } else {
            &self.main
        };
        let lines = main.0.lines().map(|line| format!("data: {line}\n"));
        (lines.collect::<String>() + "\n").into()
    }
}

fn main(overview: &Overview, ring: &Markup) -> Markup {
    let (healthy, summary) = (overview.is_healthy(), &overview.summary);
    let title = if healthy {
        "ringlock".into()
    } else {
        format!("⚠ {summary} – ringlock")
    };
    html! {
        main data-title=(title) {
            header {
                h1 { "ringlock" }
                p.well[healthy].bad[!healthy] { (summary) }
            }
            @for warning in &overview.warnings { p.waits { (warning) } }
            @if let Some(change) = &overview.change { (change_section(change)) }
            section.ring {
                (ring)
                dl { @for (name, figure) in overview.totals() {
                    div { dt { (name) } dd { (figure) } }
                } }
            }
            section {
                (nodes_table(overview))
                p.note { (overview.view_summary()) }
            }
            section { (keys_table(overview)) }
        }
    }
}

fn change_section(change: &Change) -> Markup {
    html! {
        section.change {
            h2 { "Change since epoch " (change.joint.since) }
            ul { @for line in &change.joint.changes { li { (line) } } }
            p {
                (change.stage)
                @if change.remaining_ms.is_some() { ", " (left(change.remaining_ms)) " at most" }
            }
            @if let Some(progress) = change.progress {
                progress value=(format!("{progress:.3}")) aria-label="progress of this step" {}
            }
        }
    }
}

/// Renders the ring with each node's arcs in its color, or in gray if the node is not serving.
fn ring(overview: &Overview) -> Markup {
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

fn nodes_table(overview: &Overview) -> Markup {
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
                th.number.minor { "ring share" }
                th.number { "expiring keys" }
                th.number.minor { "awaited" }
                th.number.minor { "round trip" }
                th.number.minor { "commands/s" }
                th.number.minor { "cpu" }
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
                    td.number { (count(node.load.attempts_per_second)) }
                    td.number {
                        @if node.load.is_hot { span.bad { "hot" } " " }
                        (percent(node.load.share))
                    }
                    td.number.minor { (percent(node.ring_share)) }
                    td.number { (count(node.locks.map(|n| n as f64))) }
                    td.number.minor { (count(node.watched_keys.map(|n| n as f64))) }
                    td.number.minor { (milliseconds(node.round_trip_ms)) }
                    td.number.minor { (count(node.load.commands_per_second)) }
                    td.number.minor { (percent(node.load.cpu)) }
                }
                @if let Some(reason) = &node.reason {
                    tr.reason { td colspan="10" { (reason) } }
                }
            } }
        }
    }
}

fn keys_table(overview: &Overview) -> Markup {
    let row = |key: &FollowedKey| {
        html! {
            tr {
                th scope="row" title=(key.key) { (shortened(&key.key.to_string(), MAX_NAME_WIDTH)) }
                td.number { (key.changes) }
                td.number { (left(key.remaining_ms)) }
                td title=(key.holder()) { (shortened(key.holder(), MAX_NAME_WIDTH)) }
                td.minor { (key.nodes.join(", ")) }
            }
        }
    };
    html! {
        h2 { "Keys" }
        @if overview.keys.is_empty() {
            p { "No lock was found." }
        } @else {
            table {
                thead { tr {
                    th { "key" }
                    th.number { "changes" }
                    th.number { "left" }
                    th { "holder" }
                    th.minor { "on" }
                } }
                tbody { @for key in &overview.keys { (row(key)) } }
            }
            p.note { "A sample of the locked keys; holder changes within the last 32 polls." }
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
