//! Keeps Apache Kafka from starting in a directory with a journal, and detects if Kafka has started
//! anyway.
//!
//! Kafka does not know the journal. If Kafka starts after Flowstone was killed, it writes other
//! records where the journal's records belong, and a replay would overwrite them. So each log
//! directory with a journal has a marker directory. Its name is not a partition's name, so Kafka
//! refuses to start. An operator can remove that marker, and Flowstone 0.5.0 has none.
//!
//! Kafka creates its cleaner's checkpoint at each start, before it takes a record. Flowstone
//! removes that file at each start, before it creates a journal. So finding both the file and a
//! journal shows that Kafka has run since. Flowstone 0.4.0 leaves the file, which is then older
//! than the journal.

use std::io::{self, ErrorKind};
use std::path::Path;

use flowstone_log::names;
use flowstone_runtime::{DirEntry, fs};

use crate::error::{Action, StorageError};
use crate::home::flush_names;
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

/// Creates the marker, before a journal's file is created. The flush of that file's name covers both.
pub(crate) async fn mark_journal(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(&dir.join(names::JOURNAL_MARKER)).await
}

/// Removes the marker if no journal is left. No journal may be created meanwhile.
pub(super) async fn unmark_without_journal(dir: &Path) -> Result<(), StorageError> {
    let marker = dir.join(names::JOURNAL_MARKER);
    if !fs::exists(&marker).await.map_err(StorageError::io(Action::Find, &marker))? {
        return Ok(());
    }
    let entries = fs::read_dir(dir).await.map_err(StorageError::io(Action::List, dir))?;
    if entries.iter().any(|entry| entry.name.starts_with(names::JOURNAL)) {
        return Ok(());
    }
    match fs::remove_dir_all(&marker).await {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(StorageError::io(Action::Remove, &marker)(error))
        }
        _ => flush_names(dir).await,
    }
}
