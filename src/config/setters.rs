//! Chainable setters for building a configuration in code.

use std::path::PathBuf;
use std::time::Duration;

use ringlock_ring::Format;

use crate::config::{
    Config, Init, NodeConfig, OnDataLoss, OnMismatch, Password, RingConfig, RouterConfig, TlsConfig,
};
use crate::proto::membership::topology::{Override, PermitLimit};

/// Defines methods that set one field and return `self`.
macro_rules! setters {
    ($($owner:ident { $($field:ident: $type:ty = $value:expr;)* })*) => {$(
        impl $owner {$(
            #[doc = concat!("Sets the field `", stringify!($field), "`.")]
            #[must_use]
            pub fn $field(mut self, $field: $type) -> Self {
                self.$field = $value;
                self
            }
        )*}
    )*};
}

setters! {
    Config {
        router: RouterConfig = router;
        ring: RingConfig = ring;
        tls: TlsConfig = tls;
    }
    RouterConfig {
        replicas: usize = replicas;
        ttl: Duration = ttl;
        max_ttl: Duration = max_ttl;
        view_lease: Duration = view_lease;
        wait: Duration = wait;
        max_hold: Duration = max_hold;
        retain: Duration = retain;
        max_local_handoffs: u32 = max_local_handoffs;
        shared_leases: bool = shared_leases;
        node_timeout: Duration = Some(node_timeout);
        connect_timeout: Duration = connect_timeout;
        key_prefix: impl Into<String> = key_prefix.into();
        namespace: impl Into<String> = namespace.into();
        init: Init = init;
        on_data_loss: OnDataLoss = on_data_loss;
        on_mismatch: OnMismatch = on_mismatch;
        label: impl Into<String> = Some(label.into());
    }
    RingConfig {
        format: Format = format;
        vnodes: u32 = vnodes;
    }
    NodeConfig {
        username: impl Into<String> = Some(username.into());
        password: Password = Some(password);
        weight: u32 = weight;
        zone: impl Into<String> = Some(zone.into());
        host: impl Into<String> = Some(host.into());
        anchor: impl Into<String> = Some(anchor.into());
        durable: bool = durable;
    }
    TlsConfig {
        ca: impl Into<PathBuf> = Some(ca.into());
        certificate: impl Into<PathBuf> = Some(certificate.into());
        key: impl Into<PathBuf> = Some(key.into());
        name: impl Into<String> = Some(name.into());
    }
}

impl Config {
    /// Adds a node.
    #[must_use]
    pub fn node(mut self, node: NodeConfig) -> Self {
        self.nodes.push(node);
        self
    }

    /// Sets the number of replicas for the keys that begin with `prefix`; the longest
    /// match applies.
    #[must_use]
    pub fn override_replicas(mut self, prefix: impl Into<String>, replicas: usize) -> Self {
        let prefix = prefix.into();
        self.overrides.push(Override { prefix, replicas });
        self
    }

    /// Sets the number of permits for each semaphore whose key starts with `prefix`. The longest
    /// matching prefix applies.
    #[must_use]
    pub fn permits(mut self, prefix: impl Into<String>, permits: u16) -> Self {
        let prefix = prefix.into();
        self.permits.push(PermitLimit { prefix, permits });
        self
    }
}
