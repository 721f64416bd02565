//! Frames, the API table and error codes.
//!
//! Converts the bytes of a frame to a [`Request`], and a response to the byte slices to send. There is no I/O,
//! no clock, and no state between calls.
//!
//! The supported APIs and versions ([`Api`] and its [`Row`]s) and the error codes ([`ErrorCode`]) are defined only here.
//!
//! Decoding allocates no more than a small multiple of the bytes that arrived.

mod api;
mod api_versions;
pub mod client;
pub mod connections;
mod convert;
mod error_code;
pub mod fetch;
pub mod frame;
pub mod lag;
pub mod metadata;
pub mod mirror;
pub mod nodes;
pub mod pipelining;
mod request;
mod response;
pub mod symptoms;
mod table;
#[cfg(test)]
mod tests;
pub mod tiered;
pub mod tombstones;
pub mod traffic;
pub mod undelete;
pub mod usage;

pub use api::{
    Api, ApiRequest, Listener, Need, On, Row, RunsOn, Wait, compatibility_table, permissions_table,
};
pub use api_versions::{
    FinalizedFeature, PeerApi, SupportedFeature, VersionsAnswer, api_versions_error,
    api_versions_response, limit_to_controller,
};
pub use convert::{by_topic, hyphenated, string, topic_name};
pub use error_code::ErrorCode;
pub use flowstone_messages::{self as messages, TopicName};
pub use flowstone_schema::StrBytes;
pub use flowstone_types::Uuid;
pub use request::{DecodeError, ELEMENTS_MAX, Request, RequestHeader, decode};
pub use response::{EncodeError, ReplyTo};
pub use table::{RequestBody, ResponseBody};
