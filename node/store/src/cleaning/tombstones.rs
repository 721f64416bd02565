//! Stores which tombstones and markers were removed from a log. Followers use this state to decide
//! whether they may continue their logs.
//!
//! Invariant: the file is on stable storage before the swap that removes a tombstone.

use std::path::Path;

use flowstone_log::compaction::tombstone_state::{decode, encode};
use flowstone_log::{Activity, names};
use flowstone_runtime::{fs, wall_clock};
use flowstone_types::{Offset, TombstoneState};
use tracing::warn;

use crate::error::{Action, StorageError};
use crate::home::write_file;
use crate::log::{Log, OpenLog};
use crate::truncation::insist;

/// The state of one log.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tombstones {
    current: TombstoneState,
    /// The state in the file, which the next start would find.
    stored: TombstoneState,
}

impl Tombstones {
    /// The state of a new log, from which nothing was removed. The file is written only if the log
    /// is compacted.
    pub fn none_removed() -> Self {
        let current = TombstoneState { expired_below: Some(Offset::ZERO), copying_from: None };
        Self { current, ..Self::default() }
    }

    /// Whether the file has a state other than the default.
    pub fn is_stored(&self) -> bool {
        self.stored != TombstoneState::default()
    }

    /// Loads the state of the log at `path`. The file must exist.
    pub async fn load(path: &Path) -> Result<Self, StorageError> {
        let file = path.join(names::TOMBSTONE_STATE);
        let bytes = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
        let stored = decode(&String::from_utf8_lossy(&bytes)).unwrap_or_else(|| {
            warn!(file = %file.display(), "this file is damaged, and is ignored");
            TombstoneState::default()
        });
        Ok(Self { current: stored, stored })
    }
}

impl Log {
    /// Which tombstones and markers the log lacks.
    pub fn tombstone_state(&self) -> TombstoneState {
        self.0.state.borrow().cleaning.tombstones.current
    }

    /// Replaces a follower's tombstone state. After an error, the log is offline.
    pub async fn store_tombstone_state(&self, state: TombstoneState) -> Result<(), StorageError> {
        self.0.state.borrow_mut().cleaning.tombstones.current = state;
        insist(&self.0, async || store(&self.0).await).await.inspect_err(|error| self.0.fail(error))
    }

    /// Whether the log is compacted, and its last records are older than `delete.retention.ms`.
    pub fn is_older_than_tombstones(&self) -> bool {
        let core = &self.0.state.borrow().core;
        core.config().compaction.is_some_and(|config| {
            let now = wall_clock();
            core.newest_timestamp(now)
                .is_some_and(|it| now.0.saturating_sub(it.0) > config.delete_retention_ms)
        })
    }
}

/// Notes that a pass is about to remove tombstones or markers below `offset`.
pub(super) fn expire_below(log: &OpenLog, offset: Offset) {
    if offset > Offset::ZERO {
        let mut state = log.state.borrow_mut();
        // Earlier removals that were not recorded are in the compacted part of the log.
        let first_dirty = state.first_dirty();
        let known = &mut state.cleaning.tombstones.current.expired_below;
        *known = Some(known.unwrap_or(first_dirty).max(offset));
    }
}

/// Writes the file, unless it is current.
pub(super) async fn store(log: &OpenLog) -> Result<(), StorageError> {
    let Tombstones { current, stored } = log.state.borrow().cleaning.tombstones;
    // A write that is under way may have another state.
    if current == stored && !log.tasks.has(Activity::Tombstones) {
        return Ok(());
    }
    let _storing = log.tasks.begin(Activity::Tombstones).await;
    log.state.borrow().must_be_open()?;
    let current = log.state.borrow().cleaning.tombstones.current;
    write_file(&log.path(), names::TOMBSTONE_STATE, encode(current)).await?;
    log.state.borrow_mut().cleaning.tombstones.stored = current;
    Ok(())
}
