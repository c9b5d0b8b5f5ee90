//! Chooses the credentials for a new connection.
//!
//! A node that the configuration did not name inherits the credentials of another node. Its own may
//! be in the file by now, or in an entry with the same address. For a configured node, an edited
//! file adds credentials to try.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::config::node_url::Login;
use crate::config::{NodeConfig, Password, expand_variables};
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::options::RedisOptions;
use crate::runtime::application::ApplicationContext;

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
        let mut reloaded = None;
        if let Some(file) = &self.later_login
            && let Some(entry) = file.reload()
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

    /// Reads `password`. A callback gets a thread of its own, because it may block.
    pub(super) async fn logins(
        &self,
        password: &Password,
        user: Option<&str>,
    ) -> Result<Vec<Login>, String> {
        if !password.is_callback() {
            return password.logins(user);
        }
        let slot = Arc::clone(&self.password_calls).acquire_owned().await;
        let (password, user) = (password.clone(), user.map(str::to_owned));
        let (application, (sender, logins)) = (ApplicationContext::current(), oneshot::channel());
        let call = move || {
            let _slot = slot;
            let _ = sender.send(application.call(|| password.logins(user.as_deref())));
        };
        let thread = std::thread::Builder::new().name("ringlock-login".into());
        thread
            .spawn(call)
            .map_err(|error| format!("cannot start a thread for the password provider: {error}"))?;
        logins.await.map_err(|_| "the password provider panicked")?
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

    #[test]
    fn an_edited_file_adds_a_user_but_not_the_default_user() {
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
            let all = address.credentials().unwrap().into_iter();
            let users: Vec<_> = all.map(|it| it.username.unwrap_or_default()).collect();
            assert_eq!(users, expected);
        }
    }
}
