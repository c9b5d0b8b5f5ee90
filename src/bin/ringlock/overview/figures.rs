//! Compact number formatting for `top` and `serve-status`. An unknown value is shown as a dash.

use std::time::Duration;

use crate::output::or_dash;

/// Formats a count or rate with three significant digits.
pub(crate) fn count(value: Option<f64>) -> String {
    or_dash(value.map(|value| {
        let units = [(1e9, "G"), (1e6, "M"), (1e3, "k")];
        // A value that would round up to 1000 uses the next unit.
        let unit = units.into_iter().find(|(unit, _)| value >= 0.9995 * unit);
        let (value, suffix) = unit.map_or((value, ""), |(unit, suffix)| (value / unit, suffix));
        let digits = match value {
            _ if suffix.is_empty() => 0,
            ..9.995 => 2,
            ..99.95 => 1,
            _ => 0,
        };
        format!("{value:.digits$}{suffix}")
    }))
}

/// Formats a fraction as a percentage.
pub(crate) fn percent(part: Option<f64>) -> String {
    or_dash(part.map(|part| format!("{:.0} %", part * 100.0)))
}

pub(crate) fn milliseconds(value: Option<f64>) -> String {
    or_dash(value.map(|value| match value {
        ..10.0 => format!("{value:.2} ms"),
        _ => format!("{value:.0} ms"),
    }))
}

/// Formats how long a key has been held or awaited.
pub(crate) fn age(millis: Option<u64>) -> String {
    or_dash(millis.map(|_| left(millis)))
}

/// Formats a remaining time in whole seconds.
pub(crate) fn left(millis: Option<u64>) -> String {
    match millis {
        None => "forever".into(),
        Some(..1000) => "<1s".into(),
        Some(millis) => {
            let seconds = Duration::from_secs(millis / 1000);
            humantime::format_duration(seconds)
                .to_string()
                .replace(' ', "")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_short() {
        for (value, text) in [
            (0.0, "0"),
            (7.4, "7"),
            (999.0, "999"),
            (999.6, "1.00k"),
            (9_994.0, "9.99k"),
            (12_345.0, "12.3k"),
            (999_900.0, "1.00M"),
            (7.8e10, "78.0G"),
        ] {
            assert_eq!(count(Some(value)), text);
        }
        assert_eq!(count(None), "-");
        assert_eq!(percent(Some(0.253)), "25 %");
        assert_eq!(milliseconds(Some(0.123)), "0.12 ms");
        assert_eq!(milliseconds(Some(48.4)), "48 ms");
        for (millis, text) in [(20, "<1s"), (29_900, "29s"), (90_000, "1m30s")] {
            assert_eq!(left(Some(millis)), text);
        }
    }
}
