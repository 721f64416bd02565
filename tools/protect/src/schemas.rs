//! The schemas that the shell has fetched from a registry.

use std::collections::BTreeMap;

use crate::{Cause, SchemaId, avro, json, protobuf};

/// A schema as the registry gives it.
#[derive(Clone, Debug)]
pub struct SchemaText {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub schema_type: String,
    /// Each schema comes after the schemas that it refers to, so the schema itself is last. Avro is JSON. Protobuf is a
    /// `FileDescriptorProto` in base64, which is the registry's `format=serialized`, or the text of a `.proto` file.
    pub texts: Vec<String>,
    /// The name by which each of the other schemas is referred to. Only JSON needs them.
    pub names: Vec<String>,
}

#[derive(Debug)]
pub(crate) enum Schema {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json(json::Schema),
    Missing,
    Invalid(String),
}

/// The schemas of one topic, by their ids.
#[derive(Debug, Default)]
pub struct Schemas(BTreeMap<SchemaId, Schema>);

impl Schemas {
    /// The most schemas that stay after [`Self::trim`].
    const KEPT_MAX: usize = 1000;

    /// Notes the registry's answer. `None` means that the registry does not have the schema.
    pub fn insert(&mut self, id: SchemaId, text: Option<&SchemaText>) {
        let schema = match text.map(|text| (&*text.schema_type, &text.texts, &text.names)) {
            Some(("AVRO", texts, _)) => avro::Schema::parse(texts).map(Schema::Avro),
            Some(("PROTOBUF", texts, _)) => protobuf::Schema::parse(texts).map(Schema::Protobuf),
            Some((_, texts, names)) => json::Schema::parse(texts, names).map(Schema::Json),
            None => Ok(Schema::Missing),
        };
        self.0.insert(id, schema.unwrap_or_else(Schema::Invalid));
    }

    /// Forgets the missing schemas, since the registry may get them. Forgets all if there are too many.
    pub fn trim(&mut self) {
        self.0.retain(|_, schema| !matches!(schema, Schema::Missing));
        if self.0.len() > Self::KEPT_MAX {
            self.0.clear();
        }
    }

    pub(crate) fn find(&self, id: SchemaId) -> Result<&Schema, Cause> {
        match self.0.get(&id) {
            None => Err(Cause::SchemasNeeded([id].into())),
            Some(Schema::Invalid(why)) => Err(Cause::Schema(why.clone())),
            Some(schema) => Ok(schema),
        }
    }
}
