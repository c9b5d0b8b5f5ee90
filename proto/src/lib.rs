//! The ringlock protocol as pure values and state machines, without clocks, randomness or I/O.
//!
//! Higher layers pass replies and the current time to the [`driver`], and send the requests that it
//! returns. The same code runs in production, in the in-memory nodes, in the simulation and in the
//! model checker. The crate is public for tests and simulators, and any release may change its API.
//!
//! # Terms
//!
//! Labels such as G6 refer to the rules in `docs/PROTOCOL.md`, which also has the full glossary.
//!
//! - A **node** is one Redis primary. A **router** is the client that sends requests to the nodes.
//! - A **lease** is a granted lock with an expiry. Its **entry** is the Redis key on one node,
//!   whose value is the holder's random **token**.
//! - A **fence** is a fencing token, which lets storage reject writes from an earlier holder.
//! - A **view** is a version of the cluster's configuration, numbered by its **epoch**. A **joint**
//!   view has both the old and the new topology of a membership change.
//! - A key's **placement** is its replica **group**, or both groups in a joint view.
//! - A node that may have lost data is **quarantined** under a new random **nonce**, and grants
//!   nothing until it adopts a view that lists this nonce.
//! - A node **vouches** for a lease if it proves that no other client has held the key through it
//!   since the grant.
//!
//! # Modules
//!
//! In suggested reading order:
//!
//! - [`node`]: requests, replies, and how a node executes them
//! - [`quorum`]: replica groups and vote counting
//! - [`operation`]: acquiring, extending and releasing a lock
//! - [`membership`]: views, Paxos, membership changes and bootstrap
//! - [`confirmation`]: evidence that a view is still current
//! - [`lease_record`]: the client-side state of a lease
//! - [`driver`]: applying an operation's results to its lease

pub mod backoff;
pub mod confirmation;
pub mod confusables;
pub mod driver;
pub mod escape;
mod hex;
pub mod lease;
pub mod lease_record;
pub mod membership;
pub mod node;
pub mod operation;
pub mod quorum;
pub mod redact;
pub mod time;
