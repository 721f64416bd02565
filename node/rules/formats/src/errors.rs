//! Why a schema or a value is refused.

use crate::limits::COMPARISON_STEPS_MAX;

/// A text that is no schema, or that exceeds a limit. The message names the place and the cause.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSchema(pub String);

/// One reason why a reader's schema cannot read what a writer's schema allows.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind} at {path}: {description}")]
pub struct Incompatibility {
    /// The name that Confluent's registry has for it, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub kind: &'static str,
    /// The field.
    pub path: String,
    /// What differs.
    pub description: String,
}

/// A comparison has no result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the schemas are too complex to compare in {COMPARISON_STEPS_MAX} steps. Split the schema, or set the subject's compatibility to NONE"
)]
pub struct TooComplex;

/// A value that does not fit its schema. Both texts come from the schema and from this crate, and never from the value.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}{cause}", if .field.is_empty() { String::new() } else { format!("field {}: ", .field) })]
pub struct InvalidValue {
    /// The path of the field, such as `items[].price`. It is empty for the whole value. A key of a map is shown as `*`.
    pub field: String,
    /// What is wrong.
    pub cause: String,
}

/// JSON that cannot be written with a schema. The message names the field.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotEncoded(pub String);
