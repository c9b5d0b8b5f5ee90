//! Redacts the passwords in node URLs.

/// The placeholder for a redacted password.
pub(super) const HIDDEN: &str = "***";

/// The fields of a URL's query, and whether they are secrets.
const FIELDS: [(&str, bool); 7] = [
    ("user", false),
    ("pass", true),
    ("db", false),
    ("protocol", false),
    ("sentinel_user", false),
    ("sentinel_password", true),
    ("tag", false),
];

/// Returns `url` with each password replaced by [`HIDDEN`]. References to environment variables are
/// kept. A malformed URL is redacted entirely, because any part of it may be the password.
pub(super) fn without_passwords(url: &str) -> String {
    let shown = if is_reference(url) {
        Some(url.into())
    } else {
        hide(url)
    };
    shown.unwrap_or_else(|| HIDDEN.into())
}

fn hide(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte == b'+';
    if !scheme.bytes().all(is_word) || url.contains('#') {
        return None;
    }
    // A password may contain an unescaped `/` or `@`. A socket path has no credentials before it.
    let (login, place) = match rest.rsplit_once('@') {
        Some((login, place)) if !rest.starts_with('/') => (Some(login), place),
        _ => (None, rest),
    };
    if !has_ports(place) {
        return None;
    }
    let login = login.map(|login| match login.split_once(':') {
        Some((user, password)) => format!("{user}:{}@", hidden(password)),
        None => format!("{}@", hidden(login)),
    });
    let fields = query.split('&').filter(|field| !field.is_empty());
    let fields: Option<Vec<String>> = fields.map(hide_field).collect();
    let fields = fields?.join("&");
    let mark = if fields.is_empty() { "" } else { "?" };
    let login = login.unwrap_or_default();
    Some(format!("{scheme}://{login}{place}{mark}{fields}"))
}

fn hide_field(field: &str) -> Option<String> {
    let (name, value) = field.split_once('=')?;
    let (_, is_secret) = FIELDS.iter().find(|(known, _)| *known == name)?;
    let value = if *is_secret { hidden(value) } else { value };
    Some(format!("{name}={value}"))
}

fn hidden(secret: &str) -> &str {
    if secret.is_empty() || is_reference(secret) {
        secret
    } else {
        HIDDEN
    }
}

/// Returns true if every port is numeric or a variable. This catches `redis://user:password`, where
/// the missing host makes the password look like a port.
fn has_ports(place: &str) -> bool {
    let hosts = place.split('/').next().unwrap_or_default();
    hosts.split(',').all(|host| {
        let after_address = host.rsplit_once(']').map_or(host, |(_, rest)| rest);
        let port = after_address.split_once(':').map_or("", |(_, port)| port);
        is_reference(port) || port.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns true if `text` has the form `${NAME}`.
fn is_reference(text: &str) -> bool {
    let name = text
        .strip_prefix("${")
        .and_then(|text| text.strip_suffix('}'));
    name.is_some_and(|name| !name.contains(['$', '{', '}']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_and_references_are_not() {
        for (url, shown) in [
            ("${REDIS_A}", "${REDIS_A}"),
            ("memory://a", "memory://a"),
            ("redis://h", "redis://h"),
            ("redis://[::1]:7/2", "redis://[::1]:7/2"),
            ("rediss://${HOST}:${PORT}", "rediss://${HOST}:${PORT}"),
            ("redis://:s3cret@h:1/2", "redis://:***@h:1/2"),
            ("redis://me:s3c@ret@h", "redis://me:***@h"),
            ("redis://me:s3c/ret@h", "redis://me:***@h"),
            ("redis://s3cret@h", "redis://***@h"),
            ("redis://me:${PW}@h", "redis://me:${PW}@h"),
            ("redis://me:${PW}s3cret@h", "redis://me:***@h"),
            ("redis://me:${A}s3cret${B}@h", "redis://me:***@h"),
            ("unix:///a:b@c.sock", "unix:///a:b@c.sock"),
            (
                "unix:///s?user=me&pass=s3@cret&db=1",
                "unix:///s?user=me&pass=***&db=1",
            ),
            (
                "redis+sentinel://me:s3cret@a:1,[::1]/m?sentinel_password=s3cret",
                "redis+sentinel://me:***@a:1,[::1]/m?sentinel_password=***",
            ),
        ] {
            assert_eq!(without_passwords(url), shown);
        }
    }

    #[test]
    fn nothing_is_shown_of_a_malformed_url() {
        for url in [
            "s3cret",
            "me:s3cret@h",
            "s3cret-s3cret://h",
            "redis://me:s3cret",
            "redis://:s3#cret@h",
            "redis://:s3?cret@h",
            "redis://h?password=s3cret",
            "redis://h?s3cret",
        ] {
            assert_eq!(without_passwords(url), HIDDEN, "{url}");
        }
    }
}
