//! The parameters of a node's URL: those that ringlock uses, ignores and refuses.

use percent_encoding::percent_decode_str;

use crate::config::query::{self, Parameter};
use crate::config::url_settings::advice_for_setting;
use crate::proto::redact::SECRET_NAMES;

/// The parameters that every kind of URL can have.
const COMMON: [&str; 3] = ["protocol", "ssl", "tls"];

/// Parts of the names by which other clients choose a user, a database or TLS.
const USER_NAMES: [&str; 2] = ["user", "login"];
const DATABASE_NAMES: [&str; 3] = ["db", "database", "select"];
const TLS_NAMES: [&str; 9] = [
    "ssl",
    "tls",
    "secure",
    "scheme",
    "transport",
    "cert",
    "cafile",
    "verify",
    "crypt",
];

/// The parameters of a URL that ringlock uses.
pub(super) struct Fields<'a> {
    used: Vec<Parameter<'a>>,
    /// Whether the scheme or a parameter asks for TLS.
    pub(super) is_tls: bool,
}

impl<'a> Fields<'a> {
    /// Selects the parameters that are `known` for this kind of URL. Refuses any other that may
    /// concern the login, the database or TLS, because ignoring it could expose a password or miss
    /// the locks.
    pub(super) fn parse(
        parameters: Vec<Parameter<'a>>,
        known: &[&str],
        has_tls_scheme: bool,
        help: &str,
    ) -> Result<Self, String> {
        let (used, others): (Vec<_>, Vec<_>) = parameters
            .into_iter()
            .partition(|(name, _)| known.contains(name) || COMMON.contains(name));
        let mut is_tls = has_tls_scheme;
        for (index, &(name, value)) in used.iter().enumerate() {
            if used[..index].iter().any(|(other, _)| *other == name) {
                return Err(format!("has {name} twice: {help}"));
            }
            match (name, &*value.to_ascii_lowercase()) {
                ("protocol", "2" | "resp2" | "3" | "resp3") => {}
                ("protocol", _) => {
                    return Err("has a protocol that is neither resp2 nor resp3".into());
                }
                ("ssl" | "tls", "true") => is_tls = true,
                ("ssl" | "tls", "false") if !is_tls => {}
                ("ssl" | "tls", _) if has_tls_scheme => {}
                ("ssl" | "tls", _) => return Err(unclear_tls(name)),
                _ => {}
            }
        }
        others
            .iter()
            .try_for_each(|(name, value)| check_ignorable(name, value, is_tls, help))?;
        Ok(Self { used, is_tls })
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        let found = self.used.iter().find(|(own, _)| *own == name);
        found.map(|(_, value)| *value)
    }
}

/// Accepts a parameter that only tunes another client. Those about TLS do no harm if TLS is on.
fn check_ignorable(name: &str, value: &str, is_tls: bool, help: &str) -> Result<(), String> {
    let plain = percent_decode_str(name).decode_utf8_lossy().to_lowercase();
    let has_any = |parts: &[&str]| parts.iter().any(|it| plain.contains(it));
    // The name may be a part of a password that has an `&`.
    let shown = if is_word(name) { name } else { "(…)" };
    if let Some(advice) = advice_for_setting(name, value) {
        Err(format!(
            "has the parameter {name}: remove it if it is for another client; otherwise, {advice}"
        ))
    } else if has_any(&SECRET_NAMES) || has_any(&USER_NAMES) || plain == "tag" {
        Err(format!("has a login or tag in the wrong place: {help}"))
    } else if has_any(&DATABASE_NAMES) {
        Err(format!(
            "has the parameter {shown}, which may select a database: remove it, and name the database in which running processes lock as in redis://host/3"
        ))
    } else if has_any(&TLS_NAMES) && !is_tls {
        Err(unclear_tls(shown))
    } else {
        Ok(())
    }
}

fn unclear_tls(name: &str) -> String {
    format!(
        "has the parameter {name}, which leaves unclear whether to use TLS: remove it, and write rediss:// for TLS"
    )
}

/// Returns the names of the query parameters that ringlock ignores in a valid URL.
pub(crate) fn ignored_fields(url: &str) -> Vec<&str> {
    let (_, parameters) = query::split(url).unwrap_or_default();
    parameters
        .into_iter()
        .filter(|(name, value)| {
            !COMMON.contains(name) && check_ignorable(name, value, true, "").is_ok()
        })
        // PHP clients nest their options, as in `ssl[cafile]`.
        .filter_map(|(name, _)| name.split(['[', '%']).next())
        .filter(|name| is_word(name))
        .collect()
}

/// Returns true if `text` is non-empty and has no character that is special in a URL or hash tag.
pub(super) fn is_word(text: &str) -> bool {
    let is_part = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    !text.is_empty() && text.chars().all(is_part)
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_part_of_a_password_is_an_ignored_parameter() {
        assert_eq!(
            super::ignored_fields("unix:///s?pass=one;two&pool=4"),
            ["pool"]
        );
    }
}
