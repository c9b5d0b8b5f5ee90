//! Renders the page's keys: the sample, and the result of a search.

use maud::{Html, html};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::spelling::spell;
use crate::key_state::KeyState;
use crate::overview::figures::{age, left};
use crate::overview::{LookedUp, Overview};

/// A key that a visitor has asked for.
pub(super) struct Search {
    pub(super) name: Vec<u8>,
    pub(super) found: LookedUp,
}

/// Renders a text of the CLI, in which commands are in backticks.
pub(super) fn prose(text: &str) -> Html {
    html! { @for (index, part) in text.split('`').enumerate() {
        @if index % 2 == 1 { code { (part) } } @else { (part) }
    } }
}

pub(super) fn search_result(search: &Search) -> Html {
    let LookedUp { states, problems } = &search.found;
    html! {
        section #found {
            @if states.is_empty() { h2 { (spell(&search.name)) } }
            @for state in states {
                h2 { (spell(state.key.as_bytes())) (kind(state)) }
                @if let Some(text) = state.obstacle_text() { p.bad { "It " (prose(&text)) } }
                @else if state.is_lockable && state.holders.is_empty() { p.well { "Nobody holds it. It is free." } }
                @if !state.holders.is_empty() { (holders(state)) }
                @for line in state.lines() { p.line { (line) } }
                p.note { "Nodes: " (state.nodes.join(", ")) }
            }
            @for problem in problems { p.waits { (prose(problem)) } }
        }
    }
}

fn kind(state: &KeyState) -> Html {
    html! { @if state.permits.is_some() { " " span.note { "semaphore" } } }
}

fn holders(state: &KeyState) -> Html {
    html! {
        table {
            thead { tr { th { "holder" } th.number { "held" } th.number { "left" } th { "on" } } }
            tbody { @for lock in &state.holders {
                tr {
                    th scope="row" { (lock.holder_text()) }
                    td.number data-head="held" { (age(lock.held_ms)) }
                    td.number data-head="left" { (left(lock.remaining_ms)) }
                    td data-head="on" {
                        (lock.on.join(", "))
                        @if lock.is_quorum == Some(false) { " " span.waits { "no quorum" } }
                    }
                }
            } }
        }
    }
}

pub(super) fn sample(overview: &Overview) -> Html {
    html! {
        h2 { "Keys" }
        @for problem in &overview.key_problems { p.waits { "Keys could not be read from " (prose(problem)) } }
        @if !overview.keys.is_empty() {
            table #keys {
                thead { tr {
                    th { "key" }
                    th.number { "waiting" }
                    th.number { "held" }
                    th { "holder" }
                    th.number { "changes" }
                    th { "on" }
                } }
                tbody { @for key in overview.keys.iter().filter(|it| !it.is_passing) {
                    @let waiting = key.state.waiting.len();
                    tr {
                        th scope="row" {
                            a href={ "?key=" (percent_encode(key.key.as_bytes(), NON_ALPHANUMERIC)) } { (spell(key.key.as_bytes())) }
                            (kind(&key.state))
                        }
                        td.number.waits[waiting > 0] data-head="waiting" {
                            @if waiting == 0 && key.state.queue_error.is_some() { "-" } @else { (waiting) }
                        }
                        td.number data-head="held" { (age(key.state.held_ms())) }
                        td data-head="holder" { (key.state.holder_text()) }
                        td.number data-head="changes" { (key.changes) }
                        td data-head="on" { (key.state.holding_nodes().join(", ")) }
                    }
                } }
            }
            p.note { "A sample of the keys, those with waiters first; holder changes within the last 32 polls." }
        } @else if overview.key_problems.is_empty() {
            p { "The sample has no lock. Search for a key to be sure about it." }
        }
    }
}
