//! A replica that changes its shard. It keeps all that it knows: only the shell's values for waiting requests are replaced.

use crate::follower::Fetching;
use crate::replica::{Replica, Role};

impl<A, W> Replica<A, W> {
    /// Whether it waits for nothing that only its present shard would be told. The response to a fetch may get lost.
    pub fn may_change_shard(&self) -> bool {
        match &self.role {
            Role::Offline(_) => false,
            Role::Leader(leader) => {
                leader.isr.is_settled()
                    && leader.unheard().next().is_none()
                    && leader.cut_off.is_none()
                    && leader.step_down.is_none()
            }
            Role::Follower(follower) => {
                !matches!(follower.fetching, Fetching::AskingRange | Fetching::Truncating)
            }
        }
    }

    /// The same replica with other values for its waiting acknowledgements. No request may wait for a wake-up.
    pub fn map_acks<B, V>(self, map: impl FnMut(A) -> B) -> Replica<B, V> {
        Replica {
            me: self.me,
            rules: self.rules,
            role: self.role,
            log: self.log,
            high_watermark: self.high_watermark,
            compacted: self.compacted,
            source: self.source,
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            stepped_down_in: self.stepped_down_in,
            waits: self.waits.map_acks(map),
            next_change: self.next_change,
            now: self.now,
        }
    }

    /// Takes its state out. What remains is offline.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let offline = Self::new(self.me, self.rules);
        core::mem::replace(self, offline)
    }
}
