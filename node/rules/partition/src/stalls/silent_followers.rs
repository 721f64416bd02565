//! A silent follower leaves the ISR as soon as a record or a confirmation waits for it, if the floor is kept. It joins again as
//! soon as it has caught up.

use super::silence::Hearing;
use super::timing::Check;
use crate::effect::Effect;
use crate::leader::Leader;
use crate::progress::Progress;
use crate::replica::{Replica, Role};
use alloc::vec::Vec;
use flowstone_types::{Instant, NodeId};

impl<A, W> Replica<A, W> {
    /// The followers of a leader. Other roles have none.
    pub fn followers(&self) -> &[Progress] {
        self.leader_or_refused().map_or_default(Leader::followers)
    }

    /// Whether a record or a confirmation waits for this follower.
    pub fn awaits(&self, follower: &Progress) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let lacks_records =
            self.high_watermark < self.log.end && follower.end() < Some(self.log.end);
        (lacks_records && leader.counts(follower, &self.log, &self.rules, self.now))
            || (follower.rounds.owes(leader.round) && leader.isr.is_maximal_member(follower.node))
    }

    /// Whether anything waits for a follower.
    pub fn awaits_followers(&self) -> bool {
        self.followers().iter().any(|follower| self.awaits(follower))
    }

    /// Whether anything waits for a follower that has not fetched for half of `flowstone.silence.ms`.
    pub fn awaits_overdue_follower(&self, now: Instant) -> bool {
        let (Role::Leader(leader), Some(timing)) = (&self.role, self.rules.silence) else {
            return false;
        };
        leader.in_sync().any(|it| self.awaits(it) && !leader.has_heard(it, now, timing.limit / 2))
    }

    /// The in-sync followers that are silent while something waits for them. One that the floor keeps in the ISR stops the
    /// partition until it is fenced, or for `replica.lag.time.max.ms`.
    pub fn awaited_silent_followers(&self) -> impl Iterator<Item = NodeId> {
        let in_sync = self.leader_or_refused().into_iter().flat_map(Leader::in_sync);
        in_sync.filter(|it| it.is_silent && self.awaits(it)).map(|it| it.node)
    }

    /// Stops waiting for the followers whose brokers are silent. Returns those that it proposes to remove from the ISR.
    pub fn remove_silent(
        &mut self,
        hearing: impl Fn(NodeId) -> Hearing,
        Check { timing, now, .. }: Check,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Vec<NodeId> {
        self.now = self.now.max(now);
        let Role::Leader(leader) = &mut self.role else { return Vec::new() };
        for follower in &mut leader.followers {
            follower.is_silent = hearing(follower.node) == Hearing::Silent;
        }
        self.raise_high_watermark(effects); // One of them may have been about to join.
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        let leaving: Vec<NodeId> = self.awaited_silent_followers().collect();
        // Two followers that stop together may be found silent one check apart.
        let keeps_up = |it: &Progress| {
            leader.is_done(it, self.log.end) || it.makes_progress(now, timing.limit / 2)
        };
        let is_healthy = |it: &&Progress| !it.is_silent && keeps_up(it);
        let keeps_floor =
            leader.keeps_floor(leader.in_sync(), leader.in_sync().filter(is_healthy), &self.rules);
        if leaving.is_empty() || !keeps_floor || !leader.isr.is_settled() {
            return Vec::new();
        }
        let staying = leader.isr.committed().iter().copied().filter(|node| !leaving.contains(node));
        let members = leader.members(self.me, staying);
        self.propose(members, effects);
        leaving
    }
}
