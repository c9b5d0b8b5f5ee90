//! A server's address, the credentials for it, and the names of keys on it.

use std::fmt;
use std::time::Duration;

use super::Inspector;
use crate::config::node_url::ignored_fields;
use crate::config::timeouts::step_timeout;
use crate::config::{Config, ConfigError, NodeConfig, Password, expand_variables};
use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::required_commands::explain_hang_up;
use crate::node::redis::options::{RedisOptions, permit_names};
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::proto::lease::{Key, Permit};
use crate::proto::membership::cluster_name::DEFAULT_KEY_PREFIX;
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// The user and the password for a server.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    user: Option<String>,
    password: Option<Password>,
}

impl Credentials {
    /// Creates credentials. A `user` of `None` means the default user.
    pub fn new(user: Option<&str>, password: Option<&str>) -> Self {
        Self {
            user: user.map(Into::into),
            password: password.map(Password::written),
        }
    }

    /// Extracts the credentials from a node URL.
    ///
    /// # Errors
    /// Returns a phrase that completes the sentence "its url …".
    pub fn from_url(url: &str) -> Result<Self, String> {
        let address = Address::parse(url, &RedisOptions::default())?;
        Ok(Self {
            user: address.username,
            password: address.password,
        })
    }
}

impl fmt::Debug for Credentials {
    /// Shows only the user.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// A server that can be inspected.
pub struct Server {
    pub(super) address: Address,
    ignored_parameters: Vec<String>,
    /// The options, with the address's hash tag in their names.
    pub(super) options: RedisOptions,
}

impl Server {
    /// Creates a handle for the server at `url`. Uses the key prefix, namespace, TLS settings,
    /// credentials and `connect_timeout` of `options`.
    ///
    /// # Errors
    /// Returns a phrase that completes the sentence "its url …". The phrase does not quote the URL,
    /// which may contain a password.
    pub fn new(url: &str, options: &RedisOptions) -> Result<Self, String> {
        let address = Address::from_node(url, options)?;
        Ok(Self {
            options: options.clone().named_at(&address),
            address,
            ignored_parameters: ignored_fields(url).into_iter().map(Into::into).collect(),
        })
    }

    /// Creates a handle from `credentials` and an address as views store it: a URL without
    /// credentials.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn at(
        address: &str,
        credentials: Credentials,
        options: &RedisOptions,
    ) -> Result<Self, String> {
        let mut server = Self::new(address, options)?;
        server.address.username = credentials.user;
        server.address.password = credentials.password;
        Ok(server)
    }

    /// Creates a handle for a configured node. Returns `None` for a `memory://` node, which exists
    /// only inside its own process and cannot be inspected.
    ///
    /// # Errors
    /// [`ConfigError::Url`].
    pub fn from_config(config: &Config, node: &NodeConfig) -> Result<Option<Self>, ConfigError> {
        let problem = |problem| ConfigError::Url {
            node: node.name.clone(),
            problem,
        };
        let url = expand_variables(&node.url).map_err(problem)?;
        if url.starts_with("memory://") {
            return Ok(None);
        }
        let options = RedisOptions::from_config(config, node);
        Self::new(&url, &options).map(Some).map_err(problem)
    }

    /// Returns true if the key prefix is the application's choice. Another client's lock then cannot be
    /// told from a cached value.
    pub(super) fn may_have_data(&self) -> bool {
        self.key_prefix() != DEFAULT_KEY_PREFIX.as_bytes()
    }

    /// Returns the address, without credentials.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Connects and logs in.
    ///
    /// # Errors
    /// [`NodeErrorKind::Denied`]; [`NodeErrorKind::Unreachable`], after at most
    /// nine tenths of the options' `connect_timeout`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn open(&self) -> Result<Inspector<'_>, NodeError> {
        let attempt = Attempt::begin(self.options.connect_timeout);
        let opening = Exchange::open(&self.address, &attempt);
        let opened = attempt.limit(opening).await;
        Ok(Inspector {
            server: self,
            includes_foreign: false,
            is_read_only: false,
            exchange: Some(opened.unwrap_or_else(|| Err(attempt.timeout_error(&self.address)))?),
        })
    }

    /// See [`explain_hang_up`].
    pub(super) async fn explain_hang_up(&self, error: NodeError) -> NodeError {
        explain_hang_up(
            error,
            &self.address,
            &Attempt::begin(self.options.connect_timeout),
        )
        .await
    }

    /// Checks that the server supports RESP3 client tracking. Without it, waiters fall back to
    /// polling.
    ///
    /// # Errors
    /// Returns the reason that tracking is unavailable.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_tracking(&self) -> Result<(), NodeError> {
        let mut inspector = self.open().await?;
        let write = |out: &mut Vec<u8>| {
            command(out, &[b"HELLO", b"3"]);
            command(out, &[b"CLIENT", b"TRACKING", b"ON"]);
        };
        let answers = inspector.ask(write, 2).await?;
        ErrorReply::first(&answers).map_or(Ok(()), |error| Err(error.explain()))
    }

    /// Checks that the user may run the commands of the wait queues. Changes nothing.
    pub async fn check_wait_queues(&self) -> Result<(), NodeError> {
        let (key, channel) = (self.state("probe"), self.state("r:probe"));
        let commands: [&[&[u8]]; 8] = [
            &[b"ZADD", &key, b"XX", b"0", b""],
            &[b"ZRANGE", &key, b"0", b"0"],
            &[b"ZRANK", &key, b""],
            &[b"ZREM", &key, b""],
            &[b"PUBLISH", &channel, b""],
            // After the reads, because the server would go on counting a tracked key as awaited.
            &[b"CLIENT", b"TRACKING", b"ON", b"OPTOUT"],
            &[b"CLIENT", b"CACHING", b"NO"],
            &[b"SUBSCRIBE", &channel],
        ];
        let write = |out: &mut Vec<u8>| commands.iter().for_each(|parts| command(out, parts));
        let answers = self.open().await?.ask(write, commands.len()).await?;
        let denial = ErrorReply::all(&answers).find(ErrorReply::is_denial);
        denial.map_or(Ok(()), |error| Err(error.explain()))
    }

    /// Returns the command that allows the user to join wait queues.
    pub fn wait_queue_acl(&self) -> String {
        let user = self.address.username.as_deref().unwrap_or("default");
        format!(
            "ACL SETUSER {} &{}!r:* +publish +subscribe +client|caching +zadd +zrange +zrank +zrem",
            user.escape_debug(),
            self.options.namespace
        )
    }

    /// Returns the names of the URL's parameters that ringlock ignores.
    pub fn ignored_parameters(&self) -> &[String] {
        &self.ignored_parameters
    }

    pub(crate) fn key_prefix(&self) -> &[u8] {
        self.options.key_prefix.as_bytes()
    }

    pub(crate) fn database(&self) -> u64 {
        self.address.database
    }

    /// Returns the timeout for each request of an inspector.
    pub(super) fn reply_timeout(&self) -> Duration {
        2 * step_timeout(self.options.connect_timeout)
    }

    pub(crate) fn timeout_error(&self) -> NodeError {
        let message = format!(
            "{} did not answer within {:?}",
            self.address,
            self.reply_timeout()
        );
        NodeError::new(NodeErrorKind::Timeout, message)
    }

    pub(crate) fn state(&self, name: &str) -> Vec<u8> {
        format!("{}!{name}", self.options.namespace).into_bytes()
    }

    pub(crate) fn permit_prefix(&self) -> Vec<u8> {
        permit_names(&self.options.namespace)
    }

    pub(crate) fn queue_prefix(&self) -> Vec<u8> {
        self.state("q:")
    }

    /// Converts the Redis key `name` to a lock key. Returns `None` if it is ringlock's internal
    /// state or not a valid lock key.
    pub(crate) fn key(&self, name: &[u8]) -> Option<Key> {
        if let Some(permit) = name.strip_prefix(&*self.permit_prefix()) {
            return Key::from_permit_name(permit);
        }
        let key = name.strip_prefix(self.key_prefix())?;
        Key::new(key).ok().filter(|_| !self.is_state(name))
    }

    /// Returns the key whose wait queue is `name`.
    pub(crate) fn queued_key(&self, name: &[u8]) -> Option<Key> {
        let key = name.strip_prefix(&*self.queue_prefix())?;
        match key.strip_suffix(b"#*") {
            Some(semaphore) => Some(Key::new(semaphore).ok()?.permit(Permit::Any)),
            None => Key::new(key).ok(),
        }
    }

    /// Returns true if the Redis key `name` is part of ringlock's internal state.
    pub(crate) fn is_state(&self, name: &[u8]) -> bool {
        name.starts_with(&self.state("")) && !name.starts_with(&self.permit_prefix())
    }

    pub(crate) fn name(&self, key: &Key) -> Vec<u8> {
        let prefix = match key.as_permit() {
            None => self.key_prefix().to_vec(),
            Some(_) => self.permit_prefix(),
        };
        [&*prefix, key.as_bytes()].concat()
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Server").field(&self.address()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        let credentials = Credentials::from_url("redis://me:s3cret@h").unwrap();
        assert_eq!(credentials, Credentials::new(Some("me"), Some("s3cret")));
        let server = Server::at("redis://h", credentials.clone(), &RedisOptions::default());
        let shown = format!("{credentials:?}{server:?}");
        assert!(shown.contains("me") && !shown.contains("s3cret"), "{shown}");
    }
}
