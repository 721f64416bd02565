//! Frames, the API table and error codes. This is the only crate that uses kafka-protocol.
//!
//! Converts the bytes of a frame to a [`Request`], and a response to the byte slices to send. There is no I/O,
//! no clock, and no state between calls.
//!
//! Three things are defined only here: the supported APIs and versions ([`Api`] and its [`Row`]s), the shape of
//! each request, and the error codes ([`ErrorCode`]).
//!
//! Decoding a request allocates no more than a small multiple of the bytes that arrived: see `shape.rs`.

mod add_voter;
mod api;
mod api_versions;
pub mod client;
mod convert;
mod declared;
mod error_code;
mod fetch;
pub mod frame;
#[cfg(test)]
mod hostile;
pub mod messages;
pub mod mirror;
mod newest;
pub mod nodes;
pub mod release_4_4;
mod request;
mod response;
mod shape;
pub mod share;
pub mod share_state;
pub mod streams;
pub mod symptoms;
mod table;
pub mod transactions;
pub mod undelete;
pub mod usage;

pub use add_voter::acks_when_committed;
pub use api::{
    Api, ApiRequest, Listener, Need, On, Row, RunsOn, ShardMemory, Wait, compatibility_table,
    permissions_table,
};
pub use api_versions::{
    FinalizedFeature, PeerApi, SupportedFeature, VersionsAnswer, api_versions_error,
    api_versions_response,
};
pub use convert::{by_topic, string, topic_name, uuid_from_wire, uuid_to_wire};
pub use error_code::ErrorCode;
pub use kafka_protocol::messages::TopicName;
pub use kafka_protocol::protocol::StrBytes;
pub use newest::mark_cordoned;
pub use request::{DecodeError, Malformed, Request, RequestHeader, decode};
pub use response::{EncodeError, ReplyTo};
pub use shape::ELEMENTS_MAX;
pub use table::{RequestBody, ResponseBody};
/// An id, as the type of kafka-protocol's messages. Our type is `flowstone_types::Uuid`.
pub use uuid::Uuid;
