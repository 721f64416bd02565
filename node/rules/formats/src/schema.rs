//! A compiled schema of any format.

use crate::limits::SCHEMA_BYTES_MAX;
use crate::{
    Effort, Incompatibility, InvalidSchema, InvalidValue, NotEncoded, Rendering, TooComplex, avro,
    json, protobuf,
};

/// The JSON of a whole key or value that has a schema and is null. A plain `null` means a record without a key or a value.
pub const NULL_VALUE: &str = r#"{"@null":null}"#;

/// The format of a schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

impl Format {
    /// All formats.
    pub const ALL: [Self; 3] = [Self::Json, Self::Protobuf, Self::Avro];

    /// Its `schemaType` in the REST API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// The format with this `schemaType`.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name() == name)
    }
}

/// A schema that another schema refers to.
#[derive(Clone, Copy, Debug)]
pub struct Reference<'a> {
    /// Avro's full name, Protobuf's import path, or the target of a `$ref`.
    pub name: &'a str,
    /// The schema's text.
    pub text: &'a str,
}

/// A way to print a schema. Each printed text compiles, with the same references, and then prints the same again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// What the registry stores and serves. Two schemas are the same if these texts are equal.
    Stored,
    /// The same for `normalize=true`: it does not depend on any order that has no meaning.
    Normalized,
    /// For people, with one field on each line.
    Indented,
}

/// A key or a value without its framing.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    /// The message within a Protobuf schema. Other formats have none.
    pub indexes: &'a [usize],
    /// The encoded value.
    pub bytes: &'a [u8],
}

/// A schema with everything that it refers to.
#[derive(Debug)]
pub enum Schema {
    /// See [`Format::Avro`].
    Avro(avro::Schema),
    /// See [`Format::Protobuf`].
    Protobuf(protobuf::Schema),
    /// See [`Format::Json`].
    Json(json::Schema),
}

impl Schema {
    /// Parses a schema. `references` has the direct and the indirect ones, each after those that it refers to.
    ///
    /// A Protobuf text may also be a `FileDescriptorProto` in base64. This accepts what a registry may have stored, so that
    /// its records stay readable. [`Self::check_new`] has the rules for new schemas.
    pub fn compile(
        format: Format,
        text: &str,
        references: &[Reference<'_>],
    ) -> Result<Self, InvalidSchema> {
        if text.len() + references.iter().map(|it| it.text.len()).sum::<usize>() > SCHEMA_BYTES_MAX
        {
            let why =
                format!("the schema and its references have more than {SCHEMA_BYTES_MAX} bytes");
            return Err(InvalidSchema(why));
        }
        match format {
            Format::Avro => avro::Schema::compile(text, references).map(Self::Avro),
            Format::Protobuf => protobuf::Schema::compile(text, references).map(Self::Protobuf),
            Format::Json => json::Schema::compile(text, references).map(Self::Json),
        }
    }

    /// The format.
    pub const fn format(&self) -> Format {
        match self {
            Self::Avro(_) => Format::Avro,
            Self::Protobuf(_) => Format::Protobuf,
            Self::Json(_) => Format::Json,
        }
    }

    /// Refuses a schema that can be read, but that Confluent's registry would not register.
    pub fn check_new(&self) -> Result<(), InvalidSchema> {
        match self {
            Self::Avro(schema) => schema.check_new(),
            Self::Protobuf(schema) => schema.check_new(),
            Self::Json(schema) => schema.check_new(),
        }
    }

    /// Prints the schema without its references.
    pub fn text(&self, form: Form) -> String {
        match self {
            Self::Avro(schema) => schema.text(form),
            Self::Protobuf(schema) => schema.text(form),
            Self::Json(schema) => schema.text(form),
        }
    }

    /// What a lookup with `normalize=true` compares. It is never stored. It is the normalized text, but without the order between
    /// Protobuf's maps and nested messages, which Confluent's registry does not store.
    pub fn lookup_text(&self) -> String {
        match self {
            Self::Protobuf(schema) => schema.lookup_text(),
            Self::Avro(_) | Self::Json(_) => self.text(Form::Normalized),
        }
    }

    /// The text for `format=serialized`: a `FileDescriptorProto` in base64. Only Protobuf has one.
    pub fn serialized(&self) -> Option<String> {
        match self {
            Self::Protobuf(schema) => Some(schema.serialized(false)),
            Self::Avro(_) | Self::Json(_) => None,
        }
    }

    /// The same for a text that may have lost the option `map_entry`. As in Karapace's descriptors, a field that looks like a
    /// map is not declared to be a list of messages.
    pub fn serialized_with_unmarked_maps(&self) -> Option<String> {
        match self {
            Self::Protobuf(schema) => Some(schema.serialized(true)),
            Self::Avro(_) | Self::Json(_) => None,
        }
    }

    /// The text that another registry stores for this schema, if that registry changes more than the order and the white space.
    pub fn rendered(&self, rendering: Rendering) -> Option<String> {
        match self {
            Self::Protobuf(schema) => Some(schema.rendered(rendering)),
            Self::Json(schema) if rendering == Rendering::KarapaceText => {
                Some(schema.with_numbers_of_karapace())
            }
            Self::Avro(_) | Self::Json(_) => None,
        }
    }

    /// The text for `format=resolved`, which defines the types of its references too. Only Avro has one, unless it is too deep.
    pub fn resolved(&self, form: Form) -> Option<String> {
        match self {
            Self::Avro(schema) => schema.resolved(form),
            Self::Protobuf(_) | Self::Json(_) => None,
        }
    }

    /// Why a consumer with this schema cannot read what `writer` allows. The list is empty if it can.
    pub fn incompatibilities(&self, writer: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        match (self, writer) {
            (Self::Avro(reader), Self::Avro(writer)) => reader.incompatibilities(writer),
            (Self::Protobuf(reader), Self::Protobuf(writer)) => reader.incompatibilities(writer),
            (Self::Json(reader), Self::Json(writer)) => reader.incompatibilities(writer),
            _ => Ok(vec![Incompatibility {
                kind: "SCHEMA_TYPE_CHANGED",
                path: "/".to_owned(),
                description: format!(
                    "the reader's schema is {}, and the writer's is {}",
                    self.format().name(),
                    writer.format().name()
                ),
            }]),
        }
    }

    /// Checks a whole value. A value that cannot be checked within the limits is invalid.
    pub fn validate(&self, payload: Payload<'_>) -> Result<(), InvalidValue> {
        self.validate_within(payload, Effort::UNLIMITED).expect("this effort is enough")
    }

    /// The same. `None` if the verdict needs more than this effort.
    pub fn validate_within(
        &self,
        payload: Payload<'_>,
        effort: Effort,
    ) -> Option<Result<(), InvalidValue>> {
        match self {
            Self::Avro(schema) => schema.validate(payload, effort),
            Self::Protobuf(schema) => Some(schema.validate(payload)),
            Self::Json(schema) => schema.validate(payload, effort),
        }
    }

    /// The name that `RecordNameStrategy` gives the subject of this value.
    pub fn record_name(&self, payload: Payload<'_>) -> Option<&str> {
        match self {
            Self::Avro(schema) => schema.record_name(payload),
            Self::Protobuf(schema) => schema.record_name(payload),
            Self::Json(schema) => schema.record_name(payload),
        }
    }

    /// Encodes JSON in the form that `flowstone consume --decode` prints. Returns the bytes that follow the schema's id, with
    /// Protobuf's message indexes. `name` chooses a Protobuf message, or a record of an Avro union.
    pub fn encode(&self, json: &str, name: Option<&str>) -> Result<Vec<u8>, NotEncoded> {
        let is_null =
            json.contains("@null") && json.split_whitespace().collect::<String>() == NULL_VALUE;
        let json = if is_null { "null" } else { json };
        match self {
            Self::Avro(schema) => schema.encode(json, name),
            Self::Protobuf(schema) => schema.encode(json, name),
            Self::Json(schema) => schema.encode(json, name),
        }
    }

    /// An estimate of the memory that the schema takes, which is not too low.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Avro(schema) => schema.memory_bytes(),
            Self::Protobuf(schema) => schema.memory_bytes(),
            Self::Json(schema) => schema.memory_bytes(),
        }
    }
}
