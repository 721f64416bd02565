//! Checks the records of a producer's batch against their schemas.
//!
//! A check can stop before any record, and continue there on another thread or with a newer table. It begins with little
//! effort, and moves to the next [`Place`] if a record needs more. So the memory of each place is known in advance.
//!
//! Invariant: no fault has a byte of a record. The first bytes of a value that was not written by a serializer look like an id, so
//! an id is named only if the registry has it.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_batch::{Limits, RECORD_ERRORS_MAX, Record, records};
use flowstone_config::{SubjectNameStrategy, Validation, ValueValidation};
use flowstone_formats::framing::{Part, SchemaId, message_indexes};
use flowstone_formats::{Effort, Format, InvalidSchema, Payload, Schema};

use crate::{Compiled, StoredSchema, Table};

/// The most bytes of a batch that is checked on a shard, also after its decompression.
const SHARD_BATCH_BYTES_MAX: usize = 256 << 10;

/// The same for one value. The time is looked at only between records, and a JSON schema can take 10 microseconds for a byte.
const fn shard_value_bytes_max(format: Format) -> usize {
    match format {
        Format::Avro | Format::Protobuf => 8 << 10,
        Format::Json => 1536,
    }
}

/// For each value on a shard.
const SHARD_EFFORT: Effort = Effort { steps: 100_000, memory_bytes: 1 << 20 };
/// For each record on a thread, at first. A step takes about 15 ns.
const SMALL_EFFORT: Effort = Effort { steps: 1_000_000, memory_bytes: 4 << 20 };
/// The next effort. It suffices for about 2 MB of ordinary JSON.
const LARGE_EFFORT: Effort = Effort { steps: 4_000_000, memory_bytes: 24 << 20 };

/// Where a check runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// Other clients wait, so it compiles nothing and takes only small values.
    Shard,
    /// On a thread that other work needs soon. The memory includes the decompressed record.
    Thread(Effort),
    /// As the only such check of the node, with so much memory. A record that needs more is invalid.
    Alone(usize),
}

impl Place {
    /// The first place after the shard.
    pub const THREAD: Self = Self::Thread(SMALL_EFFORT);

    /// The place for a record that is too large for this one. The last place has `alone_bytes` of memory.
    #[must_use]
    pub fn next(self, alone_bytes: usize) -> Self {
        match self {
            Self::Shard => Self::THREAD,
            Self::THREAD => Self::Thread(LARGE_EFFORT),
            Self::Thread(_) | Self::Alone(_) => Self::Alone(alone_bytes),
        }
    }

    const fn effort(self) -> Effort {
        match self {
            Self::Shard => SHARD_EFFORT,
            Self::Thread(effort) => effort,
            Self::Alone(memory_bytes) => Effort { memory_bytes, ..Effort::UNLIMITED },
        }
    }

    const fn is_last(self) -> bool {
        matches!(self, Self::Alone(_))
    }
}

/// What a check knows of the registry.
pub struct Schemas {
    /// The table.
    pub table: Arc<Table>,
    /// Whether the table has all schemas that were registered before the batch arrived.
    pub is_current: bool,
    /// The compiled schemas.
    pub compiled: Arc<Compiled>,
}

/// Why a check has not reached the end of its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// A record names a schema that a newer table may have.
    UnknownSchema,
    /// The rest is too much for this place.
    Large,
    /// A schema must be compiled, which a shard does not do.
    Uncompiled,
    /// The thread is needed for other work.
    OutOfTime,
}

/// The records that do not fit.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Faults {
    /// How many there are. The check ends when `refused` is full.
    pub count: u64,
    /// The index and the fault of the first records that make the broker refuse the batch.
    pub refused: Vec<(i32, String)>,
    /// The first fault that is only reported.
    pub reported: Option<String>,
}

/// The check of one batch.
pub struct BatchCheck {
    topic: Arc<str>,
    validation: Validation,
    batch: Bytes,
    /// How many records are checked.
    done: usize,
    faults: Faults,
}

/// Why a key or a value does not pass now.
enum Unfit {
    /// It names no schema of its subject.
    Id(String),
    /// Its bytes do not fit that schema.
    Content(String),
    Stop(Stop),
}

impl BatchCheck {
    /// A check that has not begun.
    pub fn new(topic: Arc<str>, validation: Validation, batch: Bytes) -> Self {
        Self { topic, validation, batch, done: 0, faults: Faults::default() }
    }

    /// Checks the records that are left. `is_over` is asked after each.
    pub fn run(
        &mut self,
        schemas: &Schemas,
        place: Place,
        mut is_over: impl FnMut() -> bool,
    ) -> Result<(), Stop> {
        let limits = match place {
            Place::Shard if self.batch.len() > SHARD_BATCH_BYTES_MAX => return Err(Stop::Large),
            Place::Shard => Limits { batch_bytes_max: SHARD_BATCH_BYTES_MAX, ..Limits::default() },
            Place::Thread(Effort { memory_bytes, .. }) | Place::Alone(memory_bytes) => {
                let record_bytes_max = Limits::default().record_bytes_max.min(memory_bytes / 2);
                Limits { record_bytes_max, ..Limits::default() }
            }
        };
        let topic = Arc::clone(&self.topic);
        let validation = self.validation;
        let check_of = |part| PartCheck::new(&topic, validation, part, schemas, place);
        let mut keys = check_of(Part::Key);
        let mut values = check_of(Part::Value);
        let (all, unopened) = match records(&self.batch, &limits) {
            Ok(all) => (Some(all), None),
            Err(error) => (None, Some(Err(error))),
        };
        let mut left = all.into_iter().flatten().enumerate().chain(unopened.map(|it| (0, it)));
        while let Some((index, record)) = left.next() {
            let record = match record {
                Ok(_) if index < self.done => continue,
                Ok(record) => record,
                Err(_) if !place.is_last() => return Err(Stop::Large),
                Err(error) => {
                    self.add(validation.may_refuse(), &format!("cannot be read: {error}"));
                    break;
                }
            };
            let mut fault = None;
            for check in [&mut keys, &mut values].into_iter().flatten() {
                fault = fault.map_or_else(|| check.fault(&record), |it| Ok(Some(it)))?;
            }
            if let Some((refuses, why)) = fault {
                self.add(refuses, &why);
            }
            self.done += 1;
            if self.faults.refused.len() == RECORD_ERRORS_MAX {
                break;
            }
            if is_over() && left.next().is_some() {
                return Err(if place == Place::Shard { Stop::Large } else { Stop::OutOfTime });
            }
        }
        Ok(())
    }

    /// What was found so far.
    pub fn into_faults(self) -> Faults {
        self.faults
    }

    fn add(&mut self, refuses: bool, why: &str) {
        let index = self.done as i32;
        let faults = &mut self.faults;
        faults.count += 1;
        let text = || format!("record {index} of the batch {why}");
        if refuses {
            faults.refused.push((index, text()));
        } else {
            faults.reported.get_or_insert_with(text);
        }
    }
}

/// The check of the keys, or of the values.
struct PartCheck<'a> {
    topic: &'a str,
    part: Part,
    strategy: SubjectNameStrategy,
    /// Whether a wrong id refuses the batch. Otherwise `content` decides.
    refuses_id: bool,
    content: ValueValidation,
    schemas: &'a Schemas,
    place: Place,
    /// The subject of the topic's name.
    subject: String,
    /// The last schema. Most batches have one.
    last: Option<(SchemaId, Result<Arc<Schema>, InvalidSchema>)>,
}

impl<'a> PartCheck<'a> {
    /// `None` if the topic does not check this part.
    fn new(
        topic: &'a str,
        validation: Validation,
        part: Part,
        schemas: &'a Schemas,
        place: Place,
    ) -> Option<Self> {
        let Validation { key_strategy, value_strategy, whole_value, .. } = validation;
        let (strategy, refuses_id, content) = match part {
            Part::Key => (key_strategy, validation.checks_key_id, ValueValidation::Off),
            Part::Value => (value_strategy, validation.checks_value_id, whole_value),
        };
        (refuses_id || content != ValueValidation::Off).then(|| {
            let subject = format!("{topic}-{}", part.name());
            Self { topic, part, strategy, refuses_id, content, schemas, place, subject, last: None }
        })
    }

    /// The fault of a record, if it has one, and whether it refuses the batch.
    fn fault(&mut self, record: &Record) -> Result<Option<(bool, String)>, Stop> {
        let refuses_content = self.content == ValueValidation::Refuse;
        let (refuses, why) = match self.check(record) {
            Ok(()) => return Ok(None),
            Err(Unfit::Stop(stop)) => return Err(stop),
            Err(Unfit::Id(why)) => (self.refuses_id || refuses_content, why),
            Err(Unfit::Content(why)) => (refuses_content, why),
        };
        Ok(Some((refuses, format!("has a {} that {why}", self.part.name()))))
    }

    fn check(&mut self, record: &Record) -> Result<(), Unfit> {
        let not_framed = || Unfit::Id("does not begin with the id of a schema".to_owned());
        let Some(bytes) = self.part.of(record) else { return Ok(()) };
        let (id, mut rest) = self.part.schema_id(record).ok_or_else(not_framed)?;
        let is_by_topic = self.strategy == SubjectNameStrategy::Topic;
        if is_by_topic && self.last.as_ref().is_none_or(|(last, _)| *last != id) {
            self.check_registered(&self.subject, id)?;
        }
        if is_by_topic && self.content == ValueValidation::Off {
            return Ok(());
        }
        self.find(id)?;
        // With the other strategies, the subject is not known yet.
        let unusable = if is_by_topic { Unfit::Content } else { Unfit::Id };
        let Some((_, Ok(schema))) = &self.last else {
            let why =
                format!("names schema {id}, which is invalid. See `flowstone registry check`");
            return Err(unusable(why));
        };
        let indexes = match schema.format() {
            Format::Protobuf => message_indexes(&mut rest),
            Format::Avro | Format::Json => Some(Vec::new()),
        };
        let Some((indexes, payload)) = indexes.zip(self.part.payload(record, rest)) else {
            return Err(unusable(format!("does not have the framing of schema {id}")));
        };
        let payload = Payload { indexes: &indexes, bytes: payload };
        if !is_by_topic {
            let unnamed = || Unfit::Id(format!("has no record name in schema {id}"));
            let name = schema.record_name(payload).ok_or_else(unnamed)?;
            match self.strategy {
                SubjectNameStrategy::Record => self.check_registered(name, id)?,
                _ => self.check_registered(&format!("{}-{name}", self.topic), id)?,
            }
        }
        match self.content {
            ValueValidation::Off => Ok(()),
            _ if self.place == Place::Shard
                && bytes.len() > shard_value_bytes_max(schema.format()) =>
            {
                Err(Unfit::Stop(Stop::Large))
            }
            _ => {
                let effort = self.place.effort();
                let memory_bytes = effort.memory_bytes.saturating_sub(bytes.len());
                match schema.validate_within(payload, Effort { memory_bytes, ..effort }) {
                    Some(checked) => checked
                        .map_err(|why| Unfit::Content(format!("does not fit schema {id}: {why}"))),
                    None if self.place.is_last() => Err(Unfit::Content(format!(
                        "needs more than {} bytes of memory for its validation. Send smaller values, or raise flowstone.memory.bytes",
                        effort.memory_bytes
                    ))),
                    None => Err(Unfit::Stop(Stop::Large)),
                }
            }
        }
    }

    fn check_registered(&self, subject: &str, id: SchemaId) -> Result<(), Unfit> {
        if self.schemas.table.is_registered(subject, id) { Ok(()) } else { Err(self.unknown()) }
    }

    /// The text has no name from a schema, because the producer need not be allowed to read that schema.
    fn unknown(&self) -> Unfit {
        if !self.schemas.is_current {
            return Unfit::Stop(Stop::UnknownSchema);
        }
        let subject = match self.strategy {
            SubjectNameStrategy::Topic => &self.subject,
            SubjectNameStrategy::Record => "of its record name",
            SubjectNameStrategy::TopicRecord => "of its topic and its record name",
        };
        Unfit::Id(format!("names a schema which is not registered in the subject {subject}"))
    }

    /// Makes the schema with this id the last one.
    fn find(&mut self, id: SchemaId) -> Result<(), Unfit> {
        if self.last.as_ref().is_some_and(|(last, _)| *last == id) {
            return Ok(());
        }
        let Schemas { table, compiled, .. } = self.schemas;
        let stored: &Arc<StoredSchema> =
            table.schema(&self.subject, id).ok_or_else(|| self.unknown())?;
        let schema = match self.place {
            Place::Shard => compiled.get(table, stored).ok_or(Unfit::Stop(Stop::Uncompiled))?,
            Place::Thread(_) | Place::Alone(_) => compiled.compile(table, stored),
        };
        self.last = Some((id, schema));
        Ok(())
    }
}
