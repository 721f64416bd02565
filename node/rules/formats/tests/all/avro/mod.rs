//! Avro schemas and values.

mod compatibility;
mod java;
mod limits;
mod mutations;
mod schemas;
mod values;

use flowstone_formats::{Format, InvalidSchema, InvalidValue, Payload, Reference, Schema};

/// The tests write JSON with single quotes.
fn json(text: &str) -> String {
    text.replace('\'', "\"")
}

fn compile(text: &str, references: &[&str]) -> Result<Schema, InvalidSchema> {
    let texts: Vec<_> = references.iter().map(|text| json(text)).collect();
    let references: Vec<_> = texts.iter().map(|text| Reference { name: "other", text }).collect();
    Schema::compile(Format::Avro, &json(text), &references)
}

fn schema(text: &str) -> Schema {
    compile(text, &[]).unwrap()
}

fn record(name: &str, fields: &str) -> String {
    format!("{{'type':'record','name':'{name}','fields':[{fields}]}}")
}

/// The record `R` with one field `f`. `of` is its type, which other members may follow.
fn with_field(of: &str) -> String {
    record("R", &format!("{{'name':'f','type':{of}}}"))
}

fn validate(schema: &Schema, bytes: &[u8]) -> Result<(), InvalidValue> {
    schema.validate(Payload { indexes: &[], bytes })
}
