//! The rules of the schema registry: the records of `_schemas`, their table, and Confluent's REST
//! API (docs/schema-registry.md).
//!
//! Pure: no clock, socket, file, randomness or thread. The broker replays the topic into a [`Table`], parses a request into a
//! [`Call`], and lets [`decide`] choose the response and the records. It appends those records only at the table's end offset.
//!
//! Invariants: an id never names two schemas. Any compaction of the records that this crate writes replays to the same answers.
//! Replay compiles nothing. Confluent's registry can read every record, and so can Karapace, except for modes and contexts.

mod access;
mod body;
mod call;
mod compiled;
mod decide;
mod findings;
mod ids;
mod json;
pub mod limits;
mod metadata;
mod outline;
mod record;
mod response;
mod routes;
mod settings;
mod stored;
mod subject;
mod table;
mod takeover;
pub mod validation;

pub use access::{Access, Question};
pub use call::Call;
pub use compiled::Compiled;
pub use decide::{Change, Decision, Situation, Writer, decide, decide_quickly};
pub use findings::{Finding, FindingKind};
pub use flowstone_types::SCHEMAS_TOPIC as TOPIC;
pub use ids::TopicOrigin;
pub use limits::{BATCH_BYTES_MAX, BODY_BYTES_MAX};
pub use response::{ApiError, Response};
pub use stored::StoredSchema;
pub use table::{Counts, Table};
