//! What an interrupted send has left.

use bytes::Bytes;
use flowstone_runtime::Unsent;
use std::io;
use thiserror::Error;

/// The bytes that an interrupted send has not passed on. The connection works on, and they must be sent next.
#[derive(Debug, Error)]
#[error("the send was interrupted")]
pub struct UnsentBytes {
    /// The end of the TLS records that were begun. They come first, by [`crate::Stream::send_encrypted`].
    pub encrypted: Vec<Bytes>,
    /// The end of the parts that the send was given.
    pub plain: Vec<Bytes>,
}

impl UnsentBytes {
    /// Takes the unsent bytes out of the error of an interrupted send. Any other error is returned.
    pub fn from_error(error: io::Error) -> io::Result<Self> {
        let plain = |Unsent(plain)| Self { encrypted: Vec::new(), plain };
        error.downcast().map(plain).or_else(io::Error::downcast)
    }
}
