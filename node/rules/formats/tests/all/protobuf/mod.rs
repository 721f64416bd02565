//! Protobuf schemas and values.
