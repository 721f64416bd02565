//! Avro schemas and values.
