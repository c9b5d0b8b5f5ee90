//! Fenced access to data in Redis, through the [`redis`] crate 1.x.
//!
//! [`fenced`](Fenced::fenced) binds a command, a pipeline or a transaction to the fencing token of
//! a lease. If a later holder has used the resource, nothing is applied. Otherwise the effects and
//! replies are the same as without it.
//!
//! **Fence the read too.** A fenced read stores the token, so an earlier holder can no longer
//! change the value between this holder's read and its write. (Holders of shared leases only read,
//! and do not fence: they would reject each other.)
//!
//! ```no_run
//! # async fn example(router: ringlock::Router) -> Result<(), Box<dyn std::error::Error>> {
//! use redis::Cmd;
//! use ringlock::redis::{Fenced, is_late};
//!
//! let client = redis::Client::open("redis://127.0.0.1:6379")?;
//! let mut data = client.get_multiplexed_async_connection().await?;
//! let lease = router.acquire("accounts/42").await?;
//! let balance: Option<i64> = Cmd::get("account:42")
//!     .fenced("account:42", &lease)
//!     .query_async(&mut data)
//!     .await?;
//! let written = Cmd::set("account:42", balance.unwrap_or(0) + 10)
//!     .fenced("account:42", &lease)
//!     .exec_async(&mut data)
//!     .await;
//! match written {
//!     Ok(()) => println!("credited"),
//!     Err(error) if is_late(&error) => println!("a later holder has the account"),
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(()) }
//! ```
//!
//! The commands run in one Lua script. The highest token of `account:42` is stored in the
//! [*fence key*](#the-fence-key) `{account:42}!f`. A [`FencedBatch`] sends the commands of many resources together.
#![doc = include_str!("redis/details.md")]

mod batch;
mod commands;
mod effects;
mod fence_key;
mod node;
mod reply;
mod resp3;
mod script;
mod signatures;
mod source;
mod write;

pub use self::batch::FencedBatch;
pub use self::script::DEFAULT_FENCE_TTL;
pub use self::source::FenceSource;
pub use self::write::{Fenced, FencedWrite, is_late};
