//! Chooses the URL and credentials for a member. Views contain addresses but no credentials,
//! because anyone with access to a server can read them.

#[cfg(feature = "redis")]
use std::fmt;

use crate::config::origin::Origin;
use crate::config::{Config, NodeConfig};
#[cfg(feature = "redis")]
use crate::config::{expand_variables, node_url::NodeUrl, origin::LoadedFile};

impl Config {
    /// Returns the configuration of the node `name`. If the node is not configured, falls back to
    /// [`reach_at`](Self::reach_at) with `address`.
    #[doc(hidden)]
    pub fn reach(&self, name: &str, address: &str) -> NodeConfig {
        let own = self.named(name).cloned();
        own.unwrap_or_else(|| self.reach_at(name, address))
    }

    /// Returns a configuration for the node `name` at `address`, ignoring any configured address.
    ///
    /// Credentials in `address` are kept. Otherwise a configured node uses its own credentials, and
    /// any other node uses those of the first configured node that has any. Those of a TLS entry
    /// are never used for a plain TCP address.
    ///
    /// Environment variables are expanded when credentials are copied. If the source URL refers to
    /// an unset variable, that URL is returned instead of `address`. Connecting then reports the
    /// missing variable, rather than silently using the default user.
    #[doc(hidden)]
    pub fn reach_at(&self, name: &str, address: &str) -> NodeConfig {
        let own = self.named(name);
        let mut node = NodeConfig::new(name, address);
        node.durable = own.is_some_and(|own| own.durable);
        #[cfg(feature = "redis")]
        let _ = match own {
            Some(own) => copy_credentials(&mut node, own),
            None => self.nodes.iter().any(|by| copy_credentials(&mut node, by)),
        };
        node
    }

    pub(crate) fn named(&self, name: &str) -> Option<&NodeConfig> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the configuration of a process that has no entry for `node`, by name or by address,
    /// and that finds none in its file.
    #[doc(hidden)]
    #[must_use]
    pub fn without_entry_for(&self, node: &NodeConfig) -> Self {
        let mut config = self.clone();
        config.origin = Origin::default();
        config.nodes.retain(|it| it.name != node.name);
        #[cfg(feature = "redis")]
        {
            let is_at_address = at_address_of(node);
            config.nodes.retain(|it| !is_at_address(it));
        }
        config
    }

    /// Returns the entries for the server of `node`. In a list of URLs, entries do not have the
    /// cluster's names.
    #[cfg(feature = "redis")]
    #[doc(hidden)]
    pub fn entries_at_address(&self, node: &NodeConfig) -> impl Iterator<Item = &NodeConfig> {
        let is_at_address = at_address_of(node);
        self.nodes.iter().filter(move |it| is_at_address(it))
    }

    /// Returns an entry that has the server of `node` under another name. A node that is reached
    /// exactly as configured needs none.
    #[cfg(feature = "redis")]
    pub(crate) fn entry_under_other_name(&self, node: &NodeConfig) -> Option<&NodeConfig> {
        if self.nodes.contains(node) {
            return None;
        }
        self.entries_at_address(node)
            .find(|it| it.name != node.name)
    }

    /// Returns the entry of `node`, if it has another server address.
    pub(crate) fn entry_at_other_address(&self, node: &NodeConfig) -> Option<&NodeConfig> {
        #[cfg(feature = "redis")]
        let differs = |entry: &&NodeConfig| parsed(entry).is_some() && !at_address_of(node)(entry);
        #[cfg(not(feature = "redis"))]
        let differs = |_: &&NodeConfig| false;
        self.named(&node.name).filter(differs)
    }

    /// Returns the settings for reaching `entry` like a member that is listed only by its address,
    /// which can fall back on inherited credentials.
    pub(crate) fn with_inherited_credentials(&self, entry: &NodeConfig) -> (Self, NodeConfig) {
        #[cfg(feature = "redis")]
        if let Some(address) = parsed(entry).map(|url| url.to_string()) {
            let mut config = self.clone();
            for own in config.nodes.iter_mut().filter(|it| it.name == entry.name) {
                own.name.clone_from(&address);
            }
            let node = config
                .reach_at(&entry.name, &address)
                .durable(entry.durable);
            return (config, node);
        }
        (self.clone(), entry.clone())
    }

    /// Returns a handle for reloading the credentials of `node`, if the configuration came from a file.
    #[cfg(feature = "redis")]
    pub(crate) fn credentials_file(&self, node: &NodeConfig) -> Option<CredentialsFile> {
        Some(CredentialsFile {
            file: self.origin.file()?.clone(),
            node: node.clone(),
            was_listed: self.named(&node.name).is_some(),
        })
    }
}

/// The file in which to look up the credentials of a node that has joined, rejoined or moved since
/// the configuration was loaded, so that running processes need no restart.
#[cfg(feature = "redis")]
#[derive(Clone, Debug)]
pub(crate) struct CredentialsFile {
    file: LoadedFile,
    node: NodeConfig,
    /// Whether the loaded configuration had an entry with the node's name.
    pub(crate) was_listed: bool,
}

#[cfg(feature = "redis")]
impl CredentialsFile {
    /// Reloads the file and returns the node's entry. An unreadable or invalid file gives `None`,
    /// because it may be in the middle of an update.
    #[expect(clippy::disallowed_methods, reason = "listed in clippy.toml")]
    pub(crate) fn reload(&self) -> Option<NodeConfig> {
        let path = &self.file.path;
        if !path.is_file() || self.was_listed && !self.file.has_changed() {
            return None;
        }
        let config = Config::load(path).ok()?;
        let entry = if self.was_listed {
            // The name may stand for another server by now.
            config.entries_at_address(&self.node).next()
        } else {
            config.named(&self.node.name)
        };
        entry.cloned().filter(|it| !would_expose(it, &self.node))
    }
}

#[cfg(feature = "redis")]
impl fmt::Display for CredentialsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} in {}", self.node.name, self.file.path.display())
    }
}

#[cfg(feature = "redis")]
fn parsed(node: &NodeConfig) -> Option<NodeUrl> {
    NodeUrl::parse(&expand_variables(&node.url).ok()?).ok()
}

/// Returns a predicate for the entries that have the server of `node`.
#[cfg(feature = "redis")]
fn at_address_of(node: &NodeConfig) -> impl Fn(&NodeConfig) -> bool {
    let url = parsed(node);
    move |entry| {
        let urls = parsed(entry).zip(url.as_ref());
        urls.is_some_and(|(one, other)| one.is_same_server(other))
    }
}

/// Returns true if `entry` has its credentials for TLS, and `node` would be sent them without it.
#[cfg(feature = "redis")]
fn would_expose(entry: &NodeConfig, node: &NodeConfig) -> bool {
    let is_tls = |node| parsed(node)?.is_tls();
    (is_tls(entry), is_tls(node)) == (Some(true), Some(false))
}

/// Copies the credentials of `by` to `node`. Returns true if `by` had any, or if the URL of `node`
/// already contains credentials.
#[cfg(feature = "redis")]
fn copy_credentials(node: &mut NodeConfig, by: &NodeConfig) -> bool {
    let place = parsed(node);
    if place.as_ref().is_some_and(|place| place.login.is_some()) {
        return true;
    }
    if would_expose(by, node) {
        return false;
    }
    (node.username, node.password) = (by.username.clone(), by.password.clone());
    let has_options = node.username.is_some() || node.password.is_some();
    let Some(mut place) = place else {
        return has_options;
    };
    let Ok(url) = expand_variables(&by.url) else {
        node.url.clone_from(&by.url);
        return true;
    };
    let is_taken = NodeUrl::parse(&url).is_ok_and(|url| place.copy_credentials_from(&url));
    if is_taken {
        node.url = place.with_logins();
    }
    has_options || is_taken
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;

    #[test]
    fn unconfigured_nodes_are_logged_in_to_as_the_first_user() {
        let config: Config = "[[node]]\nname = \"a\"\nurl = \"redis://a\"\n\
            [[node]]\nname = \"b\"\nurl = \"redis://me:pw@b\"\ndurable = true\n\
            [[node]]\nname = \"c\"\nurl = \"redis://you:pw@c\"\n"
            .parse()
            .unwrap();
        let url = |node: NodeConfig| node.url;
        assert_eq!(url(config.reach("c", "redis://x")), "redis://you:pw@c");
        if cfg!(feature = "tls-no-provider") {
            assert_eq!(url(config.reach("d", "rediss://d:1")), "rediss://me:pw@d:1");
        }
        assert_eq!(
            url(config.reach("d", "unix:///d?db=2")),
            "unix:///d?db=2&user=me&pass=pw"
        );
        assert_eq!(url(config.reach("d", "memory://d")), "memory://d");
        assert_eq!(url(config.reach_at("a", "redis://x")), "redis://x");
        assert_eq!(
            url(config.reach_at("c", "redis://x")),
            "redis://you:pw@x:6379"
        );
        assert_eq!(url(config.reach_at("d", "redis://me@x")), "redis://me@x");
        assert!(config.reach_at("b", "redis://x").durable);
        assert!(!config.reach("d", "redis://x").durable);
    }

    #[test]
    fn users_move_between_the_forms_of_urls() {
        let config: Config = "[[node]]\nname = \"a\"\nurl = \"unix:///a?user=me&pass=${PATH}\"\n\
            [[node]]\nname = \"b\"\nurl = \"redis://:a+b@h/1\"\n\
            [[node]]\nname = \"c\"\nurl = \"redis://bob@h\"\n"
            .parse()
            .unwrap();
        let path = std::env::var("PATH").unwrap();
        let of = |name, address| {
            let node = config.reach_at(name, address);
            let login = NodeUrl::parse(&node.url).unwrap().login.unwrap();
            (login.user, login.password)
        };
        let me = (Some("me".into()), path);
        for (name, address) in [
            ("a", "unix:///x"),
            ("d", "redis://d/2"),
            ("d", "unix:///d%2541"),
        ] {
            assert_eq!(of(name, address), me, "{address}");
        }
        assert_eq!(of("b", "unix:///b"), (None, "a+b".into()));
        assert_eq!(of("b", "unix:///b?pass=other"), (None, "other".into()));
        for address in [
            "unix:///c",
            "redis://x",
            "valkey://x",
            "redis+sentinel://h/m",
        ] {
            assert_eq!(
                of("c", address),
                (Some("bob".into()), String::new()),
                "{address}"
            );
        }
    }

    #[cfg(feature = "tls-no-provider")]
    #[test]
    fn credentials_for_tls_are_not_used_without_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut text = "[[node]]\nname = 'a'\nurl = 'rediss://me:pw@a'\n\
            [[node]]\nname = 'b'\nurl = 'redis://b?ssl=true'\npassword_file = '/b'\n"
            .to_owned();
        std::fs::write(&file, &text).unwrap();
        let config = Config::load(file.path()).unwrap();
        for address in [
            "redis://x",
            "redis+sentinel://x/m",
            "redis+cluster://x?tag=t",
        ] {
            for name in ["a", "b", "c"] {
                assert_eq!(
                    config.reach_at(name, address),
                    NodeConfig::new(name, address)
                );
            }
        }
        assert_eq!(
            config.reach_at("c", "rediss://x").url,
            "rediss://me:pw@x:6379"
        );
        text += "[[node]]\nname = 'c'\nurl = 'rediss://:new@x'\n";
        std::fs::write(&file, text).unwrap();
        let reloaded = |url| {
            config
                .credentials_file(&NodeConfig::new("c", url))?
                .reload()
        };
        assert!(reloaded("redis://x").is_none() && reloaded("rediss://x").is_some());
    }

    #[test]
    fn a_login_that_is_not_there_is_no_other() {
        let config: Config = "[[node]]\nname = \"a\"\nurl = \"redis://me:${RINGLOCK_UNSET}@a\"\n"
            .parse()
            .unwrap();
        for name in ["a", "b"] {
            let url = config.reach_at(name, "redis://x").url;
            assert!(url.contains("${RINGLOCK_UNSET}"), "{url}");
        }
    }

    #[test]
    fn passwords_in_files() {
        let config: Config = "[[node]]\nname = \"a\"\nurl = \"redis://a\"\n\
            username = \"me\"\npassword_file = \"/one\"\n\
            [[node]]\nname = \"b\"\nurl = \"redis://you:pw@b\"\n"
            .parse()
            .unwrap();
        let login = |name, address| {
            let node = config.reach_at(name, address);
            (node.url, node.username, node.password)
        };
        let file = crate::config::Password::file("/one");
        let me = |url: &str| (url.to_owned(), Some("me".to_owned()), Some(file.clone()));
        assert_eq!(login("a", "redis://x"), me("redis://x"));
        assert_eq!(login("c", "unix:///x"), me("unix:///x"));
        let plain = |url: &str| (url.to_owned(), None, None);
        assert_eq!(login("b", "redis://x"), plain("redis://you:pw@x:6379"));
        assert_eq!(login("a", "redis://u:v@x"), plain("redis://u:v@x"));
    }

    #[test]
    fn an_entry_is_found_through_any_common_sentinel_or_seed() {
        let config: Config = "[[node]]\nname = 'a'\nurl = 'redis://a'\n\
            [[node]]\nname = 'b'\nurl = 'redis+sentinel://:x@h,i/main'\n\
            [[node]]\nname = 'c'\nurl = 'redis+cluster://:y@h,i?tag=t'\n"
            .parse()
            .unwrap();
        for (address, expected) in [
            ("redis://a:6379", Some("a")),
            ("redis://a/1", None),
            ("redis+sentinel://j,i/main", Some("b")),
            ("redis+sentinel://j/main", None),
            ("redis+sentinel://h,i/other", None),
            ("redis+cluster://i,h?tag=t", Some("c")),
        ] {
            let entry = config
                .entries_at_address(&NodeConfig::new("a", address))
                .next();
            assert_eq!(entry.map(|it| &*it.name), expected, "{address}");
        }
    }

    #[test]
    fn users_at_sentinels() {
        let config: Config = "[[node]]\nname = \"a\"\n\
            url = \"redis+sentinel://me:pw@h:1,i:2/main/3?sentinel_password=s\"\n"
            .parse()
            .unwrap();
        let url = |address| config.reach_at("d", address).url;
        assert_eq!(
            url("redis+sentinel://j:1,k:2/other"),
            "redis+sentinel://me:pw@j:1,k:2/other?sentinel_password=s"
        );
        assert_eq!(url("redis://d"), "redis://me:pw@d:6379");
    }
}
