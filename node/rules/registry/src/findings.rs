//! The records that would not carry over from another registry, for `flowstone registry check`. `takeover.rs` has the rest.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::compiled::{Sources, missing};
use crate::record::Skip;
use crate::settings::{Mode, RULE_SETS, UNSUPPORTED, is_turned_on};
use crate::table::Table;

/// One thing that this registry treats otherwise than the registry that wrote it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The kind.
    pub kind: FindingKind,
    /// Such as `offset 7` or `subject orders-value version 2`.
    pub place: String,
    /// What was found, and what follows from it.
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}

/// The kind of a [`Finding`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FindingKind {
    /// A record that replay passes over.
    UnreadableRecord,
    /// A schema that does not compile. It is still served.
    UnreadableSchema,
    /// An id with several schemas.
    DuplicateId,
    /// A reference to a version that does not exist.
    MissingReference,
    /// A rule set of a version or a config.
    RuleSet,
    /// A subject that stands for another subject.
    Alias,
    /// Another config, mode or property without effect.
    UnsupportedSetting,
    /// A record of an association, an exporter, a key or another feature.
    UnsupportedRecord,
    /// No record has the global compatibility level.
    DefaultLevel,
    /// The latest version of a subject could not be registered as its next version.
    RefusedVersion,
    /// The same, because of the subject's compatibility level.
    IncompatibleVersion,
    /// The latest version of a subject would be refused under a new subject.
    InvalidSchema,
    /// A mode that refuses new versions.
    Mode,
    /// An id with different schemas in several contexts.
    SharedId,
    /// A context besides the default one.
    Context,
    /// A JSON schema with references.
    JsonReference,
    /// A Protobuf text in the spelling of the brokers.
    ProtobufText,
    /// No schema has the highest id.
    HighestId,
}

impl FindingKind {
    /// Its name in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::UnreadableRecord => "unreadable-record",
            Self::UnreadableSchema => "unreadable-schema",
            Self::DuplicateId => "duplicate-id",
            Self::MissingReference => "missing-reference",
            Self::RuleSet => "rule-set",
            Self::Alias => "alias",
            Self::UnsupportedSetting => "unsupported-setting",
            Self::UnsupportedRecord => "unsupported-record",
            Self::DefaultLevel => "default-level",
            Self::RefusedVersion => "refused-version",
            Self::IncompatibleVersion => "incompatible-version",
            Self::InvalidSchema => "invalid-schema",
            Self::Mode => "mode",
            Self::SharedId => "back-shared-id",
            Self::Context => "back-context",
            Self::JsonReference => "back-json",
            Self::ProtobufText => "back-protobuf",
            Self::HighestId => "back-highest-id",
        }
    }
}

impl Table {
    /// Everything that would not carry over, by kind. This compiles every schema.
    pub fn findings(&self) -> Vec<Finding> {
        use FindingKind as Kind;
        let mut findings = Vec::new();
        let mut add = |kind, place: String, message: &str| {
            findings.push(Finding { kind, place, message: message.to_owned() });
        };
        let mut skipped: Vec<_> = self.skipped.values().collect();
        skipped.sort_by_key(|(offset, _)| *offset);
        for (offset, Skip(kind, why)) in skipped {
            add(*kind, format!("offset {offset}"), why);
        }

        let mut failures = BTreeMap::new();
        for (subject, versions) in &self.subjects {
            for version in versions.iter() {
                let place = || format!("subject {subject} version {}", version.number);
                let schema = &version.schema;
                let mut references = schema.references.iter();
                if let Some(it) =
                    references.find(|it| self.version(&it.target, it.version).is_none())
                {
                    add(Kind::MissingReference, place(), &missing(&it.target, it.version).0);
                } else if let Some(why) = failures.entry(Arc::as_ptr(schema)).or_insert_with(|| {
                    let sources = Sources::of(self, &schema.text, &schema.references);
                    sources.and_then(|it| it.compile(schema.format)).err()
                }) {
                    let message = format!(
                        "{why}. The schema is served, but new versions are not compared with it"
                    );
                    add(Kind::UnreadableSchema, place(), &message);
                }
                if schema.rules().is_some() {
                    add(
                        Kind::RuleSet,
                        place(),
                        "the rule set is served, but the subject takes no new versions",
                    );
                }
                if schema.metadata().is_some_and(|it| it.properties.contains_key("__enc__")) {
                    add(
                        Kind::UnsupportedSetting,
                        place(),
                        "sensitive metadata is served encrypted",
                    );
                }
                if self.context_of(subject).duplicates.contains(&schema.id)
                    && !self.context_of(subject).schemas[&schema.id].is_copy_of(schema)
                {
                    let message = format!(
                        "an older record gives id {} to another schema, which is served for that id",
                        schema.id
                    );
                    add(Kind::DuplicateId, place(), &message);
                }
            }
        }

        let place = |setting: &str, scope: &str| {
            if scope.is_empty() {
                format!("global {setting}")
            } else {
                format!("{setting} of {scope}")
            }
        };
        for (scope, config) in &self.configs {
            let turned_on =
                |name: &&str| config.get(*name).is_some_and(|it| is_turned_on(name, it));
            for name in UNSUPPORTED.into_iter().filter(turned_on) {
                let (kind, effect) = match name {
                    "alias" => {
                        (Kind::Alias, "is not followed, and the subject takes no new versions")
                    }
                    _ if RULE_SETS.contains(&name) => {
                        (Kind::RuleSet, "is served, but its subjects take no new versions")
                    }
                    _ => (Kind::UnsupportedSetting, "is served, but has no effect"),
                };
                add(kind, place("config", scope), &format!("{name} {effect}"));
            }
        }
        for (scope, _) in self.modes.iter().filter(|(_, mode)| **mode == Mode::Forward) {
            let message = "FORWARD refuses changes, and forwards nothing";
            add(Kind::UnsupportedSetting, place("mode", scope), message);
        }
        findings.sort_by_key(|finding| finding.kind);
        findings
    }
}
