//! What the configs of a topic ask of the schemas of its records.

use crate::{SubjectNameStrategy, TopicConfig, ValueValidation};

/// The checks of a topic that has any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validation {
    /// `confluent.key.schema.validation`.
    pub checks_key_id: bool,
    /// `confluent.value.schema.validation`.
    pub checks_value_id: bool,
    /// `confluent.key.subject.name.strategy`.
    pub key_strategy: SubjectNameStrategy,
    /// `confluent.value.subject.name.strategy`.
    pub value_strategy: SubjectNameStrategy,
    /// `flowstone.value.validation`.
    pub whole_value: ValueValidation,
}

impl Validation {
    /// Whether any record can make the broker refuse its batch.
    pub fn may_refuse(&self) -> bool {
        self.checks_key_id || self.checks_value_id || self.whole_value == ValueValidation::Refuse
    }
}

impl TopicConfig {
    /// `None` if the topic's records are not checked against schemas.
    pub fn validation(&self) -> Option<Validation> {
        let validation = Validation {
            checks_key_id: self.key_schema_validation,
            checks_value_id: self.value_schema_validation,
            key_strategy: self.key_subject_strategy,
            value_strategy: self.value_subject_strategy,
            whole_value: self.value_validation,
        };
        (validation.may_refuse() || self.value_validation != ValueValidation::Off)
            .then_some(validation)
    }
}
