//! The field rules. Every secret that a test plants has the word SECRET.

mod avro_encoding;
mod batches;
mod common;
mod coverage;
mod decoding;
mod encryption;
mod fingerprints;
mod json;
mod json_schema;
mod planted;
mod schemas;
mod settings;
