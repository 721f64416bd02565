//! JSON schemas and values.
