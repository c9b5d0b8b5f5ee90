//! Turns TOML errors into messages that suggest a fix.
//!
//! The parser reports types and tokens. This module names the setting instead, and suggests a
//! replacement line. A value is echoed only if it cannot be a password.

use serde_json::Value;
use toml::de::Error;

use super::sample::{Section, sections};
use crate::config::shown_url::without_passwords;
use crate::config::{ConfigError, parse_duration};
use crate::proto::confusables::is_invisible;
use crate::proto::escape::for_display;

/// Quote characters from word processors and other languages, which TOML does not accept.
const TYPOGRAPHIC_QUOTES: [char; 10] = ['“', '”', '„', '‟', '‘', '’', '‚', '«', '»', '`'];

/// The minimum similarity, from 0 to 1, at which a name counts as a typo of another.
const MIN_SIMILARITY: f64 = 0.85;

/// The maximum length of a name or value that is echoed.
const MAX_ECHO_LEN: usize = 64;

/// Creates the error for invalid TOML.
pub(super) fn on_syntax(text: &str, error: &Error) -> ConfigError {
    let spot = ErrorLine::new(text, error);
    spot.error(spot.syntax(&sections(), error.message()))
}

/// Creates the error for valid TOML that is not a valid configuration.
pub(super) fn on_setting(text: &str, error: &Error) -> ConfigError {
    let spot = ErrorLine::new(text, error);
    let (sections, problem) = (sections(), error.message());
    spot.error(match header(spot.line) {
        Some(name) => spot.section(&sections, name, problem),
        None => spot.setting(&sections, problem),
    })
}

/// The line that caused an error, split into section, key and value.
struct ErrorLine<'t> {
    number: usize,
    line: &'t str,
    /// The section that the line is in; empty before the first one.
    section: &'t str,
    key: &'t str,
    value: &'t str,
}

impl<'t> ErrorLine<'t> {
    fn new(text: &'t str, error: &Error) -> Self {
        let at = error.span().map_or(0, |span| span.start);
        let before = text.get(..at).unwrap_or(text).matches('\n').count();
        let line = text.lines().nth(before).unwrap_or_default().trim();
        let section = text.lines().take(before).filter_map(header).last();
        let (key, value) = line.split_once(['=', ':']).unwrap_or((line, ""));
        let key = key.trim().trim_matches(['"', '\'']);
        let (place, key) = key.rsplit_once('.').unwrap_or(("", key));
        Self {
            number: before + 1,
            line,
            section: section.unwrap_or(place),
            key,
            value: value.trim(),
        }
    }

    fn error(&self, message: String) -> ConfigError {
        ConfigError::Syntax {
            path: None,
            line: self.number,
            message,
        }
    }

    fn syntax(&self, sections: &[Section], problem: &str) -> String {
        let is_double = problem.starts_with("duplicate");
        if let Some(name) = header(self.line) {
            return match sections.iter().find(|section| section.name == name) {
                Some(section) if is_double && section.is_list => {
                    let header = section.header();
                    format!(
                        "there are several `{name}` sections: write {header} above each of them"
                    )
                }
                Some(_) if is_double => {
                    format!("duplicate section [{name}]: merge the settings into one section")
                }
                Some(section) => format!("a section begins with a line {}", section.header()),
                None => self.section(sections, name, problem),
            };
        }
        let is_odd = |char: &char| is_invisible(*char) && !matches!(char, ' ' | '\t');
        if let Some(char) = self.line.chars().find(is_odd) {
            let code = u32::from(char);
            return format!(
                "there is an invisible character, U+{code:04X}: write a plain space, or nothing"
            );
        }
        if ["//", ";", "--"]
            .iter()
            .any(|mark| self.line.starts_with(mark))
        {
            return "a comment begins with #".into();
        }
        if self.value.is_empty() && !self.line.contains('=') {
            let line =
                "a section such as [[node]], a setting such as ttl = \"10s\", or a comment after #";
            return format!("expected {line}");
        }
        let name = for_display(self.key.as_bytes(), MAX_ECHO_LEN);
        let Some(example) = self.example(sections) else {
            return self.unknown(sections);
        };
        if is_double {
            return format!("`{name}` appears twice in its section: keep one of the lines");
        }
        let advice = self.advice(example);
        let is_quoted = self.value.starts_with(['"', '\'']);
        if self.value.starts_with(TYPOGRAPHIC_QUOTES) {
            format!("`{name}` has typographic quotes: write {advice}")
        } else if is_quoted && self.value.contains('\\') {
            format!(
                "`{name}` contains a \\: escape it as \\\\, or put the string in single quotes, '…'"
            )
        } else if example.is_string() && !is_quoted {
            format!("`{name}` is a string and needs quotes: write {advice}")
        } else {
            format!("`{name}` cannot be parsed ({problem}): write {advice}")
        }
    }

    /// Describes an error in a section as a whole.
    fn section(&self, sections: &[Section], name: &str, problem: &str) -> String {
        let Some(section) = sections.iter().find(|section| section.name == name) else {
            let (first, _) = name.split_once('.').unwrap_or((name, ""));
            let known = sections.iter().map(|section| (&*section.name, section));
            let name = for_display(name.as_bytes(), MAX_ECHO_LEN);
            return match nearest(first, known) {
                Some(section) => {
                    format!("unknown section `{name}`: write {}", section.header())
                }
                None => {
                    let all: Vec<String> = sections.iter().map(Section::header).collect();
                    let all = all.join(", ");
                    format!("unknown section `{name}`; the sections are {all}")
                }
            };
        };
        let header = section.header();
        let missing = problem.strip_prefix("missing field `");
        let missing = missing.and_then(|rest| rest.strip_suffix('`'));
        match missing.and_then(|name| Some((name, section.settings.get(name)?))) {
            Some((name, example)) => {
                format!("this {header} has no `{name}`: write {name} = {example} below it")
            }
            None => format!("a section `{name}` begins with a line {header}"),
        }
    }

    /// Describes an error in one setting.
    fn setting(&self, sections: &[Section], problem: &str) -> String {
        let Some(example) = self.example(sections) else {
            return self.unknown(sections);
        };
        let name = format!("{}.{}", self.section, self.key);
        if let Some(problem) = problem.strip_prefix("unknown variant ") {
            return format!("`{name}` cannot be {problem}");
        }
        if problem.starts_with("unknown field ") {
            let advice = self.advice(example);
            return format!(
                "this line is already in the section `{}`: write {advice}",
                self.section
            );
        }
        // Serde's "invalid …" messages echo the value, which may be a password. Show only the
        // others.
        if !problem.starts_with("invalid ") {
            return format!("`{name}`: {problem}");
        }
        let kind = match example {
            Value::Bool(_) => "true or false, without quotes",
            Value::Number(_) => "an integer, without quotes",
            _ => "a quoted string",
        };
        format!("`{name}` must be {kind}: write {}", self.advice(example))
    }

    fn example<'s>(&self, sections: &'s [Section]) -> Option<&'s Value> {
        let own = sections.iter().find(|own| own.name == self.section)?;
        own.settings.get(self.key)
    }

    /// Suggests a fix for an unknown setting name.
    fn unknown(&self, sections: &[Section]) -> String {
        let name = for_display(self.key.as_bytes(), MAX_ECHO_LEN);
        let own = sections.iter().find(|own| own.name == self.section);
        let settings = own.into_iter().flat_map(|own| &own.settings);
        let is_same = |other: &str| normalize(other) == normalize(self.key);
        if let Some((known, _)) = settings.clone().find(|(known, _)| is_same(known)) {
            return format!("`{name}` must be spelled `{known}`");
        }
        if let Some(section) = sections.iter().find(|section| is_same(&section.name)) {
            let header = section.header();
            return format!("`{name}` is a section: write {header}, then one setting per line");
        }
        let has_it = |section: &&Section| section.settings.keys().any(|known| is_same(known));
        let others: Vec<String> = sections
            .iter()
            .filter(has_it)
            .map(Section::header)
            .collect();
        let place = own.map_or_else(|| "the beginning of the file".into(), Section::header);
        if !others.is_empty() {
            let others = others.join(" or ");
            return format!("`{name}` is a setting of {others}, but this line belongs to {place}");
        }
        let examples = settings
            .clone()
            .map(|(known, example)| (&**known, (known, example)));
        if let Some((known, example)) = nearest(self.key, examples) {
            return format!(
                "{place} has no `{name}`: did you mean `{known}`, as in {known} = {example}?"
            );
        }
        let all: Vec<&str> = settings.map(|(known, _)| &**known).collect();
        if all.is_empty() {
            format!("`{name}` is outside any section: write a line such as [router] above it")
        } else {
            format!(
                "{place} has no `{name}`; its settings are {}",
                all.join(", ")
            )
        }
    }

    /// Returns a corrected line. It keeps the user's value if that is unambiguous and not a secret,
    /// and uses `example` otherwise.
    fn advice(&self, example: &Value) -> String {
        let value = bare(self.value);
        let corrected = match example {
            Value::Bool(_) => match &*value.to_lowercase() {
                "true" | "yes" | "on" | "1" => Some("true".into()),
                "false" | "no" | "off" | "0" => Some("false".into()),
                _ => None,
            },
            Value::Number(_) => {
                let digits = value.replace([',', '_', ' '], "");
                digits.parse().ok().map(|number: u64| number.to_string())
            }
            _ => {
                let is_part = |char: char| char.is_alphanumeric() || "-_.:/ ".contains(char);
                let is_plain =
                    value.chars().all(is_part) && (1..MAX_ECHO_LEN).contains(&value.len());
                let is_public = match self.key {
                    "url" => value.contains("://") && without_passwords(value) == value,
                    "password_file" => value.starts_with('/'),
                    _ => true,
                };
                let is_duration = example
                    .as_str()
                    .is_some_and(|text| parse_duration(text).is_ok());
                let is_fit = !is_duration || parse_duration(value).is_ok();
                (is_plain && is_public && is_fit).then(|| format!("{value:?}"))
            }
        };
        // Do not suggest the line that the user already wrote.
        let is_new = |corrected: &String| corrected != self.value || !self.line.contains('=');
        let corrected = corrected.filter(is_new);
        let value = corrected.unwrap_or_else(|| example.to_string());
        format!("{} = {value}", self.key)
    }
}

/// Returns the section name if `line` is a section header.
fn header(line: &str) -> Option<&str> {
    let name = line
        .trim()
        .trim_start_matches('\u{feff}')
        .strip_prefix('[')?;
    let name = name.trim_start_matches('[').split([']', '#']).next();
    name.map(|name| name.trim().trim_matches(['"', '\'']))
}

/// Strips quotes, a trailing comment and trailing separators from a value.
fn bare(value: &str) -> &str {
    let is_quote = |char: char| TYPOGRAPHIC_QUOTES.contains(&char) || char == '"' || char == '\'';
    let text = match value.strip_prefix(is_quote) {
        Some(text) => text.split(is_quote).next(),
        None => value.split('#').next(),
    };
    text.unwrap_or_default().trim().trim_end_matches([',', ';'])
}

/// Normalizes a name, so that `max-ttl`, `maxTtl` and `MAX_TTL` compare equal.
fn normalize(name: &str) -> String {
    let letters = name.chars().filter(|char| char.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// Returns the item whose name is most similar to `name`, if any is similar enough.
fn nearest<'n, T>(name: &str, all: impl Iterator<Item = (&'n str, T)>) -> Option<T> {
    let rated = all.map(|(known, it)| {
        (
            strsim::jaro_winkler(&normalize(name), &normalize(known)),
            it,
        )
    });
    let best = rated.max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    (best.0 >= MIN_SIMILARITY).then_some(best.1)
}
