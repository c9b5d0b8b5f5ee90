//! Parses durations such as `10s`, `250ms` and `1h 30m`, for the configuration file and the CLI.

use std::fmt;
use std::time::Duration;

use serde::de::{Error, Visitor};
use serde::{Deserializer, Serializer};

/// Parses a duration.
///
/// # Errors
/// Returns a message that shows the accepted form.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // humantime reads "5M" as months, and "1 30s" as 130 seconds.
    let mut pairs = text.split_whitespace().zip(text.split_whitespace().skip(1));
    let is_clear = !text.contains('M')
        && !pairs.any(|(one, next)| {
            one.ends_with(char::is_numeric) && next.starts_with(char::is_numeric)
        });
    let parsed = humantime::parse_duration(text).ok().filter(|_| is_clear);
    parsed.ok_or_else(|| {
        format!("{text:?} is not a duration: write each number with a lowercase unit, as in \"10s\", \"250ms\" or \"1h 30m\"")
    })
}

pub(super) fn serialize<S: Serializer>(span: &Duration, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(&humantime::format_duration(*span))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    input.deserialize_any(DurationVisitor)
}

/// A visitor for duration strings. It also takes integers, because 0 needs no unit.
struct DurationVisitor;

impl Visitor<'_> for DurationVisitor {
    type Value = Duration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration such as \"10s\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Duration, E> {
        parse_duration(text).map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Duration, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Duration, E> {
        self.visit_str(&number.to_string())
    }
}

/// Serde support for `Option<Duration>`.
pub(super) mod option {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    pub(in super::super) fn serialize<S: Serializer>(
        span: &Option<Duration>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        match span {
            Some(span) => super::serialize(span, out),
            None => out.serialize_none(),
        }
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Option<Duration>, D::Error> {
        super::deserialize(input).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_one_meaning() {
        for (text, millis) in [
            ("10s", 10_000),
            (" 10 s ", 10_000),
            ("10\u{a0}s", 10_000),
            ("250ms", 250),
            ("1h 30m", 5_400_000),
            ("1h30min", 5_400_000),
            ("1.5s", 1_500),
            ("2 days", 172_800_000),
            ("1month", 2_630_016_000),
            ("0", 0),
            ("0s", 0),
        ] {
            let read = parse_duration(text);
            assert_eq!(read, Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_duration_is_refused() {
        for text in [
            "5M", "1h 5M", "30", "1.5", "10S", "10 MS", "5Min", "1 30s", "1m 30", "1,5s", "1:30",
            "PT30S", "-5s", "ten", "",
        ] {
            let problem = parse_duration(text).unwrap_err();
            assert!(problem.contains("\"10s\""), "{text}: {problem}");
        }
    }

    #[test]
    fn a_number_in_a_file_has_no_unit_either() {
        let read = |json: &str| deserialize(&mut serde_json::Deserializer::from_str(json));
        assert_eq!(read("0").unwrap(), Duration::ZERO);
        assert_eq!(read("\"3s\"").unwrap(), Duration::from_secs(3));
        for json in ["30", "1.5", "-1", "true"] {
            let problem = read(json).unwrap_err().to_string();
            assert!(problem.contains("\"10s\""), "{json}: {problem}");
        }
    }
}
