//! Direct access to a node's server, for `ringlock-bench`.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::Inspector;
use crate::node::redis::connection::address::ConnectTarget;
use crate::proto::node::message::NodeError;

impl Inspector<'_> {
    /// Sends `count` commands that are encoded as RESP, and returns their encoded replies.
    #[doc(hidden)]
    pub async fn send_encoded(
        &mut self,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<u8>, NodeError> {
        self.ask(|out| out.extend_from_slice(commands), count).await
    }

    /// Returns a URL, with the password, by which a plain client reaches this connection's server.
    /// A node in a Redis Cluster has none.
    #[doc(hidden)]
    pub fn direct_url(&self) -> Option<String> {
        let exchange = self.exchange.as_ref()?;
        let address = &self.server.address;
        let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let user = encoded(address.username.as_deref().unwrap_or("default"));
        let password = match &address.password {
            Some(password) => Some(encoded(&password.logins(None).ok()?.first()?.password)),
            None => None,
        };
        let database = address.database;
        let is_tls = match &address.target {
            ConnectTarget::Slot(_) => return None,
            ConnectTarget::Unix(path) => {
                let login = password.map(|password| format!("&user={user}&pass={password}"));
                return Some(format!(
                    "unix://{}?db={database}{}",
                    path.display(),
                    login.unwrap_or_default()
                ));
            }
            ConnectTarget::Tcp { .. } => false,
            ConnectTarget::Tls { .. } => true,
            ConnectTarget::Service(service) => service.is_tls,
        };
        let scheme = if is_tls { "rediss" } else { "redis" };
        let login = password.map(|password| format!("{user}:{password}@"));
        let server = exchange.server.as_ref()?;
        Some(format!(
            "{scheme}://{}{server}/{database}",
            login.unwrap_or_default()
        ))
    }
}
