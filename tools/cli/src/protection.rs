//! What the field rules of `flowstone_protect` need from outside: the key file, and schemas from a registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_batch::Record;
use flowstone_config::properties::decode;
use flowstone_protect::{
    Cause, Keys, Protected, Refusal, Rules, SchemaId, SchemaText, Schemas, decrypt,
};

use crate::client::Registry;
use crate::failure::Failure;

/// After this time, the registry is asked again for a schema that it did not have.
const PERIOD: Duration = Duration::from_secs(1);
/// How long the caller waits for all new lookups of a period. A healthy registry answers sooner.
const LOOKUP_WAIT: Duration = Duration::from_millis(50);
/// Lookups that are not answered, or whose answer nobody has taken yet. Each has a thread.
const LOOKUPS_MAX: usize = 16;
/// The partition that began a lookup may have stopped, or may have got its schemas from another lookup.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);

type Answer = Result<Vec<(SchemaId, Option<SchemaText>)>, Cause>;

/// Schemas that a thread fetches.
struct Lookup {
    answer: mpsc::Receiver<Answer>,
    thread: std::thread::JoinHandle<()>,
    /// When a batch last needed them.
    wanted: Instant,
}

/// Field rules with their keys and schemas.
pub struct Protection {
    rules: Rules,
    keys: Keys,
    registry: Option<Arc<Registry>>,
    schemas: Schemas,
    lookups: BTreeMap<BTreeSet<SchemaId>, Lookup>,
    /// The start of this period.
    period: Instant,
    /// What is left of [`LOOKUP_WAIT`] in it.
    wait_left: Duration,
}

impl Protection {
    /// Reads the key file. It does not contact the registry.
    pub fn load(rules: Rules) -> Result<Self, Failure> {
        let keys = rules.key_file().map(read_keys).transpose()?.unwrap_or_default();
        let registry = Registry::new(rules.registry()).map_err(Failure::Usage)?.map(Arc::new);
        Ok(Self {
            rules,
            keys,
            registry,
            schemas: Schemas::default(),
            lookups: BTreeMap::new(),
            period: Instant::now(),
            wait_left: LOOKUP_WAIT,
        })
    }

    /// Applies the rule of a source's topic to one batch. Without a rule, the batch stays as it is. `None` while the
    /// registry has not answered: the caller tries again later.
    pub fn apply(&mut self, topic: &str, batch: &Bytes) -> Result<Option<Protected>, Refusal> {
        let Some(rule) = self.rules.for_topic(topic) else {
            return Ok(Some(Protected { batch: batch.clone(), dropped: 0 }));
        };
        if self.period.elapsed() >= PERIOD {
            self.schemas.trim();
            (self.period, self.wait_left) = (Instant::now(), LOOKUP_WAIT);
        }
        let mut applied = rule.apply(topic, batch, &self.keys, &self.schemas);
        while let Err(Refusal { offset, cause: Cause::SchemasNeeded(ids) }) = &applied
            && let Some(registry) = &self.registry
        {
            let began = Instant::now();
            let answer = look_up(&mut self.lookups, registry, ids, self.wait_left);
            self.wait_left = self.wait_left.saturating_sub(began.elapsed());
            let Some(answer) = answer else { return Ok(None) };
            insert(answer, &mut self.schemas)
                .map_err(|cause| Refusal { offset: *offset, cause })?;
            applied = rule.apply(topic, batch, &self.keys, &self.schemas);
        }
        applied.map(Some)
    }

    /// The value of a record with its encrypted fields in clear. `None` if it has no such field.
    pub fn decrypt(&mut self, topic: &str, record: &Record) -> Result<Option<Vec<u8>>, Cause> {
        match (decrypt(topic, record, &self.keys, &self.schemas), &self.registry) {
            (Err(Cause::SchemasNeeded(ids)), Some(registry)) => {
                self.schemas.trim();
                insert(fetch(registry, &ids), &mut self.schemas)?;
                decrypt(topic, record, &self.keys, &self.schemas)
            }
            (decrypted, _) => decrypted,
        }
    }
}

/// Takes the answer for these schemas, or lets a thread fetch them and waits so long.
fn look_up(
    lookups: &mut BTreeMap<BTreeSet<SchemaId>, Lookup>,
    registry: &Arc<Registry>,
    ids: &BTreeSet<SchemaId>,
    wait: Duration,
) -> Option<Answer> {
    lookups.retain(|_, it| !it.thread.is_finished() || it.wanted.elapsed() < ABANDONED_AFTER);
    let (mut lookup, wait) = match lookups.remove(ids) {
        Some(lookup) => (lookup, Duration::ZERO),
        None if lookups.len() >= LOOKUPS_MAX => return None,
        None => {
            let ((sender, answer), registry, ids) =
                (mpsc::channel(), Arc::clone(registry), ids.clone());
            let work = move || drop(sender.send(fetch(&registry, &ids)));
            let thread = match std::thread::Builder::new().spawn(work) {
                Ok(thread) => thread,
                Err(error) => return Some(Err(Cause::Registry(format!("no thread: {error}")))),
            };
            (Lookup { answer, thread, wanted: Instant::now() }, wait)
        }
    };
    let answer = lookup.answer.recv_timeout(wait).ok();
    if answer.is_none() {
        lookup.wanted = Instant::now();
        lookups.insert(ids.clone(), lookup);
    }
    answer
}

fn fetch(registry: &Registry, ids: &BTreeSet<SchemaId>) -> Answer {
    ids.iter().map(|id| Ok((*id, registry.fetch(*id).map_err(Cause::Registry)?))).collect()
}

fn insert(answer: Answer, schemas: &mut Schemas) -> Result<(), Cause> {
    for (id, text) in answer? {
        schemas.insert(id, text.as_ref());
    }
    Ok(())
}

/// Reads a file of `flowstone mirror keygen`.
pub fn read_keys(path: &str) -> Result<Keys, Failure> {
    let file = flowstone_host::read_secrets(path);
    let keys =
        file.and_then(|file| Keys::parse(decode(&file).as_bytes()).map_err(|why| why.to_string()));
    keys.map_err(|why| Failure::Usage(format!("key file {path}: {why}")))
}
