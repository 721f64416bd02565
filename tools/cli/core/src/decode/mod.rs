//! Keys and values as people read them, for `consume --decode` and the console.
//!
//! Invariant: no record and no answer of the registry ends the caller. A key or a value gets its JSON, or a reason.

mod form;
mod settings;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_batch::Record;
use flowstone_protect::{NotDecoded, Part, SchemaId, SchemaText, Schemas, Shown, decode};

use crate::client::{Registry, block_on};
pub use form::{Form, HEX_LINE_BYTES, hex_dump, readable};
pub use settings::{RegistryOption, RegistrySettings};

/// The registry is asked again for a schema that it has not given, once it was not asked for this long.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The same after so many requests. Binary data may begin like any id.
const LOOKUPS_MAX: usize = 1_000;

/// The result for a key or a value.
pub enum Decoded {
    /// It is null, or has no schema.
    Plain,
    /// Its JSON.
    Json(Shown),
    /// Why it has no JSON.
    Failed(String),
}

/// Decodes the records of one topic, and fetches their schemas.
pub struct Decoder {
    settings: RegistrySettings,
    topic: String,
    /// It is made for the first schema.
    registry: Option<Result<Registry, String>>,
    schemas: Schemas,
    /// Why the registry has not answered for these schemas.
    unanswered: BTreeMap<SchemaId, String>,
    /// The requests since the failures were last forgotten.
    lookups: usize,
    asked_at: Instant,
    wait_max: Duration,
    /// Whether a binary value without the id of a schema is a failure.
    expects_schemas: bool,
    /// The time of all requests.
    pub waited: Duration,
    /// The keys and values that have failed.
    pub failures: u64,
    /// The reason of the first one.
    pub first_failure: Option<String>,
    /// Whether a request to the registry has failed.
    pub has_registry_failed: bool,
}

impl Decoder {
    /// It asks for no further schema once its requests have taken `wait_max`.
    pub fn new(settings: RegistrySettings, topic: &str, wait_max: Duration) -> Self {
        Self {
            expects_schemas: settings.has_url(),
            settings,
            topic: topic.to_owned(),
            registry: None,
            schemas: Schemas::default(),
            unanswered: BTreeMap::new(),
            lookups: 0,
            asked_at: Instant::now(),
            wait_max,
            waited: Duration::ZERO,
            failures: 0,
            first_failure: None,
            has_registry_failed: false,
        }
    }

    /// For a caller that shows all topics with one registry. Some of them have binary values without schemas.
    #[must_use]
    pub fn with_plain_binary(self) -> Self {
        Self { expects_schemas: false, ..self }
    }

    /// The key and the value.
    pub fn record(&mut self, record: &Record) -> [Decoded; 2] {
        [Part::Key, Part::Value].map(|part| self.part(record, part))
    }

    /// One of them.
    pub fn part(&mut self, record: &Record, part: Part) -> Decoded {
        if self.lookups >= LOOKUPS_MAX || self.lookups > 0 && self.asked_at.elapsed() >= RETRY_AFTER
        {
            self.schemas.trim();
            self.unanswered.clear();
            self.lookups = 0;
        }
        let expects_schema = self.expects_schemas && part == Part::Value;
        // A key of the type long begins like an id, from 2^24 on.
        let is_long =
            part == Part::Key && part.of(record).is_some_and(|key| key.len() == size_of::<i64>());
        let why = loop {
            match decode(record, part, &self.schemas) {
                Ok(shown) if is_long && shown.warning.is_some() => return Decoded::Plain,
                Ok(shown) => return Decoded::Json(shown),
                // One binary key in 128, such as a hash, begins like an id.
                Err(NotDecoded::NoSuchSchema(_)) if part == Part::Key => return Decoded::Plain,
                Err(NotDecoded::SchemaNeeded(id)) => {
                    if let Err(why) = self.fetch(id) {
                        break why;
                    }
                }
                // Text needs no schema, and keys are often plain numbers.
                Err(NotDecoded::NotFramed)
                    if !expects_schema
                        || part.of(record).is_none_or(|bytes| form::text(bytes).is_some()) =>
                {
                    return Decoded::Plain;
                }
                Err(why) => break why.to_string(),
            }
        };
        if is_long {
            return Decoded::Plain;
        }
        self.failures += 1;
        self.first_failure.get_or_insert_with(|| why.clone());
        Decoded::Failed(why)
    }

    fn fetch(&mut self, id: SchemaId) -> Result<(), String> {
        let registry = self.registry.get_or_insert_with(|| self.settings.client());
        let registry = registry.as_ref().map_err(String::clone)?;
        if let Some(why) = self.unanswered.get(&id) {
            return Err(why.clone());
        }
        if self.waited >= self.wait_max {
            return Err(format!(
                "schema {id} was not fetched, because the registry has taken too long"
            ));
        }
        let began = Instant::now();
        // A registry that has just failed would otherwise cost all pauses for each further id.
        let pauses = self.settings.pauses().filter(|_| self.unanswered.is_empty());
        let answer =
            fetch(registry, id, &self.topic, pauses, self.wait_max.saturating_sub(self.waited));
        self.lookups += 1;
        self.waited += began.elapsed();
        self.asked_at = Instant::now();
        match answer {
            Ok(text) => {
                self.schemas.insert(id, text.as_ref());
                Ok(())
            }
            Err(why) => {
                let why = self.settings.without_secrets(why);
                let why = format!("the registry has not given schema {id}: {why}");
                self.unanswered.insert(id, why.clone());
                self.has_registry_failed = true;
                Err(why)
            }
        }
    }
}

/// Repeats a request after each of `pauses` that ends within `time_max`, if its failure may pass.
fn fetch(
    registry: &Registry,
    id: SchemaId,
    topic: &str,
    mut pauses: impl Iterator<Item = Duration>,
    time_max: Duration,
) -> Result<Option<SchemaText>, String> {
    let began = Instant::now();
    loop {
        let failure = match block_on(registry.fetch(id, topic)) {
            Ok(text) => return Ok(text),
            Err(failure) => failure,
        };
        let pause = pauses.next().filter(|it| failure.may_pass && began.elapsed() + *it < time_max);
        std::thread::sleep(pause.ok_or(failure.why)?);
    }
}
