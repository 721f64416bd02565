//! A key or a value in the framing of a schema registry, as JSON for people to read.

use flowstone_batch::Record;
use serde_json::value::RawValue;

use crate::json_text::JsonText;
use crate::schemas::Schema;
use crate::value::{Encoded, Format};
use crate::{Cause, Part, SchemaId, Schemas, avro, protobuf};

/// Why a key or a value has no JSON.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotDecoded {
    /// It is null, or no serializer of a registry has written it.
    #[error("the bytes do not begin with the id of a schema")]
    NotFramed,
    /// The caller fetches this schema, and calls again.
    #[error("schema {0} was not fetched")]
    SchemaNeeded(SchemaId),
    /// The registry has answered that it does not have the schema.
    #[error("the registry does not have schema {0}")]
    NoSuchSchema(SchemaId),
    /// The bytes do not fit the schema, or the schema cannot be read.
    #[error("{cause} (schema {id}{})", .field.as_ref().map_or_default(|name| format!(", field {name}")))]
    Invalid {
        /// The schema.
        id: SchemaId,
        /// The innermost field that was being read.
        field: Option<String>,
        /// What is wrong.
        cause: Cause,
    },
}

/// A decoded key or value.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Shown {
    /// Valid JSON.
    pub json: String,
    /// The records or the message that it has, if its schema offers several. The JSON does not name them.
    pub types: Vec<String>,
    /// What the JSON lacks, or shows in another form.
    pub warning: Option<String>,
}

/// The key or the value of a record as valid JSON. Its schema tells whether it is Avro, Protobuf or JSON.
pub fn decode(record: &Record, part: Part, schemas: &Schemas) -> Result<Shown, NotDecoded> {
    let bytes = part.of(record).ok_or(NotDecoded::NotFramed)?;
    let id = match part.schema_id(record) {
        // The ids of a registry are positive. A small number of 8 bytes begins like the id 0.
        Some((SchemaId::Number(id) | SchemaId::OfKey(id), _)) if id as i32 <= 0 => None,
        other => other.map(|(id, _)| id),
    };
    let id = id.ok_or(NotDecoded::NotFramed)?;
    let encoded = |format| Encoded::of(record, part, format).map(|it| it.expect("it is not null"));
    let mut out = JsonText::for_value(bytes);
    let written = match schemas.find(id) {
        Ok(Schema::Avro(schema)) => {
            encoded(Format::Avro).and_then(|it| avro::decode(it.payload, schema, &mut out))
        }
        Ok(Schema::Protobuf(schema)) => encoded(Format::Protobuf)
            .and_then(|it| protobuf::decode(it.payload, schema, &it.indexes, &mut out)),
        Ok(Schema::Json(_)) => {
            encoded(Format::FramedJson).and_then(|it| json(it.payload, &mut out))
        }
        Ok(Schema::Missing | Schema::Invalid(_)) => return Err(NotDecoded::NoSuchSchema(id)),
        Err(Cause::SchemasNeeded(_)) => return Err(NotDecoded::SchemaNeeded(id)),
        Err(cause) => Err(cause),
    };
    match written {
        Ok(()) => Ok(out.finish()),
        Err(cause) => Err(NotDecoded::Invalid { id, field: out.field.map(str::to_owned), cause }),
    }
}

fn json(payload: &[u8], out: &mut JsonText<'_>) -> Result<(), Cause> {
    if let Ok(json) = serde_json::from_slice::<&RawValue>(payload) {
        out.raw(json);
        return Ok(());
    }
    let quoted = quote_non_finite(payload);
    out.raw(serde_json::from_slice::<&RawValue>(&quoted).map_err(|_| Cause::Malformed("JSON"))?);
    out.warn(|| "NaN and Infinity are not JSON, and are shown as strings".to_owned());
    Ok(())
}

/// Python's serializer writes these numbers without quotes.
fn quote_non_finite(mut rest: &[u8]) -> Vec<u8> {
    let mut json = Vec::with_capacity(rest.len());
    let mut is_in_string = false;
    while let Some(&first) = rest.first() {
        let words: [&[u8]; 3] = [b"NaN", b"Infinity", b"-Infinity"];
        if let Some(word) = words.into_iter().find(|it| !is_in_string && rest.starts_with(it)) {
            json.extend([b"\"", word, b"\""].concat());
            rest = &rest[word.len()..];
            continue;
        }
        is_in_string ^= first == b'"';
        let taken;
        (taken, rest) = rest.split_at(rest.len().min(if first == b'\\' { 2 } else { 1 }));
        json.extend_from_slice(taken);
    }
    json
}
