//! Applies what is committed in the metadata log, and publishes the images.
//!
//! Invariants:
//!
//! - An image holds the log up to the end of a batch, and never a part of a transaction.
//! - Images never go back. After `bypass.rs` has brought batches, they are ahead of the own log for a while.
//! - No image waits for a write of the metadata log or of a snapshot.

use crate::events::{self, Event};
use crate::load::READ_BYTES;
use crate::quorum::MetadataQuorum;
use anyhow::{Context, ensure};
use bytes::Bytes;
use flowstone_controller::LeaderChanges;
use flowstone_metadata::log::{self as records, Entry};
use flowstone_metadata::{Delta, Image, Replay};
use flowstone_raft::{Input, Role, SnapshotId};
use flowstone_runtime::{now, spawn};
use flowstone_types::{Offset, Timestamp};
use std::pin::Pin;
use std::sync::Arc;
use tracing::{error, info, warn};

/// A new image, for every shard to take over.
#[derive(Clone)]
pub struct Published {
    /// The image.
    pub image: Arc<Image>,
    /// What changed.
    pub delta: Arc<Delta>,
    /// The image holds the metadata log below this offset.
    pub offset: Offset,
    /// Whether the image is from a snapshot of the leader. The records that led to it are unknown.
    pub is_snapshot: bool,
}

/// Takes over new images, one after the other. Returns once the node follows the image.
pub type Follower = Box<dyn Fn(Published) -> Pin<Box<dyn Future<Output = ()>>>>;

/// How far the log is applied.
pub struct Applied {
    replay: Replay,
    /// The latest image.
    pub image: Image,
    /// Everything below this offset was applied.
    pub end: Offset,
    /// For the time when this node is the active controller. A node that is only a broker notes none.
    pub leader_changes: LeaderChanges,
}

impl Applied {
    /// Begins with the image of a snapshot.
    pub fn new(image: Image, end: Offset) -> Self {
        let replay = Replay::from_image(image.clone());
        Self { replay, image, end, leader_changes: LeaderChanges::default() }
    }

    /// Whether the log ends in a transaction, whose records the image does not have.
    pub fn in_transaction(&self) -> bool {
        self.replay.in_transaction()
    }
}

/// A snapshot that Raft wants, with the time of the last append that it covers.
pub type Wanted = (SnapshotId, Timestamp);

impl MetadataQuorum {
    /// Follows the log until the node stops.
    pub(crate) async fn follow(self, follower: Follower) {
        // What was loaded is news to the node.
        let (image, end) = {
            let applied = self.0.applied.borrow();
            (applied.image.clone(), applied.end)
        };
        let mut delta = Delta::between(&Image::default(), &image);
        self.publish(&follower, image, delta, end, false).await;
        loop {
            let changed = self.0.committed_changed.notified();
            if self.is_stopping() {
                return;
            }
            self.take_snapshot_if_at_hand();
            let installed = self.0.installed.take();
            if let Some((image, end)) = installed.filter(|it| it.1 >= self.0.applied.borrow().end) {
                let before = std::mem::replace(
                    &mut *self.0.applied.borrow_mut(),
                    Applied::new(image.clone(), end),
                );
                delta = Delta::between(&before.image, &image);
                self.publish(&follower, image, delta, end, true).await;
                continue;
            }
            let (from, to) = (self.0.applied.borrow().end, self.applies_to());
            let batches = if from < to {
                self.read_committed(from, to).await
            } else if let Some(batches) = self.0.bypassed.take() {
                Ok(batches)
            } else {
                self.activate_if_ready();
                changed.await;
                continue;
            };
            match batches.and_then(|batches| self.apply(&batches)) {
                Ok(Some((image, delta, end))) => {
                    // Before the shards follow: requests may be decided meanwhile.
                    self.activate_if_ready();
                    self.publish(&follower, image, delta, end, false).await;
                }
                Ok(None) => {}
                // A snapshot has replaced the log meanwhile.
                Err(_) if self.0.installed.borrow().is_some() => {}
                Err(why) => return self.fail(why),
            }
        }
    }

    /// Up to where the log may be applied now: what is committed, but not beyond a snapshot that is to be taken.
    fn applies_to(&self) -> Offset {
        let committed = self.0.committed.get();
        let wanted = self.0.wanted.get().map(|(id, _)| id.end);
        wanted.map_or(committed, |end| end.min(committed))
    }

    async fn read_committed(&self, from: Offset, to: Offset) -> anyhow::Result<Bytes> {
        let bytes = self.0.files.read(from, to, READ_BYTES).await?;
        ensure!(!bytes.is_empty(), "the metadata log has no batch at offset {from}");
        Ok(bytes)
    }

    /// Applies committed batches, except those that are applied already. `None` if there is no new image.
    fn apply(&self, bytes: &Bytes) -> anyhow::Result<Option<(Image, Delta, Offset)>> {
        let mut applied = self.0.applied.borrow_mut();
        let from = applied.end;
        for found in flowstone_batch::batches(bytes) {
            let (at, header, _) = found?;
            if header.last_offset() < from {
                continue;
            }
            let (_, entry) = records::read_batch(&bytes.slice(at..at + header.total_len()))?;
            if let Entry::Records(all) = entry {
                for record in all {
                    if self.0.role == Role::Controller {
                        // Brokers apply whole batches, so any offset of the batch will do.
                        applied.leader_changes.note(&record, header.base_offset);
                    }
                    let done = applied.replay.apply(record);
                    done.with_context(|| {
                        format!(
                            "cannot apply the batch at offset {} of the metadata log",
                            header.base_offset
                        )
                    })?;
                }
            }
            applied.end = header.last_offset().plus(1);
            if self.0.last_committed.get().is_none_or(|it| it.base_offset < header.base_offset) {
                self.0.last_committed.set(Some(header));
            }
            self.0.counts.applied_at.set(header.max_timestamp);
        }
        let end = applied.end;
        if end == from {
            return Ok(None);
        }
        let Some((image, delta)) = applied.replay.publish() else { return Ok(None) };
        let before = std::mem::replace(&mut applied.image, image.clone());
        self.log_events(&before, &image, &delta);
        if delta != Delta::default() {
            // After a crash, only the stored high watermark protects these records from a leader that lacks them.
            self.0.files.log.store_high_watermark_soon();
        }
        Ok(Some((image, delta, end)))
    }

    /// The active controller logs the changes of brokers and partitions, unless it is the only node.
    fn log_events(&self, before: &Image, after: &Image, delta: &Delta) {
        if !self.is_active() || self.is_alone(after) {
            return;
        }
        for Event { is_warning, text } in events::between(before, after, delta) {
            if is_warning {
                warn!("{text}");
            } else {
                info!("{text}");
            }
        }
    }

    async fn publish(
        &self,
        follower: &Follower,
        image: Image,
        delta: Delta,
        offset: Offset,
        is_snapshot: bool,
    ) {
        let image = Arc::new(image);
        let delta = Arc::new(delta);
        follower(Published { image, delta, offset, is_snapshot }).await;
        self.0.followed.set(offset);
        self.0.behind_since.set((offset < self.0.committed.get()).then(now));
        self.0.followed_changed.notify_all();
    }

    /// Begins the snapshot that Raft wants, if the image is at its end.
    fn take_snapshot_if_at_hand(&self) {
        let Some((id, last_timestamp)) = self.0.wanted.get() else { return };
        let image = {
            let applied = self.0.applied.borrow();
            // While the image is ahead of the log, Raft could name no end that fits.
            if applied.end < id.end || applied.end > self.0.committed.get() {
                return;
            }
            let is_there = applied.end == id.end && !applied.in_transaction();
            is_there.then(|| applied.image.clone())
        };
        self.0.wanted.set(None);
        let Some(image) = image else {
            return self.tell(Input::SnapshotNotTaken(id));
        };
        let voters = {
            let raft = self.0.raft.borrow();
            let quorum = raft.quorum_at(id.end);
            (quorum.kraft_version, quorum.voters.clone())
        };
        let quorum = self.clone();
        spawn(async move {
            match quorum.0.files.take(id, last_timestamp, image, voters).await {
                Ok(file) => quorum.tell(Input::SnapshotTaken(file)),
                Err(why) => {
                    error!(
                        "could not take a snapshot of the metadata log, will try again: {why:#}"
                    );
                    quorum.0.counts.failed();
                    quorum.0.retry_snapshot.set(Some(id));
                }
            }
        });
    }
}
