//! Reads the metadata log at the start: the newest snapshot as an image, and what Raft needs to know of the log.
//!
//! What the log holds behind the snapshot is not applied here: a voter of several does not know yet how much of it is
//! committed.

use crate::files::Files;
use crate::history::CommitEvidence;
use anyhow::{Context, ensure};
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_metadata::{Image, Loader};
use flowstone_raft::control::KraftVoters;
use flowstone_raft::{
    EpochStart, QuorumState, QuorumStateError, ReplicaKey, SnapshotFile, SnapshotId, Stored,
};
use flowstone_runtime::fs;
use flowstone_store::Log;
use flowstone_types::{LeaderEpoch, Offset};
use std::path::Path;
use tracing::{info, warn};

/// Bytes that are read at a time.
pub const READ_BYTES: usize = 1024 * 1024;

/// What was found.
pub struct Loaded {
    /// The image of the newest snapshot.
    pub image: Image,
    /// The end of that snapshot.
    pub applied: Offset,
    /// Everything below this offset was committed before this start.
    pub committed_end: Offset,
    /// The batch that ends there, unless only a snapshot has it.
    pub last_committed: Option<BatchHeader>,
    /// What Raft needs.
    pub stored: Stored,
}

/// Reads the files.
pub async fn load(
    files: &Files,
    me: ReplicaKey,
    is_controller: bool,
    voters: KraftVoters,
) -> anyhow::Result<Loaded> {
    let dir = files.dir();
    let log = &files.log;
    let state = read_quorum_state(dir).await?;
    files.remove_unfinished().await?;
    let mut snapshots = Vec::new();
    for entry in fs::read_dir(dir).await? {
        let bytes = entry.len;
        let last_timestamp = entry.modified;
        let id = SnapshotId::from_file_name(&entry.name);
        snapshots.extend(id.map(|id| SnapshotFile { id, bytes, last_timestamp }));
    }
    snapshots.sort_by_key(|file| file.id);
    let newest = snapshots.last().map(|file| file.id);
    snapshots.retain(|file| file.id != SnapshotId::BOOTSTRAP);
    files.found(snapshots.iter().map(|file| file.id).collect());
    let mut loader = Loader::new(state.as_ref().ok().cloned().flatten(), voters, snapshots);
    if let Some(id) = newest {
        complete_installation(log, id).await?;
        let path = dir.join(id.to_string());
        let file = Bytes::from(fs::read(&path).await?);
        let read = loader.snapshot(id, &file);
        read.with_context(|| format!("cannot load {}", path.display()))?;
    }
    let (start, end) = (log.log_start(), log.log_end());
    let applied = newest.map_or(start, |id| id.end);
    ensure!(
        start <= applied && applied <= end,
        "the metadata log holds offsets {start} to {end}, its newest snapshot ends at {applied}: files are missing from {}",
        dir.display()
    );
    let known = applied.max(log.stored_high_watermark());
    log.set_high_watermark(known);
    let mut evidence = CommitEvidence::new(newest.map_or(LeaderEpoch::NONE, |id| id.epoch), known);
    if start < applied {
        loader.skip(start, applied, &epochs(log, start, applied), 0);
    }
    let mut from = applied;
    while from < end {
        let bytes = files.read(from, end, READ_BYTES).await?;
        ensure!(!bytes.is_empty(), "no batch at offset {from}, but the metadata log ends at {end}");
        for found in flowstone_batch::batches(&bytes) {
            let (at, header, _) = found?;
            loader.note(&bytes.slice(at..at + header.total_len()))?;
            evidence.note(&header);
            from = header.last_offset().plus(1);
        }
    }
    let (mut replay, mut stored) = loader.finish();
    stored.log_bytes = log.size();
    if let Err(error) = state {
        // No other node votes, so none can have been promised this vote.
        ensure!(
            stored.quorum.last().is_only(me),
            "{}: {error}",
            dir.join(QuorumState::FILE).display()
        );
        warn!(dir = %dir.display(), "quorum-state is empty: this node is the only voter, and continues without the file");
    }
    // A controller that has taken part before knows the voters: by its log, or by its configuration.
    ensure!(
        !is_controller || !stored.quorum.last().is_empty() || stored.log_end == Offset::ZERO,
        "the metadata quorum has no voters. Set controller.quorum.voters={}@HOST:PORT, with the address of this \
         node's controller listener",
        me.id
    );
    let (image, _) = replay.publish().expect("a snapshot has no transactions");
    let committed_end = evidence.committed_end;
    let last = files.read(committed_end.plus(-1), committed_end, 1).await.ok();
    let last_committed = last.and_then(|bytes| BatchHeader::parse(&bytes).ok());
    Ok(Loaded { image, applied, committed_end, last_committed, stored })
}

/// A crash may have come after a snapshot of the leader was put in place, and before the log was emptied.
async fn complete_installation(log: &Log, newest: SnapshotId) -> anyhow::Result<()> {
    let end = log.log_end();
    let epoch = log.epoch_of(end.plus(-1)).max(LeaderEpoch(0));
    if newest != SnapshotId::BOOTSTRAP && newest.replaces_log(epoch, end) {
        info!(snapshot = %newest, "completing the installation of a snapshot of the metadata log");
        log.start_at(newest.end, newest.end).await?;
    }
    Ok(())
}

/// `Ok(None)` if there is no file. An empty file is for the caller to judge.
async fn read_quorum_state(
    dir: &Path,
) -> anyhow::Result<Result<Option<QuorumState>, QuorumStateError>> {
    let path = dir.join(QuorumState::FILE);
    if !fs::exists(&path).await? {
        return Ok(Ok(None));
    }
    let bytes = fs::read(&path).await?;
    match QuorumState::parse(&String::from_utf8_lossy(&bytes)) {
        Ok(state) => Ok(Ok(Some(state))),
        Err(empty @ QuorumStateError::Empty) => Ok(Err(empty)),
        Err(error) => Err(error).with_context(|| format!("{} is damaged", path.display())),
    }
}

/// The epochs in a part of the log, with their start offsets.
fn epochs(log: &Log, start: Offset, end: Offset) -> Vec<EpochStart> {
    let mut epochs = Vec::new();
    let mut at = start;
    while at < end {
        let epoch = log.epoch_of(at);
        let (_, behind) = log.epoch_end_offset(epoch);
        epochs.push(EpochStart { epoch, start: at });
        at = behind.max(at.plus(1));
    }
    epochs
}
