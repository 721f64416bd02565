//! Applies records to the table. Replay checks no precondition, because compaction may have removed the records that met it.

use std::sync::Arc;

use serde_json::Value;

use super::{Context, Table, Version, Versions, first_half};
use crate::outline::outline;
use crate::record::{self, Key, Skip};
use crate::settings::Config;
use crate::stored::{LATEST, StoredSchema, heap};
use crate::subject::{self, GLOBAL_SCOPE};

/// The memory of a map's entry with so many bytes. Nodes are half full when keys arrive in order, and have parents.
const fn entry(bytes: usize) -> usize {
    bytes * 5 / 2
}

/// A context's five maps have a node each.
const CONTEXT_BYTES: usize = 2048;
const SKIPPED_BYTES: usize = entry(56) + 96;

impl Table {
    /// Replays one record. It compiles nothing and never fails: [`Self::findings`] lists what it could not read.
    pub fn apply(&mut self, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        // Karapace writes an empty value for a tombstone.
        let value = value.filter(|it| !matches!(*it, b"" | b"null"));
        let result = match key {
            Some(key) => self.read(offset, key, value),
            None => Err(Skip::unreadable("the record has no key")),
        };
        if result.is_ok() && self.skipped.is_empty() {
            return;
        }
        let digest = md5::compute(key.unwrap_or(&offset.to_be_bytes())).0;
        self.heap_bytes -= self.skipped.remove(&digest).map_or(0, |_| SKIPPED_BYTES);
        if let (Err(skip), Some(_)) = (result, value) {
            self.skipped.insert(digest, (offset, skip));
            self.heap_bytes += SKIPPED_BYTES;
        }
    }

    fn read(&mut self, offset: i64, spelling: &[u8], value: Option<&[u8]>) -> Result<(), Skip> {
        let key = Key::parse(spelling)?;
        match (&key, value) {
            (Key::Schema(subject, number), Some(value)) => {
                let version = record::read_version(subject, *number, offset, value);
                let id = version
                    .as_ref()
                    .map_or_else(|_| record::read_id(value), |it| Some(it.schema.id));
                self.highest_id = self.highest_id.max(id.unwrap_or(0));
                self.put(subject, version?);
            }
            (Key::Schema(subject, number), None) => self.remove(subject, *number),
            (Key::Config(scope), _) => {
                let config = value.map(record::read_config).transpose()?;
                let bytes = |config: &Config| named_bytes(scope) + object_bytes(config);
                self.heap_bytes -= self.configs.remove(scope).map_or(0, |old| bytes(&old));
                if let Some(config) = config {
                    self.heap_bytes += bytes(&config);
                    self.configs.insert(scope.clone(), Arc::new(config));
                }
            }
            (Key::Mode(scope), _) => {
                let mode = value.map(record::read_mode).transpose()?;
                self.heap_bytes -= self.modes.remove(scope).map_or(0, |_| named_bytes(scope));
                if let Some(mode) = mode {
                    self.heap_bytes += named_bytes(scope);
                    self.modes.insert(scope.clone(), mode);
                }
            }
            (Key::Context(name), _) => self.context_mut(name).is_declared = value.is_some(),
            // This registry writes no tombstones for the other kinds, so their spellings do not matter.
            (Key::DeleteSubject(subject), Some(value)) => {
                self.soft_delete(subject, record::read_deletion(value)?);
                return Ok(());
            }
            (Key::ClearSubject(scope), Some(_)) => {
                self.clear(scope);
                return Ok(());
            }
            (Key::Noop, Some(value)) => {
                if let Some(used) = record::read_used_ids(value) {
                    self.highest_id = self.highest_id.max(used.highest());
                    self.used_ids = Some(Arc::new(used));
                }
                return Ok(());
            }
            (Key::DeleteSubject(_) | Key::ClearSubject(_) | Key::Noop, None) => return Ok(()),
        }
        let is_leftover = value.is_some() && key.bytes() != spelling;
        if is_leftover || !self.leftovers.is_empty() {
            self.set_leftover(key, spelling.into(), is_leftover);
        }
        Ok(())
    }

    fn set_leftover(&mut self, key: Key, spelling: Box<[u8]>, is_leftover: bool) {
        let bytes = entry(40) + 2 * heap(spelling.len());
        let leftover = (key, spelling);
        self.heap_bytes -= self.leftovers.remove(&leftover).map_or(0, |_| bytes);
        if is_leftover {
            self.leftovers.insert(leftover);
            self.heap_bytes += bytes;
        }
    }

    fn context_mut(&mut self, name: &str) -> &mut Context {
        if !self.contexts.contains_key(name) {
            self.contexts.insert(name.into(), Context::default());
            self.heap_bytes += CONTEXT_BYTES + name.len();
        }
        self.contexts.get_mut(name).expect("it was just inserted")
    }

    fn put(&mut self, subject: &Arc<str>, mut version: Version) {
        let id = version.schema.id;
        let number = version.number;
        // A rewrite keeps its schema, so that the compiled schema stays valid.
        let known = self.context_mut(subject::context(subject)).schemas.get(&id).cloned();
        if let Some(known) = known.filter(|it| it.is_copy_of(&version.schema)) {
            version.schema = known;
        }
        self.remove(subject, number);

        let subject = self.subjects.get_key_value(subject).map_or(subject, |(it, _)| it).clone();
        let versions = self.subjects.entry(subject.clone());
        let versions =
            Arc::make_mut(versions.or_insert_with(|| Arc::new(Versions::with_capacity(1))));
        self.heap_bytes += version_bytes(&version, &subject, versions.is_empty());
        self.version_count += 1;
        let schema = version.schema.clone();
        let at = versions.partition_point(|it| it.number < number);
        assert!(
            versions.get(at).is_none_or(|it| it.number > number),
            "versions are in ascending order"
        );
        versions.insert(at, version);
        for it in &schema.references {
            self.referrers.insert((it.target.clone(), it.version, subject.clone(), number));
        }
        self.relink(&subject, number);

        let context = self.context_mut(subject::context(&subject));
        *context.holders.entry((id, subject.clone())).or_insert(0) += 1;
        match context.schemas.get(&id).map(|known| Arc::ptr_eq(known, &schema)) {
            None => self.set_schema(&subject, id, Some(&schema)),
            Some(true) if !context.duplicates.contains(&id) => {}
            Some(_) => self.choose_schema(&subject, id),
        }
        self.assert_invariants(&subject, id);
    }

    fn remove(&mut self, subject: &Arc<str>, number: u32) {
        let Ok(at) = self.versions(subject).binary_search_by_key(&number, |it| it.number) else {
            return;
        };
        let versions = Arc::make_mut(self.subjects.get_mut(subject).expect("it has the version"));
        let version = versions.remove(at).expect("it was just found");
        self.heap_bytes -= version_bytes(&version, subject, versions.is_empty());
        self.version_count -= 1;
        if versions.is_empty() {
            self.subjects.remove(subject);
        } else if versions.capacity() > 4 * versions.len() {
            versions.shrink_to_fit();
        }
        for it in &version.schema.references {
            self.referrers.remove(&(it.target.clone(), it.version, subject.clone(), number));
        }
        self.relink(subject, number);

        let id = version.schema.id;
        let context = self.context_mut(subject::context(subject));
        let holder = (id, subject.clone());
        let count = context.holders.get_mut(&holder).expect("each version is counted");
        *count -= 1;
        if *count == 0 {
            context.holders.remove(&holder);
        }
        if context.duplicates.contains(&id) || context.holders(id).next().is_none() {
            self.choose_schema(subject, id);
        }
        self.assert_invariants(subject, id);
    }

    /// Checks the table after a change of a version with this id.
    fn assert_invariants(&self, subject: &str, id: u32) {
        let context = self.context_of(subject);
        let is_held = context.holders(id).next().is_some();
        assert_eq!(
            context.schemas.contains_key(&id),
            is_held,
            "an id has a schema while a version has the id"
        );
        assert!(self.subjects.len() <= self.version_count, "each subject has a version");
    }

    /// Gives an id the schema of its oldest record, or none.
    fn choose_schema(&mut self, subject: &str, id: u32) {
        let versions = self.context_of(subject).holders(id).flat_map(|it| self.versions(it));
        let versions: Vec<&Version> = versions.filter(|it| it.schema.id == id).collect();
        let oldest = versions.iter().min_by_key(|it| it.offset).map(|it| it.schema.clone());
        let is_duplicate = versions.iter().any(|it| !it.schema.is_copy_of(&versions[0].schema));
        let duplicates = &mut self.context_mut(subject::context(subject)).duplicates;
        let _ = if is_duplicate { duplicates.insert(id) } else { duplicates.remove(&id) };
        self.set_schema(subject, id, oldest.as_ref());
    }

    fn set_schema(&mut self, subject: &str, id: u32, schema: Option<&Arc<StoredSchema>>) {
        let context = self.context_mut(subject::context(subject));
        let old = match schema {
            Some(schema) => context.schemas.insert(id, schema.clone()),
            None => context.schemas.remove(&id),
        };
        if let Some(old) = &old {
            let removed = context.outlines.remove(&(outline(old.format, &old.text), id));
            assert!(removed.is_some(), "each schema has its outline");
            let ids = context.ids_by_guid.remove(&first_half(old.guid)).unwrap_or_default();
            let ids: Box<[u32]> = ids.into_iter().filter(|it| *it != id).collect();
            context.ids_by_guid.extend((!ids.is_empty()).then_some((first_half(old.guid), ids)));
        }
        if let Some(schema) = schema {
            assert_eq!(schema.id, id, "a schema is listed under its own id");
            let ids = context.ids_by_guid.entry(first_half(schema.guid)).or_default();
            let (below, above) = ids.split_at(ids.partition_point(|it| *it < id));
            assert_ne!(above.first(), Some(&id), "an id is listed once under its GUID");
            *ids = [below, &[id], above].concat().into();
            context.outlines.insert((outline(schema.format, &schema.text), id));
        }
        let bytes =
            |it: &Arc<StoredSchema>| it.memory_bytes() + entry(8) + entry(16) + entry(24) + heap(4);
        self.heap_bytes += schema.map_or(0, bytes);
        self.heap_bytes -= old.as_ref().map_or(0, bytes);
        self.schema_count += usize::from(schema.is_some());
        self.schema_count -= usize::from(old.is_some());
    }

    /// Notes that a version has changed, in case a reference leads to it.
    fn relink(&mut self, subject: &Arc<str>, number: u32) {
        let is_target = |number| self.links_to(subject.clone(), number).next().is_some();
        if !self.referrers.is_empty() && (is_target(number as i32) || is_target(LATEST)) {
            self.links = Arc::default();
        }
    }

    fn soft_delete(&mut self, subject: &Arc<str>, number_max: u32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        for version in Arc::make_mut(versions).iter_mut().take_while(|it| it.number <= number_max) {
            version.is_deleted = true;
        }
        self.relink(subject, number_max);
    }

    /// Removes the soft-deleted versions of a subject, of a context, or of all contexts. Their records stay in the log.
    fn clear(&mut self, scope: &str) {
        let prefix = if scope == GLOBAL_SCOPE { "" } else { scope };
        let is_subject = !subject::split(scope).1.is_empty();
        let mut cleared = Vec::new();
        for (subject, versions) in self.subjects_near(prefix) {
            if !is_subject || **subject == *scope {
                let deleted = versions.iter().filter(|it| it.is_deleted);
                cleared.extend(deleted.map(|it| (subject.clone(), it.number)));
            }
        }
        for (subject, number) in cleared {
            self.remove(&subject, number);
            let key = Key::Schema(subject, number);
            let spelling = key.bytes().into();
            self.set_leftover(key, spelling, true);
        }
    }
}

/// The only version of a subject also counts the subject. Further versions count twice, because their list grows by doubling.
fn version_bytes(version: &Version, subject: &str, is_only: bool) -> usize {
    let place = if is_only {
        named_bytes(subject) + heap(16 + size_of::<Versions>())
    } else {
        size_of::<Version>()
    };
    place
        + size_of::<Version>()
        + entry(32)
        + version.schema.references.len() * entry(40)
        + version.unused.as_ref().map_or(0, |it| heap(16 + it.len()))
}

/// An entry of a map whose keys are names.
fn named_bytes(name: &str) -> usize {
    entry(24) + heap(16 + name.len())
}

/// A node of a `BTreeMap` has room for eleven members.
fn object_bytes(object: &Config) -> usize {
    let members = object.iter().map(|(name, it)| entry(56) + heap(name.len()) + value_bytes(it));
    640 + members.sum::<usize>()
}

fn value_bytes(value: &Value) -> usize {
    match value {
        Value::Object(object) => object_bytes(object),
        Value::Array(all) => 128 + all.iter().map(|it| 64 + value_bytes(it)).sum::<usize>(),
        Value::String(text) => heap(text.len()),
        _ => 0,
    }
}
