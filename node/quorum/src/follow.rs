//! Applies what is committed in the metadata log, and publishes the images.
//!
//! Invariant: an image holds the log up to the end of a batch, and never a part of a transaction.

use crate::events::{self, Event};
use crate::load::READ_BYTES;
use crate::quorum::MetadataQuorum;
use anyhow::{Context, ensure};
use flowstone_metadata::log::{self as records, Entry};
use flowstone_metadata::{Delta, Image, Replay};
use flowstone_raft::{Input, SnapshotId};
use flowstone_runtime::now;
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
}

impl Applied {
    /// Begins with the image of a snapshot.
    pub fn new(image: Image, end: Offset) -> Self {
        Self { replay: Replay::from_image(image.clone()), image, end }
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
            self.take_snapshot_if_at_hand().await;
            if let Some((image, end)) = self.0.installed.take() {
                let before = std::mem::replace(
                    &mut *self.0.applied.borrow_mut(),
                    Applied::new(image.clone(), end),
                );
                delta = Delta::between(&before.image, &image);
                self.publish(&follower, image, delta, end, true).await;
                continue;
            }
            let (from, to) = (self.0.applied.borrow().end, self.applies_to());
            if from >= to {
                self.activate_if_ready();
                changed.await;
                continue;
            }
            match self.apply(from, to).await {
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

    /// Applies the next part of the log. `None` while a transaction is open.
    async fn apply(
        &self,
        from: Offset,
        to: Offset,
    ) -> anyhow::Result<Option<(Image, Delta, Offset)>> {
        let bytes = self.0.files.read(from, to, READ_BYTES).await?;
        ensure!(!bytes.is_empty(), "the metadata log has no batch at offset {from}");
        let mut applied = self.0.applied.borrow_mut();
        for found in flowstone_batch::batches(&bytes) {
            let (at, header, _) = found?;
            let (_, entry) = records::read_batch(&bytes.slice(at..at + header.total_len()))?;
            if let Entry::Records(all) = entry {
                for record in all {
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
        let (image, delta) = (Arc::new(image), Arc::new(delta));
        follower(Published { image, delta, offset, is_snapshot }).await;
        self.0.followed.set(offset);
        self.0.behind_since.set((offset < self.0.committed.get()).then(now));
        self.0.followed_changed.notify_all();
    }

    /// Takes the snapshot that Raft wants, if the image is at its end.
    async fn take_snapshot_if_at_hand(&self) {
        let Some((id, last_timestamp)) = self.0.wanted.get() else { return };
        let image = {
            let applied = self.0.applied.borrow();
            if applied.end < id.end {
                return;
            }
            let is_there = applied.end == id.end && !applied.in_transaction();
            is_there.then(|| applied.image.clone())
        };
        self.0.wanted.set(None);
        let Some(image) = image else {
            return self.tell(Input::SnapshotNotTaken(id));
        };
        let quorum = {
            let raft = self.0.raft.borrow();
            let quorum = raft.quorum_at(id.end);
            (quorum.kraft_version, quorum.voters.clone())
        };
        match self.0.files.take(id, last_timestamp, image, quorum).await {
            Ok(file) => self.tell(Input::SnapshotTaken(file)),
            Err(why) => {
                error!("could not take a snapshot of the metadata log, will try again: {why:#}");
                self.0.counts.failed();
                self.0.retry_snapshot.set(Some(id));
            }
        }
    }
}
