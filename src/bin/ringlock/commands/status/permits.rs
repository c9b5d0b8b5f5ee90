//! How many permits of each semaphore are in use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ringlock::Key;
use serde::Serialize;

use crate::cluster::ClusterSnapshot;
use crate::commands::locks::scan_permits;
use crate::key_text::KeyText;

/// The maximum number of permits to count.
const MAX_COUNTED_PERMITS: usize = 100_000;

/// A semaphore with permits in use.
#[derive(Serialize)]
pub(super) struct Semaphore {
    #[serde(flatten)]
    key: KeyText,
    in_use: usize,
    /// The configured number of permits; `null` if none are configured anymore.
    permits: Option<u16>,
    /// Whether more may be in use.
    is_cut_short: bool,
}

/// Counts the permits that are stored on a quorum.
pub(super) async fn in_use(snapshot: &mut ClusterSnapshot<'_>) -> Vec<Semaphore> {
    // One call per server keeps `status` fast on a database of any size.
    let scans = scan_permits(snapshot, b"", MAX_COUNTED_PERMITS, Instant::now()).await;
    let scans: Vec<_> = scans.into_iter().flatten().filter_map(Result::ok).collect();
    let is_cut_short = scans.iter().any(|scan| scan.is_cut);
    let keys: BTreeSet<Key> = scans.into_iter().flat_map(|scan| scan.keys).collect();
    if keys.is_empty() {
        return Vec::new();
    }
    let keys: Vec<Key> = keys.into_iter().collect();
    let found = snapshot.find(&keys).await;
    let mut counts: BTreeMap<&[u8], usize> = BTreeMap::new();
    for held in &found.all {
        let place = snapshot.place(&held.key);
        let is_held = place.is_some_and(|place| {
            let voters = place.voters(|index| held.on.contains(&index));
            place.placement.has_quorum(voters)
        });
        *counts.entry(held.key.route()).or_default() += usize::from(is_held);
    }
    let view = snapshot.view.as_ref();
    let semaphore = |(key, in_use): (&[u8], usize)| {
        let limit = Key::new(key).ok().and_then(|key| view?.permits(&key));
        Semaphore {
            key: KeyText::new(key),
            in_use,
            permits: limit,
            is_cut_short,
        }
    };
    counts.into_iter().map(semaphore).collect()
}

pub(super) fn human(semaphore: &Semaphore) -> String {
    let Semaphore {
        key,
        in_use,
        permits,
        is_cut_short,
    } = semaphore;
    let min = if *is_cut_short { "at least " } else { "" };
    match permits {
        Some(permits) => format!("permits of {key}: {min}{in_use} of {permits} in use"),
        None => format!("permits of {key}: {min}{in_use} in use, and no more are granted"),
    }
}
