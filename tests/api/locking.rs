//! Acquiring, holding and releasing an exclusive lock.

mod cancel_on_loss;
mod exclusion;
mod fallible_work;
mod fences;
mod free_keys;
mod guards;
mod handing_over;
mod inspection;
mod leases;
mod release_outcome;
mod reserve;
mod retention;
mod scope;
mod stopping;
