//! Requests as commands, and replies as answers.

#[cfg(test)]
mod answers;
pub(crate) mod ask;
pub(crate) mod capabilities;
pub(crate) mod command_group;
pub(crate) mod control;
pub(crate) mod decode;
pub(crate) mod encode;
pub(crate) mod key_replies;
pub(crate) mod readers;
pub(crate) mod request;
pub(crate) mod scripts;
pub(crate) mod silence;
pub(crate) mod stamp;
