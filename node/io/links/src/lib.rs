//! Sends requests to the nodes of a cluster, for the daemon and for the command `flowstone`. This
//! crate does not interpret the requests or their responses.
//!
//! A [`Link`] is one connection to one address. It connects at its first use, and reconnects after
//! a failure. [`Links`] holds the links of one shard. `flowstone_client` asks for the API versions
//! and authenticates. Requests and responses are messages of `flowstone_schema` or of
//! `flowstone_wire`. [`http`] calls HTTP servers, such as an OAuth provider, and serves our own HTTP ports.

mod address;
mod connection;
mod error;
pub mod http;
mod link;
mod links;
mod login;
mod lookup;
mod security;
mod tokens;

pub use address::Address;
pub use connection::{CLOSED, IN_FLIGHT_MAX, NOT_KAFKA, Open, describe};
pub use error::CallError;
pub use link::Link;
pub use links::Links;
pub use login::LoginError;
pub use lookup::Names;
pub use security::Security;
pub use tokens::Tokens;
