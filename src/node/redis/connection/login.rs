//! Chooses the credentials for a new connection.
//!
//! A node that the configuration did not name inherits the credentials of another node. Its own may
//! be in the file by now, or in an entry with the same address. For a configured node, an edited
//! file adds credentials to try.

use std::io;

use crate::config::credentials::CredentialsFile;
use crate::config::{NodeConfig, Password, expand_variables};
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::connection::reread::{Fallback, MAX_FILE_READS, Reread};
use crate::node::redis::options::RedisOptions;
use crate::runtime::application::ApplicationContext;

/// The URL parameters with the credentials for sentinels.
const SENTINEL_LOGIN: &str = "sentinel_user and sentinel_password";

/// The most calls of a password callback that run for one node at a time.
const MAX_PASSWORD_CALLS: usize = 8;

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
    pub(super) async fn credentials(&self) -> Result<Vec<Credentials>, String> {
        let mut reloaded = None;
        if let Some(file) = &self.later_login
            && let Some(entry) = self.reload(file).await
        {
            let own = self.credentials_of(&entry, &file.to_string());
            // The entry of a new node replaces its inherited login. But nodes often share their
            // sentinels, so it may rely on the inherited login for those.
            let inherits = self.is_sentinel && own.as_ref().is_ok_and(|it| it.password.is_none());
            if !file.was_listed && !inherits {
                return Ok(vec![own?]);
            }
            // A user that the application has set in code must not become the default user.
            let keeps_user = file.was_listed && self.username.is_some();
            reloaded = own.ok().filter(|it| it.password.is_some() || !keeps_user);
        }
        let listed = self.entry_at_address.as_ref();
        let listed = listed
            .map(|entry| self.credentials_of(entry, &format!("node {}", entry.name)))
            .transpose()?;
        let initial = Some(self.initial_credentials());
        let mut all: Vec<_> = [listed, initial, reloaded].into_iter().flatten().collect();
        all.sort_by_key(|it| it.password.is_none());
        all.dedup_by_key(|it| (it.username.clone(), it.password.clone()));
        Ok(all)
    }

    async fn reload(&self, file: &CredentialsFile) -> Option<NodeConfig> {
        let file = file.clone();
        #[expect(clippy::disallowed_methods, reason = "runs on a helper")]
        let entry = (self.sources.entry).get(Fallback::LastAnswer, move || Ok(file.reload()));
        entry.await.ok()?
    }

    /// Reads the current value of `password`.
    pub(super) async fn read_password(&self, password: &Password) -> Result<String, String> {
        if let Some(text) = password.fixed() {
            return Ok(text.into());
        }
        let (own, application) = (password.clone(), ApplicationContext::current());
        #[expect(clippy::disallowed_methods, reason = "runs on a helper")]
        let read = move || {
            let get = || own.get().map_err(io::Error::other);
            if own.is_callback() {
                application.with_signals(get)
            } else {
                get()
            }
        };
        let source = self.source_of(password);
        let text = source.get(Fallback::LastAnswer, read).await;
        text.map_err(|error| error.to_string())
    }

    /// Returns true if [`Self::read_password`] can only repeat an earlier value of `password`.
    pub(super) fn is_silent(&self, password: &Password) -> bool {
        password.fixed().is_none() && self.source_of(password).is_silent()
    }

    fn source_of(&self, password: &Password) -> Reread<String> {
        let mut sources = self.sources.passwords.lock();
        if let Some((_, source)) = sources.iter().find(|(known, _)| known == password) {
            return source.clone();
        }
        let source = Reread::new(if password.is_callback() {
            MAX_PASSWORD_CALLS
        } else {
            MAX_FILE_READS
        });
        sources.push((password.clone(), source.clone()));
        source
    }

    /// Returns the credentials that the address was created with.
    fn initial_credentials(&self) -> Credentials {
        let source = match (&self.later_login, &self.password) {
            (Some(file), _) if !file.was_listed => format!(
                "whether this user may log in, or configure another user for {file}: the file is reloaded for the next attempt"
            ),
            _ if self.is_sentinel => format!("{SENTINEL_LOGIN} in the url"),
            (_, Some(password)) => password.describe_source(),
            (_, None) => "the user, which has no password in the configuration".into(),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[tokio::test]
    async fn an_edited_file_adds_a_user_but_not_the_default_user() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |login: &str| {
            let text = format!("[[node]]\nname = 'a'\nurl = 'redis://{login}127.0.0.1'");
            std::fs::write(&file, text).unwrap();
        };
        write("first:pw@");
        let config = Config::load(file.path()).unwrap();
        let node = &config.nodes[0];
        let address =
            Address::from_node(&node.url, &RedisOptions::from_config(&config, node)).unwrap();
        for (login, expected) in [("second:pw@", &["first", "second"][..]), ("", &["first"])] {
            write(login);
            let all = address.credentials().await.unwrap().into_iter();
            let users: Vec<_> = all.map(|it| it.username.unwrap_or_default()).collect();
            assert_eq!(users, expected);
        }
    }
}
