//! Chooses the credentials for a new connection.
//!
//! A node that the configuration did not name inherits the credentials of another node. Its own may
//! be in the file by now, or in an entry with the same address.

use crate::config::{NodeConfig, Password, expand_variables};
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::options::RedisOptions;

/// The URL parameters with the credentials for sentinels.
const SENTINEL_LOGIN: &str = "sentinel_user and sentinel_password";

/// One set of credentials to try.
pub(super) struct Credentials {
    pub(super) username: Option<String>,
    pub(super) password: Option<Password>,
    /// The source of the credentials, for error messages.
    pub(super) source: String,
}

impl Address {
    /// Returns the credentials to try, in order. Only the last may lack a password, because a server
    /// cannot refuse a login that is not sent.
    ///
    /// # Errors
    /// The node's entry in the configuration is invalid.
    pub(super) fn credentials(&self) -> Result<Vec<Credentials>, String> {
        let reloaded = self
            .later_login
            .as_ref()
            .and_then(|file| Some((file.reload()?, file)));
        let own = match (reloaded, &self.entry_at_address) {
            (Some((entry, file)), _) => {
                let own = self.credentials_of(&entry, &file.to_string())?;
                // Nodes often share their sentinels, so an entry may rely on the inherited login.
                if !self.is_sentinel || own.password.is_some() {
                    return Ok(vec![own]);
                }
                own
            }
            (None, Some(entry)) => self.credentials_of(entry, &format!("node {}", entry.name))?,
            (None, None) => return Ok(vec![self.initial_credentials()]),
        };
        let is_same = (&self.username, &self.password) == (&own.username, &own.password);
        let inherited = (self.password.is_some() && !is_same).then(|| self.initial_credentials());
        let mut all: Vec<_> = std::iter::once(own).chain(inherited).collect();
        all.sort_by_key(|it| it.password.is_none());
        Ok(all)
    }

    /// Returns the credentials that the address was created with.
    fn initial_credentials(&self) -> Credentials {
        let source = match (&self.later_login, &self.password) {
            (Some(file), _) => format!(
                "whether this user may log in, or configure another user for {file}: the file is reloaded for the next attempt"
            ),
            (None, _) if self.is_sentinel => format!("{SENTINEL_LOGIN} in the url"),
            (None, Some(password)) => password.describe_source(),
            (None, None) => "the user, which has no password in the configuration".into(),
        };
        self.with_source(source)
    }

    /// Returns the credentials that `entry` has for this kind of server. `place` names the entry.
    fn credentials_of(&self, entry: &NodeConfig, place: &str) -> Result<Credentials, String> {
        let options = RedisOptions {
            username: entry.username.clone(),
            password: entry.password.clone(),
            ..RedisOptions::default()
        };
        let node = expand_variables(&entry.url).and_then(|url| Self::from_node(&url, &options));
        let node = node.map_err(|problem| format!("{place}: its url {problem}"))?;
        let (chosen, fields) = if self.is_sentinel {
            (node.first_sentinel().unwrap_or(self), SENTINEL_LOGIN)
        } else {
            (&node, "user and password")
        };
        Ok(chosen.with_source(format!("{fields} of {place}")))
    }

    fn with_source(&self, source: String) -> Credentials {
        Credentials {
            username: self.username.clone(),
            password: self.password.clone(),
            source,
        }
    }

    fn first_sentinel(&self) -> Option<&Self> {
        match &self.target {
            ConnectTarget::Service(service) => service.sentinels.all.first(),
            _ => None,
        }
    }
}
