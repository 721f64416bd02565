//! What the field rules of `flowstone_protect` need from outside: the key file, and schemas from a registry.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_batch::Record;
use flowstone_protect::{Cause, Keys, Protected, Refusal, Rules, SchemaId, Schemas, decrypt};

use crate::client::Registry;
use crate::failure::Failure;

/// Field rules with their keys and schemas.
pub struct Protection {
    rules: Rules,
    keys: Keys,
    registry: Option<Registry>,
    schemas: Schemas,
}

impl Protection {
    /// Reads the key file. It does not contact the registry.
    pub fn load(rules: Rules) -> Result<Self, Failure> {
        let keys = rules.key_file().map(read_keys).transpose()?.unwrap_or_default();
        let registry = Registry::new(rules.registry()).map_err(Failure::Usage)?;
        Ok(Self { rules, keys, registry, schemas: Schemas::default() })
    }

    /// Applies the rule of a source's topic to one batch. Without a rule, the batch stays as it is.
    pub fn apply(&mut self, topic: &str, batch: &Bytes) -> Result<Protected, Refusal> {
        let Some(rule) = self.rules.for_topic(topic) else {
            return Ok(Protected { batch: batch.clone(), dropped: 0 });
        };
        let mut applied = rule.apply(topic, batch, &self.keys, &self.schemas);
        let mut rounds = 0;
        while let Err(Refusal { offset, cause: Cause::SchemasNeeded(ids) }) = &applied
            && let Some(registry) = &self.registry
        {
            // Only before the first round: the batch needs all its schemas at once.
            if rounds == 0 {
                self.schemas.trim();
            }
            rounds += 1;
            fetch(registry, ids, &mut self.schemas)
                .map_err(|cause| Refusal { offset: *offset, cause })?;
            applied = rule.apply(topic, batch, &self.keys, &self.schemas);
        }
        if !applied.as_ref().is_ok_and(|it| it.dropped == 0) {
            self.schemas.trim(); // The next attempt asks for a missing schema again.
        }
        applied
    }

    /// The value of a record with its encrypted fields in clear. `None` if it has no such field.
    pub fn decrypt(&mut self, topic: &str, record: &Record) -> Result<Option<Vec<u8>>, Cause> {
        match (decrypt(topic, record, &self.keys, &self.schemas), &self.registry) {
            (Err(Cause::SchemasNeeded(ids)), Some(registry)) => {
                self.schemas.trim();
                fetch(registry, &ids, &mut self.schemas)?;
                decrypt(topic, record, &self.keys, &self.schemas)
            }
            (decrypted, _) => decrypted,
        }
    }
}

fn fetch(
    registry: &Registry,
    ids: &BTreeSet<SchemaId>,
    schemas: &mut Schemas,
) -> Result<(), Cause> {
    for id in ids {
        schemas.insert(*id, registry.fetch(*id).map_err(Cause::Registry)?.as_ref());
    }
    Ok(())
}

/// Reads a file of `flowstone mirror keygen`.
pub fn read_keys(path: &str) -> Result<Keys, Failure> {
    let file = flowstone_host::read_secrets(path);
    let keys = file.and_then(|file| Keys::parse(&file).map_err(|why| why.to_string()));
    keys.map_err(|why| Failure::Usage(format!("key file {path}: {why}")))
}
