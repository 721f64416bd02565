//! `flowstone consume --decrypt`: shows the fields that a mirror's rules have encrypted.

use std::path::Path;

use anyhow::{Context, bail};
use flowstone_batch::Record;
use flowstone_protect::{Cause, Rules};

use crate::client::read_properties;
use crate::protection::Protection;

/// The most records whose failure is told.
const WARNINGS_MAX: u64 = 10;

/// Decrypts records. One record that does not open must not hide the others, so failures are counted.
pub struct Decryption {
    protection: Protection,
    failures: u64,
}

impl Decryption {
    /// The keys `schema.registry.*` come from the client properties, where Kafka's consumers have them too.
    pub fn new(key_file: &str, client_properties: Option<&Path>) -> anyhow::Result<Self> {
        let (settings, _) = client_properties.map(read_properties).transpose()?.unwrap_or_default();
        let registry = settings.iter().filter(|it| it.key.starts_with("schema.registry."));
        let pairs = registry.map(|it| (&*it.key, &*it.value)).chain([("key.file", key_file)]);
        Ok(Self { protection: Protection::load(Rules::parse(pairs)?)?, failures: 0 })
    }

    /// Replaces the value of a record. A value that does not open stays as it is.
    pub fn apply(
        &mut self,
        topic: &str,
        partition: i32,
        record: &mut Record,
    ) -> anyhow::Result<()> {
        match self.protection.decrypt(topic, record) {
            Ok(None) => {}
            Ok(Some(value)) => record.value = Some(value.into()),
            Err(cause @ (Cause::Registry(_) | Cause::SchemasNeeded(_))) => {
                return Err(cause)
                    .context("--decrypt reads the keys schema.registry.* from --command-config");
            }
            Err(cause) => {
                self.failures += 1;
                if self.failures <= WARNINGS_MAX {
                    eprintln!("flowstone: {topic}-{partition}, offset {}: {cause}", record.offset);
                }
            }
        }
        Ok(())
    }

    /// Fails if a record was not decrypted.
    pub fn finish(&self) -> anyhow::Result<()> {
        if self.failures > 0 {
            bail!("{} records were printed without decryption", self.failures);
        }
        Ok(())
    }
}
