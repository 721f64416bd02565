//! What the records of `_schemas` add up to. This file reads the table, and `replay.rs` changes it.

mod replay;

use std::collections::VecDeque;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use flowstone_formats::framing::SchemaId;
use imbl::{OrdMap, OrdSet};

use crate::ids::UsedIds;
use crate::record::{Key, Record, Skip};
use crate::settings::{Config, Mode};
use crate::stored::{Author, LATEST, StoredSchema};
use crate::subject::{self, ALL_CONTEXTS};

/// The registry at one offset of `_schemas`. A clone shares its memory with the original.
#[derive(Clone, Default)]
pub struct Table {
    /// Each subject has a version.
    pub(crate) subjects: OrdMap<Arc<str>, Arc<Versions>>,
    pub(crate) contexts: OrdMap<Arc<str>, Context>,
    pub(crate) configs: OrdMap<Arc<str>, Arc<Config>>,
    pub(crate) modes: OrdMap<Arc<str>, Mode>,
    pub(crate) used_ids: Option<Arc<UsedIds>>,
    pub(crate) highest_id: u32,
    /// The offsets of the records that replay passed over, by the MD5 of their key.
    pub(crate) skipped: OrdMap<[u8; 16], (i64, Skip)>,
    /// Keys that still have a value in the log, although no entry shows it: other spellings, and versions that CLEAR_SUBJECT removed.
    pub(crate) leftovers: OrdSet<(Key, Box<[u8]>)>,
    /// Replaced whenever a reference may lead to another schema than before.
    pub(crate) links: Arc<()>,
    /// The subject and version of each reference, and then those of the version that has it.
    referrers: OrdSet<(Arc<str>, i32, Arc<str>, u32)>,
    schema_count: usize,
    version_count: usize,
    /// The memory of all entries.
    heap_bytes: usize,
}

/// In ascending order.
pub type Versions = VecDeque<Version>;

#[derive(Clone, Debug)]
pub struct Version {
    pub number: u32,
    pub is_deleted: bool,
    /// Of its own record. Versions with one id share their schema, which has the author of the first.
    pub author: Author,
    pub schema: Arc<StoredSchema>,
    pub offset: i64,
    /// Zero if the record has no time.
    pub time_ms: i64,
    /// The members of the record that this registry does not use, as JSON.
    pub unused: Option<Arc<str>>,
}

impl Version {
    pub fn time(&self) -> Option<i64> {
        Some(self.time_ms).filter(|it| *it != 0)
    }
}

/// The schemas of one context. Soft-deleted versions count everywhere.
#[derive(Clone, Default)]
pub struct Context {
    pub schemas: OrdMap<u32, Arc<StoredSchema>>,
    /// By the first half of the GUID, in ascending order.
    ids_by_guid: OrdMap<u64, Box<[u32]>>,
    /// The outline and the id of each schema.
    outlines: OrdSet<(u32, u32)>,
    /// How many versions of a subject have an id.
    holders: OrdMap<(u32, Arc<str>), u32>,
    /// The ids to which another registry gave several schemas. The oldest record wins, as in Confluent's registry.
    pub duplicates: OrdSet<u32>,
    /// Whether it has a CONTEXT record.
    pub is_declared: bool,
}

impl Context {
    pub fn with_guid(&self, guid: [u8; 16]) -> impl Iterator<Item = &Arc<StoredSchema>> {
        let ids = self.ids_by_guid.get(&first_half(guid)).into_iter().flatten();
        ids.map(|id| &self.schemas[id]).filter(move |schema| schema.guid == guid)
    }

    pub fn with_outline(&self, outline: u32) -> impl Iterator<Item = &Arc<StoredSchema>> {
        self.outlines.range((outline, 0)..=(outline, u32::MAX)).map(|(_, id)| &self.schemas[id])
    }

    /// The subjects that have an id, in order.
    pub fn holders(&self, id: u32) -> impl Iterator<Item = &Arc<str>> {
        let from_id = self.holders.range((id, Arc::<str>::default())..);
        from_id.take_while(move |((it, _), _)| *it == id).map(|((_, subject), _)| subject)
    }
}

/// The size of a table, for metrics.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Counts {
    /// Also soft-deleted subjects.
    pub subjects: usize,
    /// The ids of all contexts.
    pub schemas: usize,
    /// Also soft-deleted versions.
    pub versions: usize,
    /// The records that replay passed over.
    pub unreadable_records: usize,
}

impl Table {
    /// The sizes.
    pub fn counts(&self) -> Counts {
        Counts {
            subjects: self.subjects.len(),
            schemas: self.schema_count,
            versions: self.version_count,
            unreadable_records: self.skipped.len(),
        }
    }

    /// An estimate of the table's memory.
    pub const fn memory_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// The schema with this id or GUID in the context of a subject. It allocates nothing.
    pub fn schema(&self, subject: &str, id: SchemaId) -> Option<&Arc<StoredSchema>> {
        let context = self.contexts.get(subject::context(subject))?;
        match id {
            SchemaId::Number(id) | SchemaId::OfKey(id) => context.schemas.get(&id),
            SchemaId::Guid(guid) => {
                let mut all = context.with_guid(guid.to_be_bytes()).peekable();
                let first = all.peek().copied();
                all.find(|it| self.holds(subject, it.id)).or(first)
            }
        }
    }

    /// Whether a version of the subject has this id or GUID. Soft-deleted versions count. It allocates nothing.
    pub fn is_registered(&self, subject: &str, id: SchemaId) -> bool {
        self.schema(subject, id).is_some_and(|schema| self.holds(subject, schema.id))
    }

    pub(crate) fn holds(&self, subject: &str, id: u32) -> bool {
        let Some((subject, _)) = self.subjects.get_key_value(subject) else { return false };
        self.context_of(subject).holders.contains_key(&(id, subject.clone()))
    }

    /// The context of a subject that exists.
    pub(crate) fn context_of(&self, subject: &str) -> &Context {
        self.contexts.get(subject::context(subject)).expect("each subject has its context")
    }

    /// Empty if the subject does not exist.
    pub(crate) fn versions(&self, subject: &str) -> &Versions {
        static NONE: Versions = VecDeque::new();
        self.subjects.get(subject).map_or(&NONE, |versions| versions)
    }

    /// The versions that are not deleted, the newest first.
    pub(crate) fn live(&self, subject: &str) -> impl Iterator<Item = &Version> + use<'_> {
        self.versions(subject).iter().rev().filter(|it| !it.is_deleted)
    }

    /// A version with a number may be soft-deleted, and [`LATEST`] is not.
    pub(crate) fn version(&self, subject: &str, number: i32) -> Option<&Version> {
        if number == LATEST {
            return self.live(subject).next();
        }
        let versions = self.versions(subject);
        let at = versions.binary_search_by_key(&u32::try_from(number).ok()?, |it| it.number);
        versions.get(at.ok()?)
    }

    /// The subjects that a search for this prefix has to visit. [`has_prefix`] chooses among them.
    pub(crate) fn subjects_near<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<Versions>)> + use<'a> {
        let start = if subject::context(prefix) == ALL_CONTEXTS { "" } else { prefix }.to_owned();
        let from_start = self.subjects.range::<_, str>((Included(&*start), Unbounded));
        from_start.take_while(move |(subject, _)| subject.starts_with(&start))
    }

    /// The versions that refer to this version, each with its subject.
    pub(crate) fn referrers<'a>(
        &'a self,
        subject: &str,
        number: u32,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Version)> + use<'a> {
        let mut by_latest = self.links_to(subject.into(), LATEST).peekable();
        let is_latest = by_latest.peek().is_some()
            && self.version(subject, LATEST).is_some_and(|it| it.number == number);
        let by_latest = by_latest.take_while(move |_| is_latest);
        self.links_to(subject.into(), number as i32).chain(by_latest).map(|(subject, number)| {
            (subject, self.version(subject, number as i32).expect("a referrer exists"))
        })
    }

    fn links_to(&self, subject: Arc<str>, number: i32) -> impl Iterator<Item = (&Arc<str>, u32)> {
        let from = self.referrers.range((subject.clone(), number, Arc::<str>::default(), 0)..);
        from.take_while(move |it| it.0 == subject && it.1 == number).map(|it| (&it.2, it.3))
    }

    /// A tombstone for every spelling of a key. Without one, compaction would bring an older value back.
    pub(crate) fn tombstones(&self, key: &Key) -> Vec<Record> {
        let from_key = self.leftovers.range((key.clone(), Box::<[u8]>::default())..);
        let others = from_key.take_while(|(it, _)| it == key).map(|(_, bytes)| bytes.to_vec());
        others.chain([key.bytes()]).map(|bytes| (bytes, None)).collect()
    }

    /// The versions of a subject that are gone, but that still have a value in the log.
    pub(crate) fn leftover_versions(&self, subject: &str) -> impl Iterator<Item = u32> {
        let from = self.leftovers.range((Key::Schema(subject.into(), 0), Box::<[u8]>::default())..);
        let numbers = from.map_while(move |(key, _)| match key {
            Key::Schema(it, number) if **it == *subject => Some(*number),
            _ => None,
        });
        numbers.filter(move |number| self.version(subject, *number as i32).is_none())
    }

    /// Whether the last record with this key is unreadable.
    pub(crate) fn has_skipped(&self, key: &Key) -> bool {
        self.skipped.contains_key(&md5::compute(key.bytes()).0)
    }
}

pub fn has_prefix(subject: &str, prefix: &str) -> bool {
    let (context, name) = subject::split(subject);
    let (wanted, start) = subject::split(prefix);
    (wanted == ALL_CONTEXTS || wanted == context) && name.starts_with(start)
}

const fn first_half(guid: [u8; 16]) -> u64 {
    (u128::from_be_bytes(guid) >> 64) as u64
}
