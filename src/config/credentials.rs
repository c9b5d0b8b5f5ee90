//! Chooses the URL and credentials for a member. Views contain addresses but no credentials,
//! because anyone with access to a server can read them.

#[cfg(feature = "redis")]
use std::fmt;
#[cfg(feature = "redis")]
use std::path::PathBuf;

use crate::config::{Config, NodeConfig};
#[cfg(feature = "redis")]
use crate::config::{expand_variables, node_url::NodeUrl};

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
    /// any other node uses those of the first configured node that has any.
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

    /// Returns the entry with the address of `node`, unless one has its name. In a list of URLs,
    /// entries do not have the cluster's names.
    #[cfg(feature = "redis")]
    pub(crate) fn entry_at_address(&self, node: &NodeConfig) -> Option<&NodeConfig> {
        if self.named(&node.name).is_some() {
            return None;
        }
        let wanted = address_of(node)?;
        self.nodes
            .iter()
            .find(|it| address_of(it).as_ref() == Some(&wanted))
    }

    /// Returns the settings for reaching `entry` like a member that is listed only by its address,
    /// which can fall back on inherited credentials.
    pub(crate) fn with_inherited_credentials(&self, entry: &NodeConfig) -> (Self, NodeConfig) {
        #[cfg(feature = "redis")]
        if let Some(address) = address_of(entry) {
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

    /// Returns a handle for reloading the credentials of `name`, if the configuration came from a
    /// file that did not list that node.
    #[cfg(feature = "redis")]
    pub(crate) fn credentials_file(&self, name: &str) -> Option<CredentialsFile> {
        let file = self.origin.path().filter(|_| self.named(name).is_none())?;
        Some(CredentialsFile {
            file: file.into(),
            node: name.into(),
        })
    }
}

/// The file in which to look up the credentials of a node that joined after the configuration was
/// loaded, so that running processes need no restart.
#[cfg(feature = "redis")]
#[derive(Clone, Debug)]
pub(crate) struct CredentialsFile {
    file: PathBuf,
    node: String,
}

#[cfg(feature = "redis")]
impl CredentialsFile {
    /// Reloads the file and returns the node's entry. An unreadable or invalid file gives `None`,
    /// because it may be in the middle of an update.
    pub(crate) fn reload(&self) -> Option<NodeConfig> {
        let config = self.file.is_file().then(|| Config::load(&self.file));
        config?.ok()?.named(&self.node).cloned()
    }
}

#[cfg(feature = "redis")]
impl fmt::Display for CredentialsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} in {}", self.node, self.file.display())
    }
}

/// Returns the URL of `node` without credentials.
#[cfg(feature = "redis")]
fn address_of(node: &NodeConfig) -> Option<String> {
    let url = expand_variables(&node.url).and_then(|url| NodeUrl::parse(&url));
    Some(url.ok()?.to_string())
}

/// Copies the credentials of `by` to `node`. Returns true if `by` had any, or if the URL of `node`
/// already contains credentials.
#[cfg(feature = "redis")]
fn copy_credentials(node: &mut NodeConfig, by: &NodeConfig) -> bool {
    let place = expand_variables(&node.url).and_then(|url| NodeUrl::parse(&url));
    if place.as_ref().is_ok_and(|place| place.login.is_some()) {
        return true;
    }
    (node.username, node.password) = (by.username.clone(), by.password.clone());
    let has_options = node.username.is_some() || node.password.is_some();
    let Ok(mut place) = place else {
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
