//! A log directory in which Apache Kafka has run.
//!
//! Kafka does not know the journal. If Kafka starts after Flowstone was killed, it writes other records where the journal's
//! records belong, and a replay would overwrite them.
//!
//! Kafka creates its cleaner's checkpoint at each start, before it takes a record. Flowstone removes that file at each start, before it
//! creates a journal. So the file beside a journal shows that Kafka has run since. Flowstone 0.4.0 leaves the file, which is then
//! older than the journal.

use std::path::Path;

use flowstone_log::names;
use flowstone_runtime::DirEntry;

use crate::error::StorageError;
use crate::load::remove;

/// The checkpoint of Kafka's cleaner. Flowstone does not update it, so Kafka must not find it again either.
pub(crate) const KAFKA_CHECKPOINT: &str = "cleaner-offset-checkpoint";

/// Fails if Kafka has started since the journal among `entries` was written. Otherwise, removes the sign of Kafka's start.
pub(super) async fn take_over(dir: &Path, entries: &[DirEntry]) -> Result<(), StorageError> {
    let Some(checkpoint) = entries.iter().find(|entry| entry.name == KAFKA_CHECKPOINT) else {
        return Ok(());
    };
    let journals = entries.iter().filter(|entry| entry.name.starts_with(names::JOURNAL));
    let journaled = journals.map(|entry| entry.modified).max();
    if journaled.is_some_and(|journaled| journaled < checkpoint.modified) {
        return Err(StorageError::JournalBeforeKafka(dir.to_owned()));
    }
    remove(dir, &[KAFKA_CHECKPOINT.to_owned()]).await
}
