//! Compiles stored schemas with their references, and keeps the results within a limit of memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flowstone_formats::{Format, InvalidSchema, Schema};

use crate::limits::{REFERENCE_DEPTH_MAX, REFERENCES_MAX};
use crate::stored::{Reference, StoredSchema};
use crate::table::Table;

/// The compiled schemas of one broker. Failures are remembered too.
pub struct Compiled {
    bytes_max: usize,
    /// Never held while a schema compiles.
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// By the address of the stored schema.
    entries: BTreeMap<usize, Entry>,
    /// The keys of the entries. The first is the next to be evicted, unless it was used since its last turn.
    queue: VecDeque<usize>,
    bytes: usize,
}

struct Entry {
    /// Keeps the address from being used again.
    stored: Arc<StoredSchema>,
    /// The table's `links` when the references were resolved.
    links: Arc<()>,
    result: Result<Arc<Schema>, InvalidSchema>,
    bytes: usize,
    was_used: bool,
}

impl Compiled {
    /// The newest schema stays even if it alone has more than `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, cache: Mutex::default() }
    }

    /// The result of an earlier [`Self::compile`], if it still holds. This is cheap, and never compiles.
    pub fn get(
        &self,
        table: &Table,
        stored: &Arc<StoredSchema>,
    ) -> Option<Result<Arc<Schema>, InvalidSchema>> {
        let mut cache = self.lock();
        let entry = cache.entries.get_mut(&Arc::as_ptr(stored).addr())?;
        entry.was_used = true;
        let holds = entry.stored.references.is_empty() || Arc::ptr_eq(&entry.links, &table.links);
        holds.then(|| entry.result.clone())
    }

    /// Compiles a schema of the table, unless that was done before. This is too costly for a shard.
    pub fn compile(
        &self,
        table: &Table,
        stored: &Arc<StoredSchema>,
    ) -> Result<Arc<Schema>, InvalidSchema> {
        if let Some(result) = self.get(table, stored) {
            return result;
        }
        let result = Sources::of(table, &stored.text, &stored.references)
            .and_then(|sources| sources.compile(stored.format))
            .map(Arc::new);
        let own_bytes = result.as_ref().map_or_else(|why| why.0.len(), |it| it.memory_bytes());
        let bytes = own_bytes + stored.memory_bytes() + 2 * size_of::<Entry>();
        let key = Arc::as_ptr(stored).addr();
        let links = table.links.clone();
        let entry =
            Entry { stored: stored.clone(), links, result: result.clone(), bytes, was_used: true };
        let evicted = self.lock().insert(key, entry, self.bytes_max);
        drop(evicted); // After the lock is released.
        result
    }

    /// An estimate of the memory of all compiled schemas.
    pub fn memory_bytes(&self) -> usize {
        self.lock().bytes
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cache {
    /// Returns the entries that made room.
    fn insert(&mut self, key: usize, entry: Entry, bytes_max: usize) -> Vec<Entry> {
        self.bytes += entry.bytes;
        let mut evicted = Vec::from_iter(self.entries.insert(key, entry));
        match evicted.first() {
            Some(replaced) => self.bytes -= replaced.bytes,
            None => self.queue.push_back(key),
        }
        while self.bytes > bytes_max && self.entries.len() > 1 {
            let next = self.queue.pop_front().expect("each entry is queued");
            let entry = self.entries.get_mut(&next).expect("each queued key has an entry");
            if std::mem::take(&mut entry.was_used) || next == key {
                self.queue.push_back(next);
            } else {
                self.bytes -= entry.bytes;
                evicted.extend(self.entries.remove(&next));
            }
        }
        evicted
    }
}

/// A text with the texts of everything that it refers to.
pub struct Sources<'a> {
    text: &'a str,
    /// Each after those that it refers to.
    references: Vec<flowstone_formats::Reference<'a>>,
    /// The longest chain of references that starts at each name. As in Confluent's registry, the first use of a name wins.
    heights: BTreeMap<&'a str, usize>,
    /// The bytes that were read, as a measure of work.
    pub bytes: usize,
}

impl<'a> Sources<'a> {
    pub fn of(
        table: &'a Table,
        text: &'a str,
        references: &'a [Reference],
    ) -> Result<Self, InvalidSchema> {
        let mut sources =
            Self { text, references: Vec::new(), heights: BTreeMap::new(), bytes: text.len() };
        sources.add(table, references, 1)?;
        Ok(sources)
    }

    pub fn compile(&self, format: Format) -> Result<Schema, InvalidSchema> {
        Schema::compile(format, self.text, &self.references)
    }

    /// Returns the longest chain that starts at one of the references.
    fn add(
        &mut self,
        table: &'a Table,
        references: &'a [Reference],
        depth: usize,
    ) -> Result<usize, InvalidSchema> {
        let mut highest = 0;
        for Reference { name, target, version, .. } in references {
            self.bytes += name.len() + 1;
            let known = self.heights.get(&**name).copied();
            if depth + known.unwrap_or(1) > REFERENCE_DEPTH_MAX + 1 {
                let why = format!("a chain of references is longer than {REFERENCE_DEPTH_MAX}");
                return Err(InvalidSchema(why));
            }
            if let Some(height) = known {
                highest = highest.max(height);
                continue;
            }
            if self.heights.len() == REFERENCES_MAX {
                return Err(too_many_references());
            }
            let schema =
                &table.version(target, *version).ok_or_else(|| missing(target, *version))?.schema;
            self.heights.insert(name, 0); // Ends a cycle.
            let height = 1 + self.add(table, &schema.references, depth + 1)?;
            self.heights.insert(name, height);
            self.references.push(flowstone_formats::Reference { name, text: &schema.text });
            self.bytes += schema.text.len();
            highest = highest.max(height);
        }
        Ok(highest)
    }
}

pub fn missing(subject: &str, version: i32) -> InvalidSchema {
    InvalidSchema(format!(
        "it refers to version {version} of subject '{subject}', which does not exist"
    ))
}

pub fn too_many_references() -> InvalidSchema {
    InvalidSchema(format!("it refers to more than {REFERENCES_MAX} schemas"))
}
