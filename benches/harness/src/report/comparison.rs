//! Comparison results with confidence intervals.

use serde::Serialize;

use crate::statistics::{Interval, interval, median};

/// How far either end of an interval may be from its figure.
const MAX_DEVIATION: f64 = 0.2;

pub(super) const TOO_WIDE: &str =
    "A wide interval reaches more than 20% from its result. Use an idle machine or more --rounds.";

/// A figure that is measured in each round.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    pub(crate) what: String,
    /// The median of the rounds unless it was [set](Self::with_figure), or `None` if no round has a value.
    pub(crate) figure: Option<f64>,
    pub(crate) interval: Option<Interval>,
    pub(crate) is_too_wide: bool,
    /// Which figures are better: `higher` or `lower`.
    pub(crate) better: &'static str,
    /// For a ratio of two contenders, the names of its numerator and its denominator.
    pub(crate) sides: Option<[String; 2]>,
    pub(crate) rounds: Vec<f64>,
    pub(crate) note: String,
}

impl Comparison {
    pub(crate) fn lower_is_better(
        what: impl Into<String>,
        rounds: Vec<f64>,
        note: impl Into<String>,
    ) -> Self {
        Self {
            better: "lower",
            ..Self::higher_is_better(what, rounds, note)
        }
    }

    pub(crate) fn higher_is_better(
        what: impl Into<String>,
        rounds: Vec<f64>,
        note: impl Into<String>,
    ) -> Self {
        // A round with a denominator of zero has no ratio.
        let known: Vec<f64> = rounds.into_iter().filter(|it| it.is_finite()).collect();
        let figure = median(&known);
        let interval = interval(&known);
        let is_far = |end: f64| (end - figure).abs() > MAX_DEVIATION * figure;
        Self {
            what: what.into(),
            figure: (!known.is_empty()).then_some(figure),
            interval,
            is_too_wide: interval.is_some_and(|ends| is_far(ends.low) || is_far(ends.high)),
            better: "higher",
            sides: None,
            rounds: known,
            note: note.into(),
        }
    }

    /// Sets the result to the ratio of two figures that a table shows, so that the two agree.
    pub(crate) fn with_figure(mut self, figure: f64) -> Self {
        self.figure = self.figure.and(Some(figure));
        self
    }

    /// Marks the figure as the ratio of `own` to `other`.
    pub(crate) fn between(mut self, own: impl Into<String>, other: impl Into<String>) -> Self {
        self.sides = Some([own.into(), other.into()]);
        self
    }

    /// Says who is ahead, or else how to read the figure.
    pub(crate) fn reading(&self) -> String {
        let Some(figure) = self.figure else {
            return "no result".into();
        };
        let Some([own, other]) = &self.sides else {
            return format!("{} is better", self.better);
        };
        // A single round shows only a large lead.
        let guess = (
            figure * (1.0 - MAX_DEVIATION),
            figure * (1.0 + MAX_DEVIATION),
        );
        let (low, high) = self.interval.map_or(guess, |it| (it.low, it.high));
        let [low, high] = [low, high].map(|end| (end * 100.0).round() / 100.0);
        if (low.min(figure)..=high.max(figure)).contains(&1.0) {
            "no clear lead".into()
        } else if (figure > 1.0) == (self.better == "higher") {
            format!("{own} is ahead")
        } else {
            format!("{other} is ahead")
        }
    }

    pub(crate) fn figure_text(&self) -> String {
        self.figure.map_or_else(|| "–".into(), text)
    }

    /// Formats the confidence interval.
    pub(crate) fn interval_text(&self) -> String {
        self.interval.map_or_else(String::new, |interval| {
            let flag = if self.is_too_wide { "wide: " } else { "" };
            format!("{flag}{} – {}", text(interval.low), text(interval.high))
        })
    }
}

fn text(figure: f64) -> String {
    match figure.abs() {
        large if large >= 100.0 => format!("{figure:.0}"),
        _ => format!("{figure:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figure_is_the_median_of_the_rounds() {
        let comparison = Comparison::higher_is_better("", vec![0.5, 300.0, 1.25], "");
        assert_eq!(comparison.figure_text(), "1.25");
        assert_eq!(comparison.interval_text(), "wide: 0.50 – 300");
        let narrow = Comparison::higher_is_better("", vec![0.85, 1.0, 1.15], "");
        assert_eq!(narrow.interval_text(), "0.85 – 1.15");
    }

    #[test]
    fn a_ratio_of_two_contenders_says_who_is_ahead() {
        let readings = |rounds: &[f64]| {
            [Comparison::higher_is_better, Comparison::lower_is_better]
                .map(|new| new("", rounds.to_vec(), "").between("a", "b").reading())
        };
        assert_eq!(readings(&[1.4, 1.47, 1.5]), ["a is ahead", "b is ahead"]);
        assert_eq!(readings(&[0.5]), ["b is ahead", "a is ahead"]);
        assert_eq!(readings(&[0.9, 1.1, 1.2]), ["no clear lead"; 2]);
        assert_eq!(readings(&[]), ["no result"; 2]);
        assert_eq!(readings(&[1.01]), ["no clear lead"; 2]);
        assert_eq!(readings(&[1.002, 1.02, 1.1]), ["no clear lead"; 2]);
    }

    #[test]
    fn a_ratio_to_nothing_is_no_figure() {
        let comparison = Comparison::higher_is_better("", vec![f64::INFINITY, f64::NAN], "");
        assert_eq!(comparison.figure_text(), "–");
        assert_eq!(comparison.interval_text(), "");
        let some = Comparison::higher_is_better("", vec![f64::INFINITY, 2.0], "");
        assert_eq!(some.figure_text(), "2.00");
    }
}
