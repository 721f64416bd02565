//! Calls to nodes of a cluster, for the daemon and for the command. Knows no API's meaning.
//!
//! A [`Link`] is one connection to one address. It opens when it is first used, and again after it was lost. [`Links`]
//! has those of one shard. `flowstone_client` asks for the API versions and authenticates. Requests and responses are
//! messages of `flowstone_schema` or of `flowstone_wire`. [`http`] calls servers that are no nodes.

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
pub use security::Security;
pub use tokens::Tokens;
