//! The authority of a URL: credentials, host and port.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// A hostname or IP address. An IPv6 address has no brackets, and may have a zone ID after `%`.
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The credentials for a server.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login {
    /// The ACL user, or `None` for the default user.
    pub(crate) user: Option<String>,
    /// May be empty: `redis://me@host` names a user without a password.
    pub(crate) password: String,
}

impl fmt::Debug for Login {
    /// Shows only the user.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host.replace('%', "%25"), self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl Login {
    /// Creates credentials, or returns `None` if both parts are missing or empty. An empty user
    /// means the default user.
    pub(super) fn new(user: Option<String>, password: Option<String>) -> Option<Self> {
        let user = user.filter(|user| !user.is_empty());
        let password = password.unwrap_or_default();
        (user.is_some() || !password.is_empty()).then_some(Self { user, password })
    }

    pub(super) fn in_authority(&self) -> String {
        let user = self.user.as_deref().unwrap_or_default();
        format!("{}:{}@", encoded(user), encoded(&self.password))
    }

    pub(super) fn in_query(&self, [user, password]: [&str; 2]) -> String {
        let own = self.user.as_deref().map(encoded);
        let own = own.map_or_else(String::new, |name| format!("{user}={name}&"));
        format!("{own}{password}={}", encoded(&self.password))
    }
}

/// Splits an authority into credentials and hosts at the last `@`, so that an `@` in a password
/// need not be escaped.
pub(super) fn split_login(authority: &str) -> (Option<&str>, &str) {
    match authority.rsplit_once('@') {
        Some((login, rest)) => (Some(login), rest),
        None => (None, authority),
    }
}

/// Parses `host[:port]`, with an IPv6 address in brackets.
pub(super) fn endpoint(text: &str, default: u16) -> Option<Endpoint> {
    let is_part = |byte: u8| byte.is_ascii_graphic() && !br"%<>[\]^|".contains(&byte);
    let (host, port) = match text.strip_prefix('[') {
        Some(text) => {
            let (address, port) = text.split_once(']')?;
            (ipv6(address)?, port)
        }
        None => {
            let (host, port) = text.split_at(text.find(':').unwrap_or(text.len()));
            (host.bytes().all(is_part).then(|| host.to_owned())?, port)
        }
    };
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => default,
        Some("") => default,
        // `parse` accepts a sign.
        Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => digits.parse().ok()?,
        _ => return None,
    };
    // Servers can listen on these addresses, but clients cannot connect to them.
    let is_none = host.is_empty() || host == "0.0.0.0" || host == "::";
    (!is_none).then_some(Endpoint { host, port })
}

/// Parses an IPv6 address with an optional zone ID (the interface of a link-local address), written
/// as `%25eth0` (RFC 6874) or `%eth0`.
fn ipv6(text: &str) -> Option<String> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some(text.parse::<Ipv6Addr>().ok()?.to_string());
    };
    let address = address.parse::<Ipv6Addr>().ok()?;
    let escaped = zone.strip_prefix("25").filter(|zone| !zone.is_empty());
    let zone = escaped.unwrap_or(zone);
    let is_part = |char: char| char.is_ascii_alphanumeric() || "-._~".contains(char);
    let is_zone = !zone.is_empty() && zone.chars().all(is_part);
    is_zone.then(|| format!("{address}%{zone}"))
}

/// Parses `user[:password]`.
pub(super) fn login(text: &str) -> Result<Option<Login>, String> {
    let (user, password) = match text.split_once(':') {
        Some((user, password)) => (user, Some(password)),
        None => (text, None),
    };
    let password = password.map(decoded).transpose()?;
    Ok(Login::new(Some(decoded(user)?), password))
}

pub(super) fn decoded(text: &str) -> Result<String, String> {
    let text = percent_decode_str(text).decode_utf8();
    text.map(Into::into)
        .map_err(|_| "has a user or a password that is not UTF-8".into())
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
