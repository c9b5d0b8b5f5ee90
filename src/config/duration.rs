//! Parses durations such as `10s`, `250ms` and `1h 30m`, for the configuration file and the CLI.

use std::fmt;
use std::time::Duration;

use serde::de::{Error, Visitor};
use serde::{Deserializer, Serializer};

/// Parses a duration.
///
/// Ambiguous input is rejected: a nonzero number without a unit, two numbers with no unit between
/// them, and uppercase units (`M` would mean months).
///
/// # Errors
/// Returns a message that suggests a correction.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if text.bytes().all(|byte| byte == b'0') && !text.is_empty() {
        return Ok(Duration::ZERO);
    }
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return Err(format!(
            "{text} has no unit: write \"{text}s\" for seconds, \"{text}ms\" for milliseconds"
        ));
    }
    let small = text.to_lowercase();
    let (read, again) = (
        humantime::parse_duration(text),
        humantime::parse_duration(&small),
    );
    if small != text && again.is_ok() {
        return Err(match read {
            Ok(_) => format!(
                "{text:?} could mean months: write {small:?}, where m or min stands for minutes"
            ),
            Err(_) => format!("{text:?} has an uppercase unit: write {small:?}"),
        });
    }
    match read {
        Ok(_) if has_adjacent_numbers(text) => Err(format!(
            "{text:?} has two numbers in a row: write each number with its unit, \"1m 30s\""
        )),
        Ok(duration) => Ok(duration),
        Err(_) => Err(format!(
            "{text:?} is not a duration: write \"10s\", \"250ms\" or \"1h 30m\""
        )),
    }
}

/// Returns true if two numbers follow each other without a unit. A space is allowed as a thousands
/// separator.
fn has_adjacent_numbers(text: &str) -> bool {
    let digits = |word: &str| word.bytes().take_while(u8::is_ascii_digit).count();
    let words: Vec<&str> = text.split_whitespace().collect();
    words.windows(2).any(|pair| {
        let is_number = pair[0].ends_with(|end: char| end.is_ascii_digit());
        is_number && !matches!(digits(pair[1]), 0 | 3)
    })
}

pub(super) fn serialize<S: Serializer>(span: &Duration, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(&humantime::format_duration(*span))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    input.deserialize_any(DurationVisitor)
}

/// A visitor for duration strings. It also takes bare numbers, in order to suggest a unit.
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

    fn visit_f64<E: Error>(self, number: f64) -> Result<Duration, E> {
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
            ("1 000ms", 1_000),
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
        for (text, advice) in [
            ("5M", "months: write \"5m\""),
            ("1h 5M", "write \"1h 5m\""),
            ("30", "\"30s\" for seconds, \"30ms\""),
            ("1.5", "\"1.5s\""),
            ("10S", "write \"10s\""),
            ("10 MS", "write \"10 ms\""),
            ("5Min", "write \"5min\""),
            ("1 30s", "\"1m 30s\""),
            ("1m 30", "not a duration"),
            ("1,5s", "not a duration"),
            ("1:30", "not a duration"),
            ("PT30S", "not a duration"),
            ("-5s", "not a duration"),
            ("ten", "\"10s\""),
            ("", "\"10s\""),
        ] {
            let problem = parse_duration(text).unwrap_err();
            assert!(problem.contains(advice), "{text}: {problem}");
        }
    }

    #[test]
    fn a_number_in_a_file_has_no_unit_either() {
        let read = |json: &str| deserialize(&mut serde_json::Deserializer::from_str(json));
        assert_eq!(read("0").unwrap(), Duration::ZERO);
        assert_eq!(read("\"3s\"").unwrap(), Duration::from_secs(3));
        for (json, advice) in [
            ("30", "\"30s\""),
            ("1.5", "\"1.5s\""),
            ("-1", "\"10s\""),
            ("true", "\"10s\""),
        ] {
            let problem = read(json).unwrap_err().to_string();
            assert!(problem.contains(advice), "{json}: {problem}");
        }
    }
}
