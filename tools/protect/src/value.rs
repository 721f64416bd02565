//! The key or the value of one record: the framing of the schema registry, and the reader of its format.

use flowstone_batch::Record;
use flowstone_formats::framing::{Part, message_indexes};

use crate::fields::{Fields, has_prefix};
use crate::paths::{Action, Node};
use crate::schemas::Schema;
use crate::{Cause, Keys, SchemaId, Schemas, avro, json, protobuf};

const NOT_FRAMED: Cause = Cause::Malformed("in the framing of a schema registry");

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    Json,
    /// JSON in the framing of the registry. Its schema is not read.
    FramedJson,
    /// The same, and the result must fit the schema.
    JsonSchema,
    Avro,
    Protobuf,
}

impl Format {
    pub(crate) const fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::FramedJson | Self::JsonSchema)
    }
}

/// A key or a value that is not null.
pub(crate) struct Encoded<'a> {
    /// `None` in the format `json`.
    pub id: Option<SchemaId>,
    /// The message within a Protobuf schema.
    pub indexes: Vec<usize>,
    /// The framing, unless a header has it.
    prefix: &'a [u8],
    pub payload: &'a [u8],
}

impl<'a> Encoded<'a> {
    pub(crate) fn of(
        record: &'a Record,
        part: Part,
        format: Format,
    ) -> Result<Option<Self>, Cause> {
        let Some(bytes) = part.of(record) else { return Ok(None) };
        if format == Format::Json {
            return Ok(Some(Self { id: None, indexes: Vec::new(), prefix: &[], payload: bytes }));
        }
        let (id, mut rest) = part.schema_id(record).ok_or(NOT_FRAMED)?;
        let indexes = if format == Format::Protobuf {
            message_indexes(&mut rest).ok_or(protobuf::MALFORMED)?
        } else {
            Vec::new()
        };
        let payload = part.payload(record, rest).ok_or(NOT_FRAMED)?;
        let prefix = &bytes[..bytes.len() - payload.len()];
        Ok(Some(Self { id: Some(id), indexes, prefix, payload }))
    }
}

/// What passes of a record's key or value. Null passes.
pub(crate) fn rewrite(
    (record, part): (&Record, Part),
    format: Format,
    root: &Node,
    schemas: &Schemas,
    fields: &mut Fields<'_>,
) -> Result<Option<Vec<u8>>, Cause> {
    let Some(Encoded { id, indexes, prefix, payload }) = Encoded::of(record, part, format)? else {
        return Ok(None);
    };
    fields.leave(0); // A refused record ends within a field.
    let mut bytes = Vec::with_capacity(prefix.len() + payload.len());
    bytes.extend_from_slice(prefix);
    let schema = id.filter(|_| format != Format::FramedJson).map(|id| schemas.find(id));
    let out = &mut bytes;
    match (format, schema.transpose()?) {
        (_, None) => json::rewrite(payload, None, root, fields, out),
        (Format::JsonSchema, Some(Schema::Json(schema))) => {
            json::rewrite(payload, Some(schema), root, fields, out)
        }
        (Format::Avro, Some(Schema::Avro(schema))) => {
            avro::rewrite(payload, schema, root, fields, out)
        }
        (Format::Protobuf, Some(Schema::Protobuf(schema))) => {
            protobuf::rewrite(payload, schema, &indexes, root, fields, out)
        }
        _ => Err(Cause::NoSuchSchema),
    }?;
    Ok(Some(bytes))
}

/// The value of a record of `topic` with its encrypted fields in clear. `None` if it has no such field.
pub fn decrypt(
    topic: &str,
    record: &Record,
    keys: &Keys,
    schemas: &Schemas,
) -> Result<Option<Vec<u8>>, Cause> {
    open(record, schemas, &mut Fields::new(topic, keys))
}

pub(crate) fn open(
    record: &Record,
    schemas: &Schemas,
    fields: &mut Fields<'_>,
) -> Result<Option<Vec<u8>>, Cause> {
    if !record.value.as_deref().is_some_and(has_prefix) {
        return Ok(None);
    }
    let root = Node::each_field(Action::Decrypt);
    // JSON is first, since it needs no registry.
    for format in [Format::FramedJson, Format::Json, Format::Avro, Format::Protobuf] {
        match rewrite((record, Part::Value), format, &root, schemas, fields) {
            Err(cause) if cause.is_fault_of_record() => {}
            opened => return opened,
        }
    }
    Ok(None)
}
