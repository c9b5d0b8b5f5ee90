//! Finding the members' servers, and bootstrapping a cluster that has lost its data.

pub(crate) mod alias;
pub(crate) mod bootstrap;
pub(crate) mod silences;
pub(crate) mod surveyor;
