//! A partition without traffic: nobody looks at it until it changes.
//!
//! A fetch session (KIP-227) repeats the last fetch of each of its partitions. The shell does not pass these repetitions on. It
//! tells the time of the latest one when that matters.

use crate::effect::Effect;
use crate::follower::Fetching;
use crate::leader::Leader;
use crate::progress::Progress;
use crate::replica::{Replica, Role};
use crate::waits::On;
use alloc::vec::Vec;
use flowstone_types::{Instant, NodeId, Offset};

/// The kinds of change that a replica has had.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Changes(u8);

impl Changes {
    pub(crate) const NONE: Self = Self(0);

    /// Whether nothing has changed.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether there was a change of this kind.
    pub const fn has(self, on: On) -> bool {
        self.0 & (1 << on as u8) != 0
    }

    pub(crate) const fn add(&mut self, on: On) {
        self.0 |= 1 << on as u8;
    }
}

impl Leader {
    /// Whether this follower has all records below `end`, and nothing else is expected of it.
    pub(crate) fn is_done(&self, follower: &Progress, end: Offset) -> bool {
        follower.end() == Some(end) && !follower.rounds.owes(self.round)
    }

    /// Whether a check of the ISR could change nothing, however late it is made. All records below `end` are committed.
    pub(crate) fn is_at_rest(&self, end: Offset) -> bool {
        self.isr.is_settled()
            && !self.must_report_recovery
            && self.step_down.is_none()
            && self.in_sync().all(|follower| self.is_done(follower, end))
    }
}

impl<A, W> Replica<A, W> {
    /// Takes the kinds of change since the last call.
    pub const fn take_changes(&mut self) -> Changes {
        core::mem::replace(&mut self.waits.changes, Changes::NONE)
    }

    /// Whether a repetition of the last fetch of `node` would change nothing but its time, and get the same answer. That holds until
    /// the next change of [`On::LogEnd`].
    pub fn follower_may_rest(&self, node: NodeId) -> bool {
        self.high_watermark == self.log.end && self.follower_is_settled(node)
    }

    /// The same, except that the answer may have a higher high watermark.
    pub fn follower_is_settled(&self, node: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.isr.is_settled()
            && leader.isr.committed().contains(&node)
            && leader.follower(node).is_some_and(|follower| leader.is_done(follower, self.log.end))
    }

    /// The session of `node` has repeated its last fetch at `at`. Each append between that fetch and
    /// `at` was followed by [`Self::sessions_told`].
    pub fn follower_repeated(&mut self, node: NodeId, at: Instant) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.followers.iter_mut().find(|it| it.node == node) else { return };
        let Some(last) = follower.last.as_mut().filter(|last| last.at < at) else { return };
        last.at = at;
        if last.end >= last.leader_end {
            follower.caught_up = follower.caught_up.max(Some(at));
        }
    }

    /// The followers' sessions were told of the log's new end. Until a follower reports the new
    /// records as durable, the requests of its session do not show it caught up.
    pub fn sessions_told(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        for last in leader.followers.iter_mut().filter_map(|it| it.last.as_mut()) {
            last.leader_end = self.log.end;
        }
    }

    /// The log has deleted its records below `to`. Readers and the leader must be told.
    pub fn records_deleted(&mut self, to: Offset, effects: &mut Vec<Effect<A, W>>) {
        self.log_start_raised(to, effects);
        self.waits.ring(On::HighWatermark, effects);
        self.waits.ring(On::LogEnd, effects);
        if matches!(&self.role, Role::Follower(follower) if follower.fetching == Fetching::Ready) {
            effects.push(Effect::Fetch);
        }
    }
}
