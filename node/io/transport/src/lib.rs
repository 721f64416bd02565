//! A connection to a peer, plain or with TLS.
//!
//! [`Stream`] has the methods of `flowstone_runtime::Connection`. A plain one passes each call on. One with TLS first
//! needs its [`Stream::handshake`].

mod handshake;
mod incoming;
mod patience;
mod rest;
mod secured;
mod stream;

pub use handshake::{HandshakeError, Turns};
pub use rest::Rest;
pub use stream::{Detached, Stream};
