//! Distributed locks over many Redis or Valkey servers.
//!
//! A consistent-hash ring assigns each key to one server, so that millions of keys spread over as
//! many servers as they need. Keys that must survive the loss of a server use a Redlock quorum
//! instead, with the same calls. Every lease has a *fencing token*, an increasing number by which
//! storage can reject the writes of a stale holder.
//!
//! ```
//! use ringlock::Router;
//!
//! #[tokio::main]
//! async fn main() -> ringlock::Result<()> {
//!     // Five nodes in memory. Real ones: Router::connect("redis://127.0.0.1:6379")
//!     let router = Router::in_memory(5).await?;
//!     router
//!         .scope("orders/42", async |lease| {
//!             println!("locked, with fencing token {}", lease.fence());
//!             Ok(())
//!         })
//!         .await
//! }
//! ```
//!
//! The lease is renewed while the closure runs, and released when it ends, fails, panics or is
//! dropped. If the lease is lost, the closure is stopped before its key expires.
//!
//! # Which call to use
//!
//! | call | use it when | renews | if the lease is lost |
//! |---|---|---|---|
//! | [`scope`](Router::scope) | the work fits in a closure: **the usual choice** | yes | drops the work; [`Error::Lost`], converted to your error type |
//! | [`acquire`](Router::acquire), awaited | the lock must outlive a closure, for example in a struct | unless it names a [`ttl`](Acquire::ttl) | [`Guard::loss`] and [`Guard::lost`] report it |
//! | [`with`](Router::with) | the work must finish even after a loss, or your error type cannot hold an [`Error`] | yes | the work runs on; [`WithError::Lost`], with the output |
//! | [`run`](Router::run) | you only log the work's error, which comes back boxed in [`Error::Work`] | yes | drops the work; [`Error::Lost`] |
//!
//! All four also exist for [a single attempt](Router::try_acquire),
//! [several keys together](Router::acquire_all), [the free keys of a list](Router::try_acquire_some), [semaphores](Router::permits) and
//! [code without async](blocking).
//!
//! # Where to go next
//!
//! | page | contents |
//! |---|---|
//! | [`guide::locking`] | error types, try-lock, semaphores, shutdown |
//! | [`guide::many_keys`] | batches, job queues, partitions, streams of keys |
//! | [`guide`] | the whole manual: servers, modes, TTLs, fencing, operation |
//! | [`guide::guarantees`] | the guarantees, and what they require |
//! | [`Config`] | `ringlock.toml`, and the same in code |
//! | [`rebalancer`] | adding, removing and replacing nodes |
//!
#![doc = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), " or newer, on Unix systems and Windows. Tested on Linux; see the [platforms](guide::guarantees#platforms).")]
// clippy.toml lists the calls that can block.
#![cfg_attr(not(any(test, fuzzing)), warn(clippy::disallowed_methods))]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(not(any(unix, windows)))]
compile_error!("ringlock needs a Unix system or Windows");
#[cfg(all(windows, feature = "cli"))]
compile_error!("the ringlock CLI needs a Unix system: on Windows, build without the feature `cli`");

mod acquire;
pub mod blocking;
mod clock;
mod cluster;
mod config;
mod error;
#[cfg(all(any(test, fuzzing), feature = "redis"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod guide;
mod lease;
mod node;
pub mod rebalancer;
#[cfg(feature = "redis-1-blocking")]
pub mod redis;
mod router;
mod runtime;
mod telemetry;

pub use acquire::election::{Election, Term};
pub use acquire::inspect::{HeldKey, KeyHolder};
pub use acquire::many::{AcquireAll, AcquireMany, AcquireSome, Gathering, GuardSet, Outcomes};
pub use acquire::permits::{AcquirePermit, PermitGuard, Permits};
pub use acquire::watch::Holders;
pub use acquire::{Acquire, Acquiring};
pub use config::{Config, IntoConfig};
pub use error::{Error, Loss, Result};
pub use lease::{Guard, Released, Renewals, ShutdownReport, WithError};
pub use node::MemoryNode;
pub use node::crowd::KeyWaiter;
pub use rebalancer::{Change, Plan, Rebalancer};
use ringlock_proto as proto;
#[doc(inline)]
pub use ringlock_proto::lease::{Fence, Holder, IntoKey, Key};
#[doc(inline)]
pub use ringlock_proto::time::Instant;
pub use router::{Route, Router, RouterBuilder};
#[cfg(feature = "metrics")]
pub use telemetry::histogram_buckets;
pub use telemetry::{HotKey, Stats};
// These are documented in their modules, to keep the front page short.
#[doc(hidden)]
pub use {errors::*, settings::*};

/// What the CLI, the tests and the benchmarks need beyond the API. Any release may change it.
#[doc(hidden)]
pub mod unstable {
    pub use crate::clock::age;
    pub use crate::cluster::startup::config_check::connect_error;
    pub use crate::config::parse_duration;
    pub use crate::runtime::thread::shared_runtimes;

    /// The lock servers, and the trait that they implement.
    pub mod node {
        pub use crate::node::*;
    }
}

/// The causes inside an [`Error`], and the errors of parsing and validation.
///
/// All of them can also be imported from the crate root.
pub mod errors {
    #[doc(inline)]
    pub use ringlock_proto::{
        lease::{FenceError, HandedOverError, KeyError, TtlError},
        membership::topology::TopologyError,
        node::message::{NodeError, NodeErrorKind, ViewIdError},
    };
    #[doc(inline)]
    pub use ringlock_ring::{ParseFormatError, RingError};

    pub use crate::config::ConfigError;
    pub use crate::error::{Cause, KeptOut, NodeCause};
}

/// The parts of a [`Config`], and the arguments of a [`RouterBuilder`].
///
/// All of them can also be imported from the crate root.
pub mod settings {
    #[doc(inline)]
    pub use ringlock_proto::membership::topology::{Override, PermitLimit};
    #[doc(inline)]
    pub use ringlock_ring::Format;

    pub use crate::cluster::ConnectProgress;
    pub use crate::config::{
        Init, NodeConfig, OnDataLoss, OnMismatch, Password, RetainConfig, RingConfig, RouterConfig,
        TlsConfig,
    };
}
