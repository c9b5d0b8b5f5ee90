//! The recovery decision: whether a process joins its cluster, waits, bootstraps it or refuses
//! (PROTOCOL §7).
//!
//! [`decide`] does no I/O. Where it lacks a fact it returns [`Decision::Ask`], and the caller adds the
//! answer to the [`Survey`] and calls it again. So a healthy connect asks little, and waits for no dead
//! node. Inside this module, `?` passes on such a question, or any other early decision.

mod connecting;
mod force;
mod knowledge;
mod outcome;
mod poll;
mod restart;
mod running;
mod setup;
mod survey;
mod views;

pub use self::force::ForceRequest;
pub use self::knowledge::{Knowledge, Source};
pub use self::outcome::{
    Blocker, Decision, Failure, Group, Query, Refusal, Start, UnsafeSetup, Update,
};
pub use self::poll::{Document, Observation, Poll};
pub use self::setup::check_key_prefix;
pub use self::survey::Survey;

/// The kind of process that decides.
#[derive(Clone, Debug)]
pub enum Caller {
    /// A router that has no view yet.
    Connecting,
    /// A connected router, whose view is [`Knowledge::latest`].
    Running {
        /// Whether half of the members have ever confirmed that view to this router.
        was_confirmed: bool,
        /// Whether its own bootstrap is running, and has already read the stored views.
        is_bootstrapping: bool,
    },
    /// A connected router whose operator abandons nodes.
    Force(Box<ForceRequest>),
}

/// Returns what `caller` must do next.
pub fn decide(survey: &Survey, known: &Knowledge, caller: &Caller) -> Decision {
    let decided = match (caller, &known.latest) {
        (Caller::Connecting, _) | (_, None) => connecting::decide(survey, known),
        (
            &Caller::Running {
                was_confirmed,
                is_bootstrapping,
            },
            Some(view),
        ) => running::decide(survey, known, view, was_confirmed, is_bootstrapping),
        (Caller::Force(request), Some(view)) => force::decide(survey, known, view, request),
    };
    decided.unwrap_or_else(|early| early)
}

/// Returns the final decision for servers whose statuses and documents have all been read, and its survey.
///
/// `configured` are the servers at the configured addresses, and `others` those of members at their
/// addresses in a view. A member without an observation counts as unreachable.
pub fn conclude(
    mut configured: Vec<Observation>,
    others: &[Observation],
    known: &mut Knowledge,
    caller: &Caller,
) -> (Decision, Survey) {
    /// Far more steps than a decision takes. Views that refer to each other could otherwise loop.
    const MAX_STEPS: usize = 100;
    let mut survey = Survey::default();
    for _ in 0..MAX_STEPS {
        match decide(&survey, known, caller) {
            Decision::Ask(Query::Status(group)) => survey.add(
                group,
                Poll::from_complete(group, &configured, others, known.latest.as_deref()).into(),
            ),
            Decision::Ask(Query::Aliases(group)) => survey.set_verified(group, []),
            Decision::Ask(Query::Uptimes) => survey.durable_uptimes = Some(Vec::new()),
            Decision::Learn(update) => {
                for server in &mut configured {
                    if let Some(name) = update.new_name(&server.name) {
                        server.name = name.into();
                    }
                }
                known.learn(&update, &mut survey);
            }
            decision => return (decision, survey),
        }
    }
    (Decision::Wait(Blocker::Changed), survey)
}
