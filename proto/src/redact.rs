//! Hides the passwords in node URLs.

use std::borrow::Cow;

/// The placeholder for a password.
pub const HIDDEN: &str = "***";

/// Parts of the names of query parameters whose values are secret.
pub const SECRET_NAMES: [&str; 5] = ["pass", "pwd", "auth", "secret", "token"];

/// Returns `text` without the password of any node URL in it, such as one that was given as a file name.
///
/// URLs with other schemes stay as they are, because they may be lock keys.
pub fn redact(text: &str) -> Cow<'_, str> {
    let Some((first, rest)) = text.split_once("://") else {
        return text.into();
    };
    let (mut shown, mut before) = (first.to_owned(), first);
    for part in rest.split("://") {
        let is_in_scheme = |char: char| char.is_ascii_alphabetic() || char == '+';
        let scheme = before[before.trim_end_matches(is_in_scheme).len()..].to_ascii_lowercase();
        let (url, tail) = part.split_at(part.find(char::is_whitespace).unwrap_or(part.len()));
        shown += "://";
        if (["redis", "valkey", "unix"].iter()).any(|it| scheme.contains(it)) {
            shown += &(hide(url) + tail);
        } else {
            shown += part;
        }
        before = part;
    }
    shown.into()
}

/// Like [`redact`], for a text that is meant to be one URL. Without a scheme, all of it may be the password.
pub fn redact_url(url: &str) -> String {
    match url.split_once("://") {
        Some((scheme, rest)) if scheme.chars().all(|it| it.is_alphabetic() || it == '+') => {
            format!("{scheme}://{}", hide(rest))
        }
        _ => hidden(url).into(),
    }
}

/// Hides the passwords in the part of a URL that follows `://`.
fn hide(rest: &str) -> String {
    let fields = rest.split_inclusive('&').map(|field| {
        let (field, end) = field.split_at(field.trim_end_matches('&').len());
        // A second `?` is a common mistake for `&`.
        let value_at = field.match_indices('=').map(|(at, _)| at + 1).find(|&at| {
            let name = field[..at].rsplit(['?', ';']).next().unwrap_or_default();
            let name = name.to_ascii_lowercase();
            !name.contains(':') && SECRET_NAMES.iter().any(|it| name.contains(it))
        });
        let (name, value) = field.split_at(value_at.unwrap_or(field.len()));
        [name, hidden(value), end].concat()
    });
    let rest: String = fields.collect();
    // A password may contain an unescaped `/` or `@`. A socket path has no credentials before it.
    let (login, place) = match rest.rfind('@') {
        _ if rest.starts_with('/') => return rest,
        Some(at) => rest.split_at(at),
        None if has_ports(&rest) => return rest,
        None => (&*rest, ""),
    };
    let (user, password) = login.split_at(login.find(':').map_or(0, |at| at + 1));
    [user, hidden(password), place].concat()
}

/// Returns false for `user:password`, where the missing host makes the password look like a port.
fn has_ports(place: &str) -> bool {
    let hosts = place.split(['/', '?']).next().unwrap_or_default();
    hosts.split(',').all(|host| {
        let after_address = host.rsplit_once(']').map_or(host, |(_, rest)| rest);
        let port = after_address.split_once(':').map_or("", |(_, port)| port);
        ["${", "port"].iter().any(|it| port.starts_with(it)) || !port.contains(char::is_alphabetic)
    })
}

/// Keeps a reference to an environment variable, and the placeholder in ringlock's own advice.
fn hidden(secret: &str) -> &str {
    let name = secret
        .strip_prefix("${")
        .and_then(|it| it.strip_suffix('}'));
    let is_reference = name.is_some_and(|it| !it.contains(['$', '{', '}']));
    if is_reference || ["", "PASSWORD"].contains(&secret.trim_end_matches([']', ','])) {
        secret
    } else {
        HIDDEN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_and_references_are_not() {
        for (url, shown) in [
            ("redis://h", "redis://h"),
            ("redis://[::1]:7/2", "redis://[::1]:7/2"),
            ("rediss://${HOST}:${PORT}", "rediss://${HOST}:${PORT}"),
            ("redis://:s3cret@h:1/2", "redis://:***@h:1/2"),
            ("REDISS://me:s3c@ret@h", "REDISS://me:***@h"),
            ("redis://me:s3c/r?e#t@h", "redis://me:***@h"),
            ("redis://me:pass=s3cret@h", "redis://me:***@h"),
            ("redis://me:s3cret", "redis://me:***"),
            ("redis://s3cret@h", "redis://***@h"),
            ("redis://me:${PW}@h", "redis://me:${PW}@h"),
            ("redis://me:${A}s3cret${B}@h", "redis://me:***@h"),
            (
                "redis://h?a=1?Password=s3cret",
                "redis://h?a=1?Password=***",
            ),
            ("unix:///a:b@c.sock", "unix:///a:b@c.sock"),
            (
                "unix:///s?user=me&pass=s3@c?r=et&db=1",
                "unix:///s?user=me&pass=***&db=1",
            ),
            (
                "valkey+sentinel://me:s3cret@a:1,[::1]/m?sentinel_password=s3cret",
                "valkey+sentinel://me:***@a:1,[::1]/m?sentinel_password=***",
            ),
        ] {
            assert_eq!(redact_url(url), shown);
            let text = |url| format!("cannot read {url} or {url}\n");
            assert_eq!(redact(&text(url)), text(shown));
        }
    }

    #[test]
    fn each_url_of_a_list_is_redacted_and_other_text_is_kept() {
        let list = "'redis://:one@a:1,redis://b:2,redis://:two@c'";
        assert_eq!(
            redact(list),
            "'redis://:***@a:1,redis://b:2,redis://:***@c'"
        );
        for text in [
            "https://a.example/@me",
            "redis://127.0.0.1:6379: it is down",
            "write redis+cluster://host:port?tag=NAME",
            "write redis://[user:PASSWORD@]host or unix:///path[?pass=PASSWORD], as before",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn a_malformed_url_shows_no_password() {
        assert_eq!(redact_url("${REDIS_A}"), "${REDIS_A}");
        for url in [
            "s3cret",
            "me:s3cret@h",
            "s3cret-s3cret://h",
            "http://:my s3cret@h",
        ] {
            assert!(!redact_url(url).contains("s3cret"), "{url}");
        }
    }
}
