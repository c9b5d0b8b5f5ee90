//! Expands environment variables in node URLs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters to escape in a variable that supplies `user:password`.
const IN_LOGIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b':');

/// Replaces every `${NAME}` in a node's url by the value of that environment variable.
pub(crate) fn expand_variables(url: &str) -> Result<String, String> {
    substitute(url, |name| std::env::var(name).ok())
}

/// Replaces every `${NAME}` in a node's url by the result of `lookup` for `NAME`.
///
/// A value in the credentials or in a query parameter is percent-encoded, so it may contain any
/// character. Elsewhere the value is inserted as URL syntax, and may be the whole URL.
pub(crate) fn substitute(
    url: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = url;
    while let Some((before, after)) = rest.split_once("${") {
        let (name, tail) = after
            .split_once('}')
            .ok_or("has a ${ without its }: write ${NAME}")?;
        let is_name = |char: char| char == '_' || char.is_ascii_alphanumeric();
        if name.is_empty() || !name.chars().all(is_name) {
            // The text may be part of a password: it is not shown.
            return Err("has a ${…} without a valid variable name: write ${NAME}".into());
        }
        let value = lookup(name)
            .ok_or_else(|| format!("names the environment variable {name}, which is not set"))?;
        // Strip the trailing newline that files and `echo` add. No password ends in one.
        let value = value.trim_end_matches(['\r', '\n']);
        out.push_str(before);
        let at = url.len() - rest.len() + before.len();
        match escaped_at(url, at) {
            Some(escaped) => out.extend(utf8_percent_encode(value, escaped)),
            None => out.push_str(value),
        }
        rest = tail;
    }
    Ok(out + rest)
}

/// Returns the characters to escape in the variable `at` this position, if it is in the credentials or
/// in the value of a parameter.
fn escaped_at(url: &str, at: usize) -> Option<&'static AsciiSet> {
    let start = url.find("://")? + 3;
    let (rest, at) = (&url[start..], at.checked_sub(start)?);
    let (place, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    if let Some(at) = at.checked_sub(place.len()) {
        let field = query[..at].rsplit(['?', '&']).next()?;
        return field.contains('=').then_some(NON_ALPHANUMERIC);
    }
    let (login, _) = place.split('/').next()?.rsplit_once('@')?;
    let escaped = if login.contains(':') {
        NON_ALPHANUMERIC
    } else {
        IN_LOGIN
    };
    (at < login.len()).then_some(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_escaped_for_its_url_part() {
        for (url, value, expected) in [
            ("${X}", "redis://me:a%2Fb@h/1", "redis://me:a%2Fb@h/1"),
            (
                "redis://me:${X}@h",
                "a/?#@:%+ b",
                "redis://me:a%2F%3F%23%40%3A%25%2B%20b@h",
            ),
            ("redis://me:${X}@h", "%41", "redis://me:%2541@h"),
            ("redis://me:${X}@h", "s3cret\r\n", "redis://me:s3cret@h"),
            ("redis://me:x${X}y@h", "/", "redis://me:x%2Fy@h"),
            ("redis://${X}:pw@h", "a:b", "redis://a%3Ab:pw@h"),
            ("redis://${X}@h", "me:a/b", "redis://me:a%2Fb@h"),
            ("redis://h/${X}", "3", "redis://h/3"),
            ("redis://${X}", "me:pw@h:1/3", "redis://me:pw@h:1/3"),
            (
                "redis://me@${X}:7001",
                "10.0.0.1",
                "redis://me@10.0.0.1:7001",
            ),
            ("redis://[${X}]:7001", "fd00::1", "redis://[fd00::1]:7001"),
            ("${X}/3", "redis://h", "redis://h/3"),
            ("a?${X}://${X}@h", "/", "a?/://%2F@h"),
            ("unix://${X}", "/run/r.sock?db=2", "unix:///run/r.sock?db=2"),
            (
                "unix:///s?user=me&pass=${X}",
                "a&b",
                "unix:///s?user=me&pass=a%26b",
            ),
            ("unix:///s?${X}", "user=me&db=1", "unix:///s?user=me&db=1"),
            (
                "redis+sentinel://:${X}@h,i/m?sentinel_password=${X}",
                "a@b",
                "redis+sentinel://:a%40b@h,i/m?sentinel_password=a%40b",
            ),
        ] {
            let lookup = |name: &str| (name == "X").then(|| value.to_owned());
            assert_eq!(substitute(url, lookup).as_deref(), Ok(expected), "{url}");
        }
    }
}
