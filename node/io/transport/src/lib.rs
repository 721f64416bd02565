//! A connection to a peer, plain or with TLS.
//!
//! [`Stream`] has the methods of `flowstone_runtime::Connection`. A plaintext stream passes each
//! call to its socket. A TLS stream must first complete [`Stream::handshake`].

mod handshake;
mod incoming;
mod patience;
mod rest;
mod secured;
mod stream;

pub use handshake::{HandshakeError, Turns};
pub use rest::UnsentBytes;
pub use stream::{Detached, Stream};
