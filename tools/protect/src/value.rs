//! The value of one record: the framing of the schema registry, and the reader of its format.

use flowstone_batch::Record;

use crate::fields::{Fields, has_prefix};
use crate::paths::{Action, Node};
use crate::schemas::Schema;
use crate::{Cause, Keys, SchemaId, Schemas, avro, json, protobuf};

/// Newer serializers may put the framing into this header, instead of before the value.
pub(crate) const SCHEMA_HEADER: &[u8] = b"__value_schema_id";
const NOT_FRAMED: Cause = Cause::Malformed("in the framing of a schema registry");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    Json,
    /// JSON in the framing of the registry. Its schema is not needed.
    JsonSchema,
    Avro,
    Protobuf,
}

/// The framing of a record's value, if a header has it.
pub(crate) fn schema_header(record: &Record, format: Format) -> Option<&[u8]> {
    if format == Format::Json || record.value.is_none() {
        return None;
    }
    record.headers.iter().filter(|(name, _)| *name == SCHEMA_HEADER).last()?.1
}

/// Appends what passes of a record's value to `out`. A tombstone passes.
pub(crate) fn rewrite(
    record: &Record,
    format: Format,
    root: &Node,
    schemas: &Schemas,
    fields: &mut Fields<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Cause> {
    let Some(value) = record.value.as_deref() else { return Ok(()) };
    if format == Format::Json {
        return json::rewrite(value, root, fields, out);
    }
    let header = schema_header(record, format);
    let mut rest = header.unwrap_or(value);
    let id = SchemaId::read(&mut rest).ok_or(NOT_FRAMED)?;
    let indexes =
        if format == Format::Protobuf { protobuf::indexes(&mut rest)? } else { Vec::new() };
    let payload = match header {
        Some(_) if rest.is_empty() => value,
        Some(_) => return Err(NOT_FRAMED),
        None => rest,
    };
    out.extend_from_slice(&value[..value.len() - payload.len()]);
    if format == Format::JsonSchema {
        return json::rewrite(payload, root, fields, out);
    }
    match (format, schemas.find(id)?) {
        (Format::Avro, Schema::Avro(schema)) => avro::rewrite(payload, schema, root, fields, out),
        (Format::Protobuf, Schema::Protobuf(schema)) => {
            protobuf::rewrite(payload, schema, &indexes, root, fields, out)
        }
        _ => Err(Cause::NoSuchSchema),
    }
}

/// The value of a record of `topic` with its encrypted fields in clear. `None` if it has no such field.
pub fn decrypt(
    topic: &str,
    record: &Record,
    keys: &Keys,
    schemas: &Schemas,
) -> Result<Option<Vec<u8>>, Cause> {
    let Some(value) = record.value.as_deref().filter(|value| has_prefix(value)) else {
        return Ok(None);
    };
    let (root, mut fields) = (Node::leaf(Action::Decrypt), Fields::new(topic, keys));
    // JSON is first, since it needs no registry.
    for format in [Format::JsonSchema, Format::Json, Format::Avro, Format::Protobuf] {
        let mut out = Vec::with_capacity(value.len());
        match rewrite(record, format, &root, schemas, &mut fields, &mut out) {
            Ok(()) => return Ok(Some(out)),
            Err(cause) if cause.is_fault_of_record() => fields.leave(0),
            Err(cause) => return Err(cause),
        }
    }
    Ok(None)
}
