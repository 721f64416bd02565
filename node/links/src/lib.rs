//! Calls to other nodes of the cluster. Knows no API's meaning.
//!
//! A [`Link`] is one connection to one address. It opens when it is first used, and again after it was lost. [`Links`]
//! has those of one shard. Requests and responses are messages of `flowstone_schema`, so a response never allocates
//! more than arrived. [`http`] calls servers that are no nodes.

mod address;
mod api_versions;
mod connection;
mod error;
pub mod http;
mod link;
mod links;
mod lookup;
mod security;
mod tokens;

pub use address::Address;
pub use api_versions::{ApiVersions, SupportedFeature};
pub use error::CallError;
pub use link::Link;
pub use links::Links;
pub use security::Security;
