//! A schema as `_schemas` has it. All versions with its id share one copy.

use std::sync::{Arc, OnceLock};

use flowstone_formats::Format;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::json::Object;
use crate::metadata::{self, Metadata};
use crate::subject;

/// The version that stands for the newest version that is not deleted.
pub const LATEST: i32 = -1;

/// What a record tells of the registry that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Author {
    /// The record has a time, as those of the brokers have. Confluent's registry adds one only to a record that it writes again.
    Timed,
    /// The record has no time.
    Untimed,
    /// The record also ends with the `schemaType` of Protobuf, as those of Karapace do, and the next Protobuf versions of its subjects.
    Karapace,
}

/// A schema with its id, references, metadata and rule set.
#[derive(Debug)]
pub struct StoredSchema {
    pub(crate) id: u32,
    pub(crate) format: Format,
    pub(crate) author: Author,
    pub(crate) text: Box<str>,
    pub(crate) guid: [u8; 16],
    pub(crate) references: Box<[Reference]>,
    pub(crate) metadata: Option<Box<RawValue>>,
    pub(crate) rule_set: Option<Box<RawValue>>,
    /// A hash of its text for lookups, from the first compilation. It spares later lookups from compiling.
    pub(crate) lookup_hash: OnceLock<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reference {
    pub name: Box<str>,
    /// As it was written, because the GUID depends on it.
    pub subject: Box<str>,
    pub version: i32,
    /// The subject with its context.
    #[serde(skip)]
    pub target: Arc<str>,
}

impl PartialEq for Reference {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.target == other.target && self.version == other.version
    }
}

impl Reference {
    /// Sets the targets, for a schema in this context.
    pub fn qualify(references: &mut [Self], context: &str) {
        for reference in references {
            reference.target = subject::qualified(context, &reference.subject).into();
        }
    }
}

impl StoredSchema {
    /// The format.
    pub const fn format(&self) -> Format {
        self.format
    }

    /// The text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The GUID. Two schemas with the same GUID need not be equal.
    pub const fn guid(&self) -> u128 {
        u128::from_be_bytes(self.guid)
    }

    /// The id within its context.
    pub const fn id(&self) -> u32 {
        self.id
    }

    /// A schema that has no id yet.
    pub(crate) fn new(
        format: Format,
        text: Box<str>,
        references: Box<[Reference]>,
        metadata: Option<Box<RawValue>>,
        rule_set: Option<Box<RawValue>>,
    ) -> Self {
        let mut md5 = md5::Context::new();
        md5.consume(&*text);
        for reference in &references {
            md5.consume(&*reference.name);
            md5.consume(&*reference.subject);
            md5.consume(reference.version.to_be_bytes());
        }
        let hashed_metadata = metadata.as_deref().map(|it| Metadata::parse(it).hashed());
        let hashed_rules =
            rule_set.as_deref().map(|it| metadata::hashed_rules(&metadata::tree(it)));
        for part in [hashed_metadata, hashed_rules].into_iter().flatten() {
            md5.consume([1]);
            md5.consume(part);
        }
        let guid = md5.finalize().0;
        let lookup_hash = OnceLock::new();
        Self {
            id: 0,
            format,
            author: Author::Timed,
            text,
            guid,
            references,
            metadata,
            rule_set,
            lookup_hash,
        }
    }

    /// Whether both are the same, letter by letter.
    pub(crate) fn is_copy_of(&self, other: &Self) -> bool {
        (self.guid, self.format) == (other.guid, other.format)
            && self.text == other.text
            && self.references == other.references
            && self.metadata() == other.metadata()
    }

    pub(crate) fn metadata(&self) -> Option<Metadata> {
        self.metadata.as_deref().map(Metadata::parse)
    }

    /// The meaning of the rule set, if it has rules.
    pub(crate) fn rules(&self) -> Option<String> {
        let rule_set = metadata::tree(self.rule_set.as_deref()?);
        metadata::has_rules(&rule_set).then(|| metadata::hashed_rules(&rule_set))
    }

    /// Adds the members that records and responses share. Older clients take a missing `schemaType` for Avro.
    pub(crate) fn describe(
        &self,
        object: Object,
        references: &[Reference],
        names_avro: bool,
    ) -> Object {
        let names_format = names_avro || self.format != Format::Avro;
        self.annotate(
            object.with_some("schemaType", names_format.then(|| self.format.name())),
            references,
        )
    }

    /// The same without `schemaType`.
    pub(crate) fn annotate(&self, object: Object, references: &[Reference]) -> Object {
        object
            .with_some("references", Some(references).filter(|it| !it.is_empty()))
            .with_some("metadata", self.metadata.as_ref())
            .with_some("ruleSet", self.rule_set.as_ref())
    }

    /// The bytes of the metadata and the rule set.
    pub(crate) fn annotation_bytes(&self) -> usize {
        self.metadata.iter().chain(&self.rule_set).map(|it| heap(it.get().len())).sum()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let reference = |it: &Reference| {
            heap(it.name.len()) + heap(it.subject.len()) + heap(16 + it.target.len())
        };
        heap(16 + size_of::<Self>())
            + heap(self.text.len())
            + heap(size_of_val(&*self.references))
            + self.references.iter().map(reference).sum::<usize>()
            + self.annotation_bytes()
    }
}

/// The memory of an allocation. Allocators round sizes up, by an eighth on average.
pub const fn heap(bytes: usize) -> usize {
    (bytes + bytes / 8).next_multiple_of(8)
}
