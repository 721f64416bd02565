//! The partitions that the latest image has created, for the requests that wait for their logs.
//!
//! Metadata responses of any broker name the leader before its log is open. Not every client retries after
//! NOT_LEADER_OR_FOLLOWER, so Produce and ListOffsets wait. Fetch does not: every consumer retries, and its other partitions
//! would wait too.

use flowstone_metadata::Image;
use flowstone_runtime::local::Notify;
use flowstone_runtime::now;
use flowstone_types::{Instant, NodeId, PartitionId};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

/// How long requests wait for the new logs of an image, from the arrival of that image. The next
/// requests of their connections wait too.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// What one shard knows of the new partitions of all shards.
#[derive(Default)]
pub struct NewLogs {
    /// The end of the wait. `None` once that time has passed.
    until: Cell<Option<Instant>>,
    /// The image that lacks the new partitions.
    before: Cell<Option<Arc<Image>>>,
    /// Notified when this shard has opened a log, or has failed to open one.
    pub opened: Notify,
}

impl NewLogs {
    /// Notes a new image. `before` is the previous image if the new one has more partitions. The
    /// logs of earlier images are open by now, or their wait is over.
    pub fn follow(&self, before: Option<Arc<Image>>) {
        self.until.set(before.is_some().then(|| now().after(WAIT_MAX)));
        self.before.set(before);
    }

    /// Whether a request may have to wait.
    #[inline]
    pub fn has_any(&self) -> bool {
        self.until.get().is_some()
    }

    /// The partitions among `ids` that are new in `image` and that broker `me` leads, each with the
    /// end of the wait.
    pub fn among(
        &self,
        image: &Image,
        me: NodeId,
        ids: impl Iterator<Item = PartitionId>,
    ) -> Vec<(PartitionId, Instant)> {
        let until = self.until.get().filter(|until| now() < *until);
        let (Some(until), Some(before)) = (until, self.before.take()) else {
            self.until.set(None);
            return Vec::new();
        };
        let is_led = |id| image.topics.partition(id).is_some_and(|it| it.leader == me);
        let new = ids.filter(|id| before.topics.partition(*id).is_none() && is_led(*id));
        let new = new.map(|id| (id, until)).collect();
        self.before.set(Some(before));
        new
    }
}
