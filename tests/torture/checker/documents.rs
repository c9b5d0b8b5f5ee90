//! Checks that a document's writer is exclusive, and that its fence exceeds all earlier ones.

use std::collections::BTreeMap;

use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{Action, Time};

/// How long a holder relied on a lease of a document.
#[derive(Clone, Copy, Debug)]
struct DocumentHold {
    is_reader: bool,
    fence: u64,
    from: Time,
    until: Time,
}

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
    let mut documents: BTreeMap<&str, Vec<DocumentHold>> = BTreeMap::new();
    for record in &timeline.order {
        let Action::HeldDocument {
            document,
            is_reader,
            fence,
            from,
            until,
        } = &record.action
        else {
            continue;
        };
        // Nobody relied on a lease that had expired before its holder woke up.
        if from < until {
            let stay = DocumentHold {
                is_reader: *is_reader,
                fence: *fence,
                from: *from,
                until: *until,
            };
            documents.entry(document).or_default().push(stay);
        }
    }
    let mut readers = 0;
    for (document, stays) in &mut documents {
        stays.sort_by_key(|stay| stay.from);
        for (place, stay) in stays.iter().enumerate() {
            verdicts.examined(Claim::Documents, 1);
            readers += usize::from(stay.is_reader);
            let earlier = &stays[..place];
            if let Some(text) = wrong(earlier, stay).filter(|_| !is_stepped(timeline, stay)) {
                let text = format!("document {document:?}: {text}");
                verdicts.broken(Claim::Documents, stay.from, &[], text);
            }
        }
    }
    verdicts.worst(Claim::Documents, format!("{readers} of them by readers"));
}

/// Returns the violation, if any.
fn wrong(earlier: &[DocumentHold], stay: &DocumentHold) -> Option<String> {
    // Readers do not conflict with each other.
    let mut rivals = earlier
        .iter()
        .filter(|other| !(other.is_reader && stay.is_reader));
    rivals.find_map(|other| {
        if stay.from < other.until {
            return Some(format!("{stay:?} begins during {other:?}"));
        }
        // A writer that downgrades keeps its fence.
        let is_above = other.fence < stay.fence || stay.is_reader && other.fence == stay.fence;
        (!is_above).then(|| format!("{stay:?} has no higher fence than {other:?}"))
    })
}

/// Whether a clock was stepped recently. With one replica, only fence order is then guaranteed.
fn is_stepped(timeline: &Timeline<'_>, stay: &DocumentHold) -> bool {
    timeline.rules.replicas == 1 && timeline.was_stepped(stay.from, |_| true)
}
