//! The tests of the formats.

mod avro;
mod json;
mod protobuf;
