//! What the field rules of `flowstone_protect` need from outside: the key file, and schemas from a registry.

mod lookups;

use bytes::Bytes;
use flowstone_batch::{Limits, Record, records};
use flowstone_protect::{
    Cause, Comparison, Coverage, Keys, Protected, Refusal, Rules, Schemas, decrypt,
};

use crate::client::{Registry, block_on};
use crate::failure::Failure;
use lookups::Lookups;

/// Field rules with their keys and schemas.
pub struct Protection {
    rules: Rules,
    keys: Keys,
    lookups: Lookups,
}

impl Protection {
    /// Reads the key file. It does not contact the registry.
    pub fn load(rules: Rules) -> Result<Self, Failure> {
        let keys = rules.key_file().map(read_keys).transpose()?.unwrap_or_default();
        let registry = Registry::new(rules.registry()).map_err(Failure::Usage)?;
        Ok(Self { rules, keys, lookups: Lookups::new(registry) })
    }

    pub const fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Lets a record wait for a registry that lags, before its schema counts as unknown.
    pub const fn wait_before_drops(&mut self) {
        self.lookups.is_patient = true;
    }

    /// Applies the rule of a source's topic to one batch. Without a rule, the batch stays as it is. `None` while the
    /// registry has not answered: the caller tries again later.
    pub fn apply(&mut self, topic: &str, batch: &Bytes) -> Result<Option<Protected>, Refusal> {
        let Some(rule) = self.rules.for_topic(topic) else {
            return Ok(Some(Protected { batch: batch.clone(), dropped: 0 }));
        };
        self.lookups.tick();
        loop {
            match rule.apply(topic, batch, &self.keys, self.lookups.schemas(topic)) {
                Err(Refusal { offset, cause: Cause::SchemasNeeded(ids) }) => {
                    let fetched = self.lookups.fetch_soon(topic, &ids, rule.drops());
                    if !fetched.map_err(|cause| Refusal { offset, cause })? {
                        return Ok(None);
                    }
                }
                applied => return applied.map(Some),
            }
        }
    }

    /// The same for the keys alone.
    pub fn apply_to_keys(&mut self, topic: &str, batch: &Bytes) -> Result<Option<Bytes>, Cause> {
        let Some(rule) = self.rules.for_topic(topic) else { return Ok(Some(batch.clone())) };
        self.lookups.tick();
        loop {
            match rule.apply_to_keys(topic, batch, &self.keys, self.lookups.schemas(topic)) {
                Err(Cause::SchemasNeeded(ids)) => {
                    if !self.lookups.fetch_soon(topic, &ids, rule.drops())? {
                        return Ok(None);
                    }
                }
                applied => return applied.map(Some),
            }
        }
    }

    /// The first record that [`Self::apply`] has just dropped from this batch.
    pub fn first_drop(&mut self, topic: &str, batch: &Bytes) -> Option<String> {
        let rule = self.rules.for_topic(topic)?;
        let schemas = self.lookups.schemas(topic);
        let Refusal { offset, cause } = rule.first_refusal(topic, batch, &self.keys, schemas)?;
        Some(format!("such as offset {offset}: {cause}"))
    }

    /// Looks for the paths of the rule in a batch that [`Self::apply`] has just read.
    pub fn search(&mut self, topic: &str, batch: &Bytes, coverage: &mut Coverage) {
        let Some(rule) = self.rules.for_topic(topic) else { return };
        let schemas = self.lookups.schemas(topic);
        for record in records(batch, &Limits::default()).into_iter().flatten().map_while(Result::ok)
        {
            coverage.add_record(rule, &record, schemas);
        }
    }

    /// The same in the latest schema of the subject `TOPIC-value`, if the registry has that subject.
    pub fn search_latest_schema(&mut self, topic: &str, coverage: &mut Coverage) {
        if let Some(rule) = self.rules.for_topic(topic).filter(|rule| rule.needs_schemas())
            && let Some(id) =
                self.lookups.registry().and_then(|registry| block_on(registry.latest(topic)))
            && self.lookups.fetch_now(topic, &[id].into(), false).is_ok()
        {
            coverage.add_schema(rule, id, &[0], self.lookups.schemas(topic));
        }
    }

    /// Compares a record of the source, after its rule, with the record of the target.
    pub fn compare(
        &mut self,
        topic: &str,
        pair: (&Record, Option<&Record>),
    ) -> Result<Comparison, Cause> {
        match self.rules.for_topic(topic) {
            Some(rule) => with_schemas(&mut self.lookups, topic, true, |schemas| {
                rule.compare(topic, pair, &self.keys, schemas)
            }),
            None if Some(pair.0) == pair.1 => Ok(Comparison::Equal),
            None => Ok(Comparison::Different),
        }
    }

    /// The value of a record with its encrypted fields in clear. `None` if it has no such field.
    pub fn decrypt(&mut self, topic: &str, record: &Record) -> Result<Option<Vec<u8>>, Cause> {
        with_schemas(&mut self.lookups, topic, false, |schemas| {
            decrypt(topic, record, &self.keys, schemas)
        })
    }
}

/// Repeats `work` until it has its schemas. It waits for the registry.
fn with_schemas<T>(
    lookups: &mut Lookups,
    topic: &str,
    drops: bool,
    work: impl Fn(&Schemas) -> Result<T, Cause>,
) -> Result<T, Cause> {
    lookups.tick();
    loop {
        match work(lookups.schemas(topic)) {
            Err(Cause::SchemasNeeded(ids)) => lookups.fetch_now(topic, &ids, drops)?,
            done => return done,
        }
    }
}

/// Reads a file of `flowstone mirror keygen`.
pub fn read_keys(path: &str) -> Result<Keys, Failure> {
    let file = flowstone_host::read_secrets(path);
    let keys = file.and_then(|file| Keys::parse(&file).map_err(|why| why.to_string()));
    keys.map_err(|why| Failure::Usage(format!("key file {path}: {why}")))
}
