//! All parsing and formatting of node URLs.
//!
//! A URL formatted without credentials is the node's address in views and messages. As in version
//! 0.1, its scheme is normalized to `redis://`, `rediss://`, `unix://`, `redis+sentinel://` or
//! `redis+cluster://`. Formatting and parsing round-trip, with or without credentials.

mod authority;
mod fields;
mod socket;

use std::fmt;
use std::path::PathBuf;

pub(crate) use self::authority::{Endpoint, Login};
use self::authority::{decoded, endpoint, login, split_login};
pub(crate) use self::fields::ignored_fields;
use self::fields::{Fields, is_word};
use self::socket::{printed, socket_path};
use super::query;

/// The default port of a server.
const PORT: u16 = 6379;

/// The default port of a sentinel.
const SENTINEL_PORT: u16 = 26379;

/// The maximum number of sentinels or Redis Cluster seeds in a URL. Each is tried only if the
/// earlier ones have not responded.
pub(crate) const MAX_LOCATORS: usize = 9;

/// The maximum length of a hash tag, which is part of every Redis key.
const MAX_TAG: usize = 32;

const HELP: &str = "write redis://[user:PASSWORD@]host[:port][/db], rediss://…, unix:///path[?user=…&db=…&pass=PASSWORD], redis+sentinel://…, redis+cluster://… or memory://";
const CLUSTER_HELP: &str = "write redis+cluster://[user:PASSWORD@]host[:port],…[/db]?tag=NAME";
const SENTINEL_HELP: &str = "write redis+sentinel://[user:PASSWORD@]host[:port],…/service[/db][?sentinel_user=…&sentinel_password=PASSWORD]";

const UNESCAPED: &str = "has a / or a ? in its user or password: write %2F or %3F, or take the password from a variable, redis://user:${NAME}@host";

/// The parsed URL of a Redis node.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct NodeUrl {
    pub(crate) location: ServerLocation,
    pub(crate) login: Option<Login>,
    pub(crate) database: u64,
}

/// The location of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServerLocation {
    Host {
        at: Endpoint,
        is_tls: bool,
    },
    Socket(PathBuf),
    /// The primary of a Sentinel service.
    Service {
        name: String,
        sentinels: Vec<Endpoint>,
        /// The credentials for the sentinels.
        login: Option<Login>,
        is_tls: bool,
    },
    /// The Redis Cluster primary that owns the hash slot of `tag`, discovered through `seeds`.
    Slot {
        tag: String,
        seeds: Vec<Endpoint>,
        is_tls: bool,
    },
}

/// The kind of deployment that a URL scheme selects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Server,
    Socket,
    Service,
    Slot,
}

impl NodeUrl {
    /// Parses a URL with any supported scheme except `memory://`.
    ///
    /// # Errors
    /// Returns a phrase that completes the sentence "its url …". The phrase does not quote the URL,
    /// which may contain a password.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim_ascii();
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (&*scheme.to_ascii_lowercase(), rest),
            None => return Err(no_scheme(text)),
        };
        let (base, kind) = match scheme.split_once('+') {
            Some((base, "sentinel")) => (base, Kind::Service),
            Some((base, "cluster")) => (base, Kind::Slot),
            Some(("redis" | "valkey", "unix")) => ("redis", Kind::Socket),
            _ if scheme == "unix" => ("redis", Kind::Socket),
            _ => (scheme, Kind::Server),
        };
        let has_tls_scheme = match base {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(unknown_scheme(scheme)),
        };
        if rest.ends_with("#insecure") {
            return Err("has #insecure, but ringlock always verifies certificates: set tls.ca to the server's CA certificate".into());
        }
        if rest.contains('#') {
            return Err(
                "has a fragment (#…), which ringlock does not support: write %23 for a #".into(),
            );
        }
        if rest.chars().any(char::is_control) {
            return Err("has a control character: percent-encode it, for example as %0A".into());
        }
        let (place, parameters) = query::split(rest)?;
        if place.contains("://") {
            return Err(
                "is followed by another: a node has one url, and a list has commas between them"
                    .into(),
            );
        }
        let after_login = place.rsplit('@').next().unwrap_or_default();
        if kind != Kind::Socket && after_login.contains('&') {
            return Err("has an & before its query: the parameters begin with ?".into());
        }
        let ends_login = |(name, value): &(&str, &str)| {
            name.contains('@') || kind == Kind::Server && value.contains('@')
        };
        if parameters.iter().any(ends_login) {
            return Err(UNESCAPED.into());
        }
        let (known, help): (&[&str], _) = match kind {
            Kind::Server => (&[], HELP),
            Kind::Socket => (&["user", "pass", "db"], HELP),
            Kind::Service => (&["sentinel_user", "sentinel_password"], SENTINEL_HELP),
            Kind::Slot => (&["tag"], CLUSTER_HELP),
        };
        let fields = Fields::parse(parameters, known, has_tls_scheme, help)?;
        match kind {
            Kind::Socket if fields.is_tls => {
                Err("asks for TLS on a Unix socket: remove that parameter".into())
            }
            _ if fields.is_tls && !cfg!(feature = "tls-no-provider") => {
                Err("needs the feature `tls`".into())
            }
            Kind::Server => Self::host(place, fields.is_tls),
            Kind::Socket => Self::socket(place, &fields),
            Kind::Service => Self::service(place, &fields),
            Kind::Slot => Self::slot(place, &fields),
        }
    }

    fn host(place: &str, is_tls: bool) -> Result<Self, String> {
        let (login, host, path) = parts(place)?;
        let at = endpoint(host, PORT).ok_or_else(|| no_host(host))?;
        Ok(Self {
            location: ServerLocation::Host { at, is_tls },
            login,
            database: database(path)?,
        })
    }

    fn socket(place: &str, fields: &Fields<'_>) -> Result<Self, String> {
        let path = socket_path(place.strip_prefix("localhost").unwrap_or(place))?;
        // Decoded like form fields, as the crate `redis` does.
        let text = |name| {
            let value = fields.get(name).map(|value| value.replace('+', " "));
            value.map(|value| decoded(&value)).transpose()
        };
        Ok(Self {
            location: ServerLocation::Socket(path),
            login: Login::new(text("user")?, text("pass")?),
            database: database(fields.get("db").unwrap_or_default())?,
        })
    }

    fn service(place: &str, fields: &Fields<'_>) -> Result<Self, String> {
        let malformed = || format!("is malformed: {SENTINEL_HELP}");
        let (login, hosts, path) = parts(place)?;
        let (name, number) = path.split_once('/').unwrap_or((path, ""));
        if !is_word(name) {
            return Err(format!("has no service name: {SENTINEL_HELP}"));
        }
        let sentinels = locators(hosts, SENTINEL_PORT, "sentinels")?;
        let text = |name| fields.get(name).map(decoded).transpose();
        let (user, password) = (text("sentinel_user")?, text("sentinel_password")?);
        if password.is_none() && user.is_some() {
            return Err("has a sentinel_user without its sentinel_password".into());
        }
        Ok(Self {
            location: ServerLocation::Service {
                name: name.into(),
                sentinels: sentinels.ok_or_else(malformed)?,
                login: Login::new(user, password),
                is_tls: fields.is_tls,
            },
            login,
            database: database(number).map_err(|_| malformed())?,
        })
    }

    fn slot(place: &str, fields: &Fields<'_>) -> Result<Self, String> {
        let malformed = || format!("is malformed: {CLUSTER_HELP}");
        let (login, hosts, path) = parts(place)?;
        let database = database(path)
            .map_err(|_| format!("has a database that is not a number: {CLUSTER_HELP}"))?;
        let tag = fields.get("tag").unwrap_or_default();
        if !is_word(tag) || tag.len() > MAX_TAG {
            return Err(format!(
                "needs a tag of at most {MAX_TAG} letters, digits, dots, hyphens or underscores: {CLUSTER_HELP}"
            ));
        }
        Ok(Self {
            location: ServerLocation::Slot {
                tag: tag.into(),
                seeds: locators(hosts, PORT, "servers")?.ok_or_else(malformed)?,
                is_tls: fields.is_tls,
            },
            login,
            database,
        })
    }

    /// Returns whether a network address has TLS, or `None` for a Unix socket.
    pub(crate) fn is_tls(&self) -> Option<bool> {
        match self.location {
            ServerLocation::Host { is_tls, .. }
            | ServerLocation::Service { is_tls, .. }
            | ServerLocation::Slot { is_tls, .. } => Some(is_tls),
            ServerLocation::Socket(_) => None,
        }
    }

    /// Returns true if both URLs name the same database on the same server. One common sentinel or
    /// Redis Cluster seed is enough.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        use ServerLocation::{Service, Slot};
        self.database == other.database
            && match (&self.location, &other.location) {
                (
                    Service {
                        name,
                        sentinels: own,
                        is_tls,
                        ..
                    },
                    Service {
                        name: other_name,
                        sentinels: others,
                        is_tls: is_other_tls,
                        ..
                    },
                )
                | (
                    Slot {
                        tag: name,
                        seeds: own,
                        is_tls,
                    },
                    Slot {
                        tag: other_name,
                        seeds: others,
                        is_tls: is_other_tls,
                    },
                ) => {
                    (name, is_tls) == (other_name, is_other_tls)
                        && own.iter().any(|it| others.contains(it))
                }
                (own, other) => own == other,
            }
    }

    /// Fills in missing server and Sentinel credentials from `other`. Returns true if any were
    /// copied.
    pub(crate) fn copy_credentials_from(&mut self, other: &Self) -> bool {
        let mut is_changed = false;
        let mut take = |own: &mut Option<Login>, other: &Option<Login>| {
            if own.is_none() && other.is_some() {
                own.clone_from(other);
                is_changed = true;
            }
        };
        take(&mut self.login, &other.login);
        if let (
            ServerLocation::Service { login: own, .. },
            ServerLocation::Service { login: other, .. },
        ) = (&mut self.location, &other.location)
        {
            take(own, other);
        }
        is_changed
    }

    /// Returns the full URL, including passwords. Never log or display it.
    pub(crate) fn with_logins(&self) -> String {
        self.print(true)
    }

    fn print(&self, with_logins: bool) -> String {
        let login = self.login.as_ref().filter(|_| with_logins);
        let mut text = String::new();
        let mut query = Vec::new();
        match &self.location {
            ServerLocation::Host { at, is_tls } => {
                text.push_str(if *is_tls { "rediss://" } else { "redis://" });
                text.extend(login.map(Login::in_authority));
                text.push_str(&at.to_string());
            }
            ServerLocation::Socket(path) => {
                text.push_str("unix://");
                text.push_str(&printed(path));
            }
            ServerLocation::Service {
                name,
                sentinels,
                login: at_sentinels,
                is_tls,
            } => {
                let scheme = if *is_tls { "rediss" } else { "redis" };
                text = format!("{scheme}+sentinel://");
                text.extend(login.map(Login::in_authority));
                text.push_str(&listed(sentinels));
                text.push('/');
                text.push_str(name);
                let at_sentinels = at_sentinels.as_ref().filter(|_| with_logins);
                let names = ["sentinel_user", "sentinel_password"];
                query.extend(at_sentinels.map(|login| login.in_query(names)));
            }
            ServerLocation::Slot { tag, seeds, is_tls } => {
                let scheme = if *is_tls { "rediss" } else { "redis" };
                text = format!("{scheme}+cluster://");
                text.extend(login.map(Login::in_authority));
                text.push_str(&listed(seeds));
                query.push(format!("tag={tag}"));
            }
        }
        match &self.location {
            ServerLocation::Socket(_) => {
                let number = (self.database != 0).then(|| format!("db={}", self.database));
                query.extend(number);
                query.extend(login.map(|login| login.in_query(["user", "pass"])));
            }
            _ if self.database != 0 => text.push_str(&format!("/{}", self.database)),
            _ => {}
        }
        if !query.is_empty() {
            text.push('?');
            text.push_str(&query.join("&"));
        }
        text
    }
}

impl fmt::Display for NodeUrl {
    /// Formats the address without credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.print(false))
    }
}

impl fmt::Debug for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeUrl").field(&self.to_string()).finish()
    }
}

/// Returns the error for a URL without a scheme. Other clients reject this too, because the URL
/// does not say whether to use TLS.
fn no_scheme(text: &str) -> String {
    if text.starts_with('$') {
        return "names an environment variable without braces: write ${NAME}".into();
    }
    let has_port = text
        .rsplit_once(':')
        .is_some_and(|(_, port)| !port.is_empty());
    match endpoint(text, PORT).filter(|_| has_port) {
        Some(server) => format!("has no scheme: write redis://{server}, or rediss:// for TLS"),
        None => format!("has no scheme: {HELP}"),
    }
}

/// Splits the part between the scheme and the query into the login, the hosts and the path.
fn parts(place: &str) -> Result<(Option<Login>, &str, &str), String> {
    let (authority, path) = place.split_once('/').unwrap_or((place, ""));
    if path.contains('@') {
        return Err(UNESCAPED.into());
    }
    let (own, hosts) = split_login(authority);
    Ok((own.map_or(Ok(None), login)?, hosts, path))
}

/// Returns the error for a missing or malformed host.
fn no_host(host: &str) -> String {
    if host.contains([',', ';', ' ']) {
        return "has several hosts: give each node its own url, redis://…,redis://…".into();
    }
    if host.matches(':').count() > 1 && !host.starts_with('[') {
        return "has an IPv6 address without its brackets: write redis://[::1]:6379".into();
    }
    format!("has no host, or an invalid port: {HELP}")
}

/// Parses a list of sentinels or Redis Cluster seeds. Returns `None` if one is malformed.
fn locators(hosts: &str, port: u16, what: &str) -> Result<Option<Vec<Endpoint>>, String> {
    let count = hosts.split(',').count();
    if count > MAX_LOCATORS {
        return Err(format!(
            "lists {count} {what}: the maximum is {MAX_LOCATORS}"
        ));
    }
    Ok(hosts.split(',').map(|host| endpoint(host, port)).collect())
}

fn listed(endpoints: &[Endpoint]) -> String {
    let texts: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    texts.join(",")
}

fn unknown_scheme(scheme: &str) -> String {
    if let Some(mark) = scheme.chars().next().filter(|it| !it.is_alphanumeric()) {
        return format!("begins with {mark:?}, which is not part of a URL: {HELP}");
    }
    // Echo the text only if it looks like a scheme, because it could be a password.
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte == b'+';
    if scheme.bytes().all(is_word) && scheme.len() < 16 {
        return format!("has the unknown scheme {scheme:?}: {HELP}");
    }
    format!("has an unknown scheme: {HELP}")
}

fn database(text: &str) -> Result<u64, String> {
    match text.trim_matches('/') {
        "" => Ok(0),
        number => number
            .parse()
            .map_err(|_| format!("has a database that is not a number: {HELP}")),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    use proptest::prelude::*;

    use super::*;

    fn parse(url: &str) -> NodeUrl {
        NodeUrl::parse(url).unwrap_or_else(|problem| panic!("{url}: {problem}"))
    }

    fn login(user: Option<&str>, password: &str) -> Option<Login> {
        Some(Login {
            user: user.map(Into::into),
            password: password.into(),
        })
    }

    #[test]
    fn every_scheme_is_printed_as_0_1_wrote_it() {
        for (url, shown) in [
            ("redis://h", "redis://h:6379"),
            ("valkey://h:1/3", "redis://h:1/3"),
            ("redis://[::1]:7/2/", "redis://[::1]:7/2"),
            ("REDIS://h", "redis://h:6379"),
            ("redis://[fe80::7%25eth0]", "redis://[fe80::7%25eth0]:6379"),
            ("redis://[fe80::7%eth0.1]:7", "redis://[fe80::7%25eth0.1]:7"),
            ("redis://[fe80::7%2525]", "redis://[fe80::7%2525]:6379"),
            ("redis://h?protocol=resp3", "redis://h:6379"),
            (" redis://h:1\n", "redis://h:1"),
            ("unix:///run/redis.sock", "unix:///run/redis.sock"),
            ("redis+unix:///s?db=5&user=me", "unix:///s?db=5"),
            ("valkey+unix:///a b/ü$x.sock", "unix:///a b/ü$x.sock"),
            ("redis+sentinel://h/main", "redis+sentinel://h:26379/main"),
            ("redis+cluster://h?tag=a", "redis+cluster://h:6379?tag=a"),
            (
                "valkey+cluster://h/3?tag=a",
                "redis+cluster://h:6379/3?tag=a",
            ),
            (
                "valkey+cluster://me:s3cret@a:1,[::1]?tag=b.1",
                "redis+cluster://a:1,[::1]:6379?tag=b.1",
            ),
            (
                "valkey+sentinel://me:s3cret@a:1,[::1],c/my-db.1/3?sentinel_password=s3cret",
                "redis+sentinel://a:1,[::1]:26379,c:26379/my-db.1/3",
            ),
        ] {
            assert_eq!(parse(url).to_string(), shown);
            assert_eq!(parse(shown).to_string(), shown);
            assert!(!format!("{:?}", parse(url)).contains("s3cret"));
        }
        if cfg!(feature = "tls-no-provider") {
            assert_eq!(parse("valkeys://h").to_string(), "rediss://h:6379");
            let service = parse("valkeys+sentinel://h/m").to_string();
            assert_eq!(service, "rediss+sentinel://h:26379/m");
            let slot = parse("valkeys+cluster://h?tag=a").to_string();
            assert_eq!(slot, "rediss+cluster://h:6379?tag=a");
        }
    }

    #[test]
    fn no_login_is_dropped() {
        for (url, expected) in [
            ("redis://h", None),
            ("redis://@h", None),
            ("redis://:@h", None),
            ("redis://bob@h", login(Some("bob"), "")),
            ("redis://bob:@h", login(Some("bob"), "")),
            ("redis://:pw@h", login(None, "pw")),
            ("redis://b%40b:p%2Fw@h", login(Some("b@b"), "p/w")),
            ("redis://bob:p@ss@h", login(Some("bob"), "p@ss")),
            ("redis://bob:a+b@h", login(Some("bob"), "a+b")),
            ("unix:///s?user=bob", login(Some("bob"), "")),
            ("unix:///s?user=bob&pass=", login(Some("bob"), "")),
            ("unix:///s?pass=a%2Bb+c", login(None, "a+b c")),
            ("unix:///s?user=&pass=pw", login(None, "pw")),
            ("redis+sentinel://bob@h/m", login(Some("bob"), "")),
            ("redis+sentinel://bob:@h/m", login(Some("bob"), "")),
        ] {
            assert!(parse(url).login == expected, "{url}");
            assert!(parse(&parse(url).with_logins()).login == expected, "{url}");
        }
        let at_sentinels =
            |query: &str| match parse(&format!("redis+sentinel://h,i/m?{query}")).location {
                ServerLocation::Service { login, .. } => login,
                _ => panic!("{query}"),
            };
        let you = at_sentinels("sentinel_user=you&sentinel_password=a@b+c");
        assert!(you == login(Some("you"), "a@b+c"));
        let blank = at_sentinels("sentinel_user=you&sentinel_password=");
        assert!(blank == login(Some("you"), ""));
        assert!(at_sentinels("sentinel_password=pw") == login(None, "pw"));
    }

    #[test]
    fn a_parameter_that_asks_for_tls_is_the_same_as_the_tls_scheme() {
        for rest in ["://h:1?", "+sentinel://h/main?", "+cluster://h?tag=a&"] {
            let url = |scheme: &str, field: &str| NodeUrl::parse(&format!("{scheme}{rest}{field}"));
            for field in [
                "ssl=true",
                "ssl=True",
                "tls=true",
                "tls=true&ssl_cert_reqs=required",
            ] {
                assert_eq!(url("redis", field), url("rediss", ""), "{field}");
            }
            assert_eq!(url("redis", "ssl=False"), url("redis", ""));
            assert_eq!(url("rediss", "ssl=1&tls"), url("rediss", ""));
            for field in [
                "SSL=true",
                "tls=1",
                "tls",
                "use_ssl=yes",
                "sslmode=require",
                "secure=1",
                "scheme=tls",
                "ssl%5Bcafile%5D=a",
                "ssl=true&tls=false",
            ] {
                assert!(
                    url("redis", field).unwrap_err().contains("rediss://"),
                    "{field}"
                );
            }
        }
        assert!(NodeUrl::parse("unix:///s?ssl=true").is_err());
    }

    #[test]
    fn fields_for_other_clients_are_left_out() {
        let url = "redis://h:1/2?timeout=5s&protocol=3&family=0&x";
        assert_eq!(parse(url).to_string(), "redis://h:1/2");
        assert_eq!(ignored_fields(url), ["timeout", "family", "x"]);
        let url = "unix:///s?db=5&timeout=5s&timeout=6s";
        assert_eq!(parse(url).to_string(), "unix:///s?db=5");
        // Ignoring these parameters would select the wrong data or user.
        for field in [
            "tag=a",
            "db=5",
            "database=5",
            "dbindex=0",
            "p[database]=1",
            "Auth=x",
            "username=me",
        ] {
            let url = format!("redis://h?{field}");
            assert!(NodeUrl::parse(&url).is_err(), "{field}");
            assert!(ignored_fields(&url).is_empty(), "{field}");
        }
    }

    #[test]
    fn problems_say_what_to_write_and_keep_secrets() {
        for (url, expected) in [
            ("", "redis://"),
            ("localhost", "has no scheme: write redis://["),
            ("$REDIS_A", "write ${NAME}"),
            (
                "localhost:6379",
                "has no scheme: write redis://localhost:6379",
            ),
            ("[::1]:7001", "has no scheme: write redis://[::1]:7001"),
            ("s3cret:s3cret@h:1", "has no scheme"),
            ("redis://[fe80::7%]", "has no host"),
            ("redis://fe80::7:6379", "write redis://[::1]:6379"),
            ("redis://a:1,b:2", "redis://…,redis://…"),
            ("redis://a:1 b:2", "redis://…,redis://…"),
            ("redis://:s3/cret@h", "write %2F"),
            ("redis://:s3?cret@h", "write %2F"),
            ("redis://me:1/s3cret@h", "write %2F"),
            ("http://h", "unknown scheme \"http\""),
            ("[\"redis://:s3cret@h\"]", "begins with '['"),
            ("s3cret-s3cret-s3cret://h", "an unknown scheme"),
            ("redis://:s3cret@h:port", "redis://"),
            ("redis://:s3cret@", "redis://"),
            ("redis://:s3cret@0.0.0.0", "has no host"),
            ("redis://:s3cret@h/x", "database"),
            ("redis://:s3cret@h/-1", "database"),
            ("redis://:s3cret@h#insecure", "tls.ca"),
            ("redis://:s3#cret@h", "%23"),
            ("redis://:s3\ncret@h", "%0A"),
            ("redis://:%FF@h", "UTF-8"),
            ("redis://h?password=s3cret", "redis://"),
            ("redis://h?protocol=s3cret", "resp3"),
            ("unix://s3cret", "unix:///path"),
            ("unix:///s%00", "unix:///path"),
            ("unix:///s?password=s3cret", "pass="),
            ("unix:///s?pass=s3cret&pass=s3cret", "pass twice"),
            ("unix+sentinel://:s3cret@h/m", "unknown scheme"),
            ("redis+sentinel://:s3cret@h:26379", "service"),
            ("redis+sentinel://:s3cret@h:26379/a b", "service"),
            ("redis+sentinel://:s3cret@h:port/main", "redis+sentinel://"),
            ("redis+sentinel://:s3cret@h,,i/main", "redis+sentinel://"),
            ("redis+sentinel://:s3cret@/main", "redis+sentinel://"),
            ("redis+sentinel://:s3cret@h/main/x", "redis+sentinel://"),
            (
                "redis+sentinel://h/m?sentinel_user=s3cret",
                "sentinel_password",
            ),
            ("redis+sentinel://h/m?password=s3cret", "sentinel_password"),
            ("redis+sentinel://1,2,3,4,5,6,7,8,9,0/m", "the maximum is 9"),
            ("unix+cluster://:s3cret@h?tag=a", "unknown scheme"),
            ("redis+cluster://:s3cret@h", "tag=NAME"),
            ("redis+cluster://:s3cret@h?tag=", "tag=NAME"),
            ("redis+cluster://:s3cret@h?tag={a}", "tag=NAME"),
            ("redis+cluster://:s3cret@h/x?tag=a", "database"),
            ("redis+cluster://:s3cret@h:port?tag=a", "redis+cluster://"),
            ("redis+cluster://h?tag=a&password=s3cret", "tag=NAME"),
            (
                "redis+cluster://1,2,3,4,5,6,7,8,9,0?tag=a",
                "the maximum is 9",
            ),
        ] {
            let problem = NodeUrl::parse(url).err().unwrap_or_else(|| panic!("{url}"));
            let is_reported = problem.contains(expected) && !problem.contains("s3cret");
            assert!(is_reported, "{url}: {problem}");
        }
    }

    #[test]
    fn nothing_is_guessed() {
        for (url, expected) in [
            ("'redis://:s3cret@h'", "begins with '\\''"),
            ("redis://a;redis://:s3cret@b", "commas between them"),
            ("redis://h?family=0?ssl=true", "a second ?"),
            ("redis://h?family=0;ssl=true", "separate parameters with &"),
            (
                "redis://h?init=never",
                "with a file or the builder, set it there",
            ),
            ("redis://h?wait=5&ttl=5s", "has the parameter ttl"),
        ] {
            let problem = NodeUrl::parse(url).unwrap_err();
            let is_reported = problem.contains(expected) && !problem.contains("s3cret");
            assert!(is_reported, "{url}: {problem}");
        }
    }

    #[test]
    fn odd_paths_survive() {
        for (path, url) in [
            (&b"/tmp/a%41"[..], "unix:///tmp/a%2541"),
            (b"/tmp/a?b#c", "unix:///tmp/a%3Fb%23c"),
            (b"/tmp/a b ", "unix:///tmp/a b%20"),
            (b"/tmp/${HOME}", "unix:///tmp/$%7BHOME}"),
            (b"/tmp/\xffx\n", "unix:///tmp/%FFx%0A"),
        ] {
            let parsed = parse(url);
            let path = PathBuf::from(OsString::from_vec(path.to_vec()));
            assert!(parsed.location == ServerLocation::Socket(path));
            assert_eq!(parsed.to_string(), url);
        }
    }

    fn endpoints() -> impl Strategy<Value = Endpoint> {
        let host = prop_oneof![
            "[a-zA-Z0-9][a-zA-Z0-9._-]{0,20}".prop_filter("it is none", |host| host != "0.0.0.0"),
            any::<std::net::Ipv4Addr>().prop_map(|address| address.to_string()),
            any::<std::net::Ipv6Addr>().prop_map(|address| address.to_string()),
            "fe80::[1-9a-f]%[a-z0-9._~-]{1,8}",
        ];
        let is_one = |host: &String| host != "0.0.0.0" && host != "::";
        let host = host.prop_filter("nobody is there", is_one);
        (host, any::<u16>()).prop_map(|(host, port)| Endpoint { host, port })
    }

    fn logins() -> impl Strategy<Value = Option<Login>> {
        let parts = (
            proptest::option::of(any::<String>()),
            proptest::option::of(any::<String>()),
        );
        parts.prop_map(|(user, password)| Login::new(user, password))
    }

    fn places() -> impl Strategy<Value = ServerLocation> {
        let is_tls = any::<bool>().prop_map(|is_tls| is_tls && cfg!(feature = "tls-no-provider"));
        let path = proptest::collection::vec(1_u8.., 0..30)
            .prop_map(|name| PathBuf::from(OsString::from_vec([b"/", &*name].concat())));
        prop_oneof![
            (endpoints(), is_tls.clone())
                .prop_map(|(at, is_tls)| ServerLocation::Host { at, is_tls }),
            path.prop_map(ServerLocation::Socket),
            (
                "[a-zA-Z0-9._-]{1,12}",
                proptest::collection::vec(endpoints(), 1..=MAX_LOCATORS),
                logins(),
                is_tls.clone()
            )
                .prop_map(|(name, sentinels, login, is_tls)| ServerLocation::Service {
                    name,
                    sentinels,
                    login,
                    is_tls
                }),
            (
                "[a-zA-Z0-9._-]{1,32}",
                proptest::collection::vec(endpoints(), 1..=MAX_LOCATORS),
                is_tls
            )
                .prop_map(|(tag, seeds, is_tls)| ServerLocation::Slot {
                    tag,
                    seeds,
                    is_tls
                }),
        ]
    }

    proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(ringlock_test_support::seed()),
            ..Default::default()
        })]

        /// Compares with the `url` crate, which the parser avoids because server names do not need
        /// its IDNA tables.
        #[test]
        fn an_authority_is_read_as_the_standard_says(text in r"[a1:@%.\[\]<_+-]{0,12}") {
            // The URL standard does not support IPv6 zone IDs.
            let host = split_login(&text).1;
            prop_assume!(!(host.starts_with('[') && host.contains('%')));
            let standard = url::Url::parse(&format!("redis://{text}")).ok().and_then(|url| {
                let host = match url.host()? {
                    url::Host::Ipv6(address) => address.to_string(),
                    other => other.to_string(),
                };
                let port = url.port().unwrap_or(PORT);
                let own = super::login(&format!("{}:{}", url.username(), url.password().unwrap_or("")));
                // Server names never contain percent escapes.
                (!host.contains('%') && host != "::").then_some((own, Endpoint { host, port }))
            });
            let (own, host) = split_login(&text);
            let read = endpoint(host, PORT).map(|at| (own.map_or(Ok(None), super::login), at));
            prop_assert_eq!(read.is_some(), standard.is_some());
            prop_assert!(read == standard);
        }

        #[test]
        fn a_printed_url_round_trips(
            place in places(),
            login in logins(),
            database in prop_oneof![Just(0), any::<u64>()],
        ) {
            let url = NodeUrl { location: place, login, database };
            let whole = url.with_logins();
            prop_assert!(!whole.contains("${"), "{}", whole);
            prop_assert!(NodeUrl::parse(&whole) == Ok(url.clone()), "{}", whole);
            let address = NodeUrl::parse(&url.to_string()).unwrap();
            prop_assert!(address.login.is_none());
            prop_assert_eq!(address.to_string(), url.to_string());
            let mut again = address;
            let had_login = again.copy_credentials_from(&url);
            prop_assert!(again == url);
            prop_assert_eq!(had_login, whole != url.to_string());
        }
    }
}
