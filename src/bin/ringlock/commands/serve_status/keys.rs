//! Renders the page's keys: the sample, and the result of a search.

use maud::{Html, html};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use crate::key_state::KeyState;
use crate::output::printable;
use crate::overview::figures::{age, left};
use crate::overview::{LookedUp, Overview};

/// A key that a visitor has asked for.
pub(super) struct Search {
    pub(super) name: Vec<u8>,
    pub(super) found: LookedUp,
}

pub(super) fn search_result(search: &Search) -> Html {
    let LookedUp { states, problems } = &search.found;
    html! {
        section #found {
            h2 { (printable(&search.name)) }
            @for problem in problems { p.waits { (problem) } }
            @for state in states {
                @if !state.holders.is_empty() { (holders(state)) }
                @else if problems.is_empty() { p { "Nobody holds it." } }
                @for line in state.lines() { p.line { (line) } }
                p.note { "Nodes: " (state.nodes.join(", ")) }
            }
        }
    }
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
        @for problem in &overview.key_problems { p.waits { "Keys could not be read from " (problem) } }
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
                tbody { @for key in &overview.keys {
                    @let waiting = key.state.waiting.len();
                    tr {
                        th scope="row" {
                            a href={ "?key=" (percent_encode(key.key.as_bytes(), NON_ALPHANUMERIC)) } { (key.key) }
                        }
                        td.number.waits[waiting > 0] data-head="waiting" { (waiting) }
                        td.number data-head="held" { (age(key.state.held_ms())) }
                        td data-head="holder" { (key.state.holder_text()) }
                        td.number data-head="changes" { (key.changes) }
                        td data-head="on" { (key.state.nodes.join(", ")) }
                    }
                } }
            }
            p.note { "A sample of the keys, those with waiters first; holder changes within the last 32 polls." }
        } @else if overview.key_problems.is_empty() {
            p { "The sample has no lock. Search for a key to be sure about it." }
        }
    }
}
