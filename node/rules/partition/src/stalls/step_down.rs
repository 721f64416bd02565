//! A leader on a slow disk asks the controller for a successor.
//!
//! Invariant: when the request is sent, the ISR has every acknowledged record, whatever its `acks`. The request may arrive at any
//! later time. So `acks=1` waits for the high watermark from then on, until the leader epoch ends. The controller ends the epoch
//! even if it refuses.
//!
//! A producer with `acks=0` learns of a new leader only by losing records, and sends none again. So a leader that has such a
//! producer stays, as in Kafka.

use crate::effect::{Effect, NotCommitted};
use crate::metadata::EpochCache;
use crate::replica::{Replica, Role};
use alloc::vec::Vec;
use flowstone_types::{LeaderEpoch, Offset};

impl<A, W> Replica<A, W> {
    /// The last append was for a producer with `acks=0`.
    pub fn took_acks_0(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if !core::mem::replace(&mut leader.has_acks_0, true) {
            self.cancel_step_down(effects);
        }
    }

    /// Whether this replica leads, and another leader would cost a producer with `acks=0` records.
    pub const fn must_keep_leading(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.has_acks_0)
    }

    /// Begins to step down, if this replica leads in `epoch`. Returns whether the controller may be asked now. If not, ask again
    /// when the high watermark has moved.
    pub fn prepare_to_step_down(&mut self, epoch: LeaderEpoch) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        // A request that may have been sent cannot be withdrawn.
        epoch == self.leader_epoch
            && (!leader.has_acks_0 || leader.steps_down_after.is_some())
            && *leader.steps_down_after.get_or_insert(self.log.durable) <= self.high_watermark
    }

    /// Gives up stepping down, unless the controller may have been asked.
    pub fn cancel_step_down(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.steps_down_after.take_if(|end| *end > self.high_watermark);
        self.acknowledge_durable(effects);
    }

    /// The controller has answered that the leadership of `epoch` is over. The metadata may come much
    /// later, because its log may be on the same disk.
    pub fn stepped_down(
        &mut self,
        epoch: LeaderEpoch,
        epochs: &impl EpochCache,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        if matches!(self.role, Role::Leader(_)) && epoch == self.leader_epoch {
            self.stepped_down_in = Some(epoch);
            self.leader = None;
            self.waits.dismiss(NotCommitted::NotLeader, effects);
            self.begin_to_follow(None, epochs, effects);
        }
    }

    /// Records below this offset are acknowledged to producers with `acks=1`.
    pub(crate) const fn end_for_acks_1(&self) -> Offset {
        match &self.role {
            Role::Leader(leader) if leader.steps_down_after.is_some() => self.high_watermark,
            Role::Leader(_) | Role::Follower(_) | Role::Offline(_) => self.log.durable,
        }
    }

    pub(crate) fn acknowledge_durable(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let end = self.end_for_acks_1();
        self.waits.durable.release(end, effects);
    }
}
