//! Reads the bodies of requests. Unknown members are ignored, and a null member counts as a missing one, except in a config.

use std::collections::BTreeMap;

use flowstone_formats::Format;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::compiled::too_many_references;
use crate::limits::{BODY_BYTES_MAX, REFERENCES_MAX, SETTING_BYTES_MAX};
use crate::metadata::{self, Metadata};
use crate::response::{ApiError, code};
use crate::settings::{Config, LEVEL, Level, METADATA, Mode, RULE_SETS, UNSUPPORTED};
use crate::stored::Reference;

/// A schema to register, to look up or to check.
#[derive(Debug)]
pub struct Posted {
    pub format: Format,
    /// Empty if the request only changes the metadata of the latest version.
    pub text: String,
    pub references: Vec<Reference>,
    pub metadata: Option<Metadata>,
    /// The meaning of the rule set, if it has rules.
    pub rules: Option<String>,
    pub id: Option<i64>,
    /// [`crate::stored::LATEST`] asks for the next version, unless the latest version has this schema.
    pub version: Option<i64>,
}

pub fn schema(body: &[u8], context: &str) -> Result<Posted, ApiError> {
    let body = Members::parse(body)?;
    let tag_members = ["schemaTagsToAdd", "schemaTagsToRemove", "propagateSchemaTags"];
    for name in tag_members {
        if body.small(name)?.is_some_and(|it| it == true || it.get(0).is_some()) {
            return Err(ApiError::unsupported(name));
        }
    }
    let format = match body.get::<String>("schemaType")?.filter(|it| !it.is_empty()) {
        None => Format::Avro,
        Some(name) => Format::named(&name).ok_or_else(|| {
            ApiError::invalid_schema("the schemaType must be AVRO, PROTOBUF or JSON")
        })?,
    };
    let references = body.get::<Vec<&RawValue>>("references")?.unwrap_or_default();
    if references.len() > REFERENCES_MAX {
        return Err(ApiError::invalid_schema(too_many_references()));
    }
    let mut references = references.into_iter().map(reference).collect::<Result<Vec<_>, _>>()?;
    Reference::qualify(&mut references, context);
    let text = body.get::<String>("schema")?.filter(|it| !it.trim().is_empty());
    let rule_set = body.object("ruleSet")?.filter(metadata::has_rules);
    Ok(Posted {
        format,
        text: text.unwrap_or_default(),
        references,
        metadata: body.object("metadata")?.as_ref().map(Metadata::of),
        rules: rule_set.as_ref().map(metadata::hashed_rules),
        id: body.integer("id")?.filter(|id| *id != -1),
        version: body.integer("version")?.filter(|version| *version != 0),
    })
}

fn reference(raw: &RawValue) -> Result<Reference, ApiError> {
    let members = Members::parse(raw.get().as_bytes())?;
    let version = members.integer("version")?.and_then(|it| i32::try_from(it).ok());
    match (members.get("name")?, members.get("subject")?, version) {
        (Some(name), Some(subject), Some(version)) => {
            Ok(Reference { name, subject, version, target: "".into() })
        }
        _ => Err(ApiError::invalid_schema("each reference needs a name, a subject and a version")),
    }
}

/// The members of a config that are to change. Null removes a member.
pub fn config(body: &[u8]) -> Result<Config, ApiError> {
    let body = Members::parse(body)?;
    let flags = ["normalize", "validateNewSchemas", "validateFields", "validateRules"];

    let mut update = Config::new();
    for name in flags.into_iter().chain(METADATA).chain(UNSUPPORTED) {
        let value = if flags.contains(&name) {
            body.get::<bool>(name)?.map(Value::Bool)
        } else if METADATA.contains(&name) || RULE_SETS.contains(&name) {
            body.object(name)?
        } else {
            body.get::<String>(name)?.map(Value::String)
        };
        // Confluent's registry could not read back metadata of another shape.
        let value = match value {
            Some(it) if METADATA.contains(&name) => metadata::tree(&Metadata::of(&it).raw()),
            other => other.unwrap_or_default(),
        };
        if body.0.contains_key(name) {
            update.insert(name.to_owned(), value);
        }
    }
    if let Some(level) = body.small("compatibility")?.or(body.small(LEVEL)?) {
        let Some(Level(name)) = Level::of(&level) else {
            let message =
                format!("Invalid compatibility level. Use one of {}.", Level::NAMES.join(", "));
            return Err(ApiError::new(code::INVALID_LEVEL, message));
        };
        update.insert(LEVEL.to_owned(), name.into());
    }
    Ok(update)
}

pub fn mode(body: &[u8]) -> Result<Mode, ApiError> {
    let name = Members::parse(body)?.get::<String>("mode")?;
    let mode = name.as_deref().and_then(Mode::named).filter(|mode| *mode != Mode::Forward);
    let message = "Invalid mode. Use READWRITE, READONLY or IMPORT.";
    mode.ok_or_else(|| ApiError::new(code::INVALID_MODE, message))
}

/// An object whose members are parsed when they are needed.
struct Members<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Members<'a> {
    fn parse(body: &'a [u8]) -> Result<Self, ApiError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(too_large("The request", BODY_BYTES_MAX));
        }
        if matches!(body.trim_ascii(), b"" | b"null") {
            return Err(ApiError::new(code::NO_BODY, "The request needs a JSON object."));
        }
        let invalid =
            |why| ApiError::new(code::BAD_REQUEST, format!("The request is not valid: {why}."));
        serde_json::from_slice(body).map(Self).map_err(invalid)
    }

    fn get<T: Deserialize<'a>>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let Some(raw) = self.0.get(name).copied() else { return Ok(None) };
        serde_json::from_str(raw.get()).map_err(|_| wrong_type(name))
    }

    /// A tree takes many times the memory of its text, so the text has a limit.
    fn small(&self, name: &str) -> Result<Option<Value>, ApiError> {
        if self.0.get(name).is_some_and(|raw| raw.get().len() > SETTING_BYTES_MAX) {
            return Err(too_large(&format!("The member {name}"), SETTING_BYTES_MAX));
        }
        self.get(name)
    }

    fn object(&self, name: &str) -> Result<Option<Value>, ApiError> {
        match self.small(name)? {
            Some(value) if !value.is_object() => Err(wrong_type(name)),
            value => Ok(value),
        }
    }

    /// Confluent's registry also takes a number in quotes.
    fn integer(&self, name: &str) -> Result<Option<i64>, ApiError> {
        let read = |it: Value| it.as_i64().or_else(|| it.as_str()?.parse().ok());
        self.small(name)?.map(|it| read(it).ok_or_else(|| wrong_type(name))).transpose()
    }
}

fn wrong_type(name: &str) -> ApiError {
    ApiError::new(
        code::BAD_REQUEST,
        format!("The member {name} of the request has the wrong type."),
    )
}

pub fn too_large(what: &str, bytes_max: usize) -> ApiError {
    ApiError::new(code::TOO_LARGE, format!("{what} has more than {bytes_max} bytes."))
}
