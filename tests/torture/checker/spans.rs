//! Spans of time.

use crate::history::Time;

/// Sorted, disjoint time intervals, inclusive at both ends.
#[derive(Clone, Debug, Default)]
pub(super) struct Spans(Vec<(Time, Time)>);

impl FromIterator<(Time, Time)> for Spans {
    fn from_iter<I: IntoIterator<Item = (Time, Time)>>(spans: I) -> Self {
        let mut sorted: Vec<(Time, Time)> = spans.into_iter().collect();
        sorted.sort_unstable();
        let mut merged: Vec<(Time, Time)> = Vec::new();
        for (from, to) in sorted {
            match merged.last_mut() {
                Some(last) if from <= last.1 => last.1 = last.1.max(to),
                _ => merged.push((from, to)),
            }
        }
        Self(merged)
    }
}

impl Spans {
    pub(super) fn iter(&self) -> impl Iterator<Item = (Time, Time)> {
        self.0.iter().copied()
    }

    fn touching(&self, from: Time, to: Time) -> &[(Time, Time)] {
        let first = self.0.partition_point(|span| span.1 < from);
        let rest = &self.0[first..];
        &rest[..rest.partition_point(|span| span.0 <= to)]
    }

    /// Whether any span overlaps the interval from `from` to `to`.
    pub(super) fn touch(&self, from: Time, to: Time) -> bool {
        !self.touching(from, to).is_empty()
    }

    /// Whether the spans cover the whole interval from `from` to `to`.
    pub(super) fn cover(&self, from: Time, to: Time) -> bool {
        let touching = self.touching(from, to);
        touching.iter().any(|span| span.0 <= from && to <= span.1)
    }

    /// Returns how much of the interval from `from` to `to` the spans cover.
    pub(super) fn within(&self, from: Time, to: Time) -> Time {
        let part = |span: &(Time, Time)| span.1.min(to).saturating_sub(span.0.max(from));
        self.touching(from, to).iter().map(part).sum()
    }

    /// Returns the end of the last span that overlaps the interval, or `from` if none does.
    pub(super) fn end(&self, from: Time, to: Time) -> Time {
        let last = self.touching(from, to).last();
        last.map_or(from, |span| span.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_spans_merge() {
        let spans: Spans = [(30, 40), (10, 20), (20, 25), (12, 15)]
            .into_iter()
            .collect();
        assert_eq!(spans.0, [(10, 25), (30, 40)]);
        assert!(spans.touch(25, 29) && !spans.touch(26, 29) && spans.touch(0, 99));
        assert!(spans.cover(10, 25) && spans.cover(12, 24) && !spans.cover(25, 30));
        assert_eq!(spans.within(20, 35), 10);
        assert_eq!(spans.within(26, 29), 0);
        assert_eq!(
            [spans.end(8, 9), spans.end(9, 10), spans.end(40, 50)],
            [8, 25, 40]
        );
    }
}
