//! Expands environment variables in node URLs.

use std::fmt::Write;
use std::net::Ipv6Addr;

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
        match Part::at(url, at) {
            Part::Login { is_whole } => escape(&mut out, value, is_whole),
            Part::Field => escape(&mut out, value, false),
            Part::Other if is_bare_ipv6(value) && !out.ends_with('[') => {
                let _ = write!(out, "[{value}]");
            }
            Part::Other => out.push_str(value),
        }
        rest = tail;
    }
    Ok(out + rest)
}

/// The URL component in which a variable appears.
enum Part {
    /// The credentials before the `@`. If they contain no `:`, one variable may supply
    /// `user:password`.
    Login {
        is_whole: bool,
    },
    /// The value of a query parameter.
    Field,
    Other,
}

impl Part {
    fn at(url: &str, at: usize) -> Self {
        let start = url.find("://").map_or(url.len(), |mark| mark + 3);
        let (rest, Some(at)) = (&url[start..], at.checked_sub(start)) else {
            return Self::Other;
        };
        let (place, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        if let Some(at) = at.checked_sub(place.len()) {
            let field = query[..at].rsplit(['?', '&']).next();
            return if field.is_some_and(|field| field.contains('=')) {
                Self::Field
            } else {
                Self::Other
            };
        }
        let authority = place.split('/').next().unwrap_or_default();
        match authority.rsplit_once('@') {
            Some((login, _)) if at < login.len() => Self::Login {
                is_whole: !login.contains(':'),
            },
            _ => Self::Other,
        }
    }
}

/// Appends `value` percent-encoded. Colons are kept if `has_colon` is true.
fn escape(out: &mut String, value: &str, has_colon: bool) {
    for byte in value.bytes() {
        match byte {
            b':' if has_colon => out.push(':'),
            byte if byte.is_ascii_alphanumeric() => out.push(byte.into()),
            byte => drop(write!(out, "%{byte:02X}")),
        }
    }
}

/// Returns true if `value` is an IPv6 address without the brackets that a URL requires.
fn is_bare_ipv6(value: &str) -> bool {
    let address = value.split('%').next().unwrap_or_default();
    address.parse::<Ipv6Addr>().is_ok()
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
            ("redis://${X}:7001", "fd00::1", "redis://[fd00::1]:7001"),
            ("redis://[${X}]:7001", "fd00::1", "redis://[fd00::1]:7001"),
            ("redis://${X}", "fe80::7%eth0", "redis://[fe80::7%eth0]"),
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
