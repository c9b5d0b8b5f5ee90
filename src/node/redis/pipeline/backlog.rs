//! The rest of a partial write, which the node's task sends.

use std::io;

use crate::node::redis::connection::stream::Sender;

/// Bytes that a caller could not write, and how many of them have been written.
#[derive(Default)]
pub(super) struct Backlog {
    bytes: Vec<u8>,
    written: usize,
    pub(super) is_pending: bool,
}

impl Backlog {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            written: 0,
            is_pending: true,
        }
    }

    /// Writes once, or flushes. Cancel safe.
    pub(super) async fn write(&mut self, sender: &mut Sender) -> io::Result<()> {
        if self.written < self.bytes.len() {
            self.written += sender.write(&self.bytes[self.written..]).await?;
        } else {
            sender.flush().await?;
            *self = Self::default();
        }
        Ok(())
    }
}
