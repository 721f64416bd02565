//! The three formats of the schema registry: Avro, Protobuf and JSON Schema (docs/schema-registry.md).
//!
//! Bytes in, bytes out: no file, socket or clock. [`Schema::compile`] parses a text with the texts that it refers to. The
//! result prints itself, compares itself with another version, and validates and encodes values. [`framing`] reads the id of
//! the schema from a record.
//!
//! Invariants: every loop and recursion over a schema or a value has a limit in [`limits`]. No
//! [`InvalidValue`] quotes a record.

pub mod avro;
mod errors;
pub mod framing;
pub mod json;
pub mod json_tree;
pub mod limits;
pub mod protobuf;
mod schema;
pub mod varint;

pub use errors::{Incompatibility, InvalidSchema, InvalidValue, NotEncoded, TooComplex};
pub use limits::Effort;
pub use protobuf::Rendering;
pub use schema::{Form, Format, NULL_VALUE, Payload, Reference, Schema};
