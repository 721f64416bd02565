//! Whether the replicas of a partition are throttled, and what that means (KIP-73).
//!
//! As in Kafka, all bytes of throttled replicas count, but only replicas that are not in sync have
//! to wait. So a throttle takes no replica out of the ISR.

use super::Partition;
use flowstone_base::settings::TopicSettings;
use flowstone_base::throttles::Throttled;
use flowstone_partition::Role;
use flowstone_types::NodeId;

impl Partition {
    /// Applies the topic's configs. `me` is this broker.
    pub fn throttle(&self, me: NodeId, topic: &TopicSettings) {
        self.throttled.set(Throttled {
            as_leader: topic.leader_throttled.contains(self.id.index, me),
            as_follower: topic.follower_throttled.contains(self.id.index, me),
        });
    }

    /// Whether this follower gets no records now.
    pub fn holds_back(&self, follower: NodeId) -> bool {
        if !self.throttled.get().as_leader {
            return false;
        }
        let is_in_sync = match self.shell.replica().role() {
            Role::Leader(leader) => leader.isr().committed().contains(&follower),
            Role::Follower(_) | Role::Offline(_) => return false,
        };
        !is_in_sync && self.shell.throttles().leader.is_exceeded()
    }

    /// Counts bytes that were sent to a follower, for the leader's throttle.
    pub fn has_sent(&self, bytes: usize) {
        if self.throttled.get().as_leader {
            self.shell.throttles().leader.record(bytes);
        }
    }

    /// Counts bytes that this follower has received, for the follower's throttle.
    pub fn has_received(&self, bytes: usize) {
        if self.throttled.get().as_follower {
            self.shell.throttles().follower.record(bytes);
        }
    }

    /// Whether the throttle must be asked before each fetch of this follower.
    pub fn may_be_put_off(&self) -> bool {
        self.throttled.get().as_follower && self.lag() != Some(0)
    }

    /// Whether this follower must not fetch now. It then fetches after `replica.fetch.backoff.ms`.
    /// `is_in_isr` says whether the metadata lists it among the in-sync replicas.
    pub fn puts_fetch_off(&self, is_in_isr: impl FnOnce() -> bool) -> bool {
        let must_wait =
            self.may_be_put_off() && !is_in_isr() && self.shell.throttles().follower.is_exceeded();
        if must_wait {
            self.fetch_after(self.replica().rules().fetch_backoff);
        }
        must_wait
    }
}
