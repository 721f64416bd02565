//! Whether a leader still leads, for reads that must not be outdated.
//!
//! A leader that is cut off from the controller does not hear of its successor. Every possible successor is in its maximal ISR,
//! unless that is below the minimum. So it still led at some time if each of them has fetched in its epoch after that time.
//!
//! A fetch that arrives now may have been sent long ago. A fetch that the follower sends after the answer to it is recent. So a
//! confirmation takes at least two fetches, which are answered at once.

use crate::effect::{Effect, Refused};
use crate::progress::Progress;
use crate::replica::{Replica, Role};
use crate::waits::On;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, LeaderEpoch};

/// The most fetches that a follower has in flight on one connection.
pub const FETCHES_IN_FLIGHT_MAX: usize = 4;

/// A question to the followers whether they still follow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Confirmation {
    epoch: LeaderEpoch,
    round: u64,
}

/// The rounds of questions that one follower has taken part in.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Rounds {
    /// The latest round when each of its last fetches arrived, the newest first.
    seen: [u64; FETCHES_IN_FLIGHT_MAX],
    /// It has fetched after this round began.
    confirmed: u64,
}

impl Rounds {
    /// A fetch has arrived in this round. It was sent before the answers to the last `unanswered` ones. Returns whether that confirms
    /// another round.
    pub fn fetched(&mut self, round: u64, unanswered: u8) -> bool {
        let before = self.confirmed;
        self.confirmed =
            self.seen.get(usize::from(unanswered)).map_or(before, |it| before.max(*it));
        self.seen.copy_within(..FETCHES_IN_FLIGHT_MAX - 1, 1);
        self.seen[0] = round;
        self.confirmed > before
    }

    /// Whether the follower still has to confirm this round.
    pub const fn owes(self, round: u64) -> bool {
        self.confirmed < round
    }
}

impl Progress {
    /// Whether it has to confirm `round`, and has not fetched for `lag_time_max`. It leaves the ISR then, even with all records:
    /// on a partition without writes, it would hold up every confirmation.
    pub(crate) fn holds_up(&self, round: u64, now: Instant, lag_time_max: Duration) -> bool {
        self.rounds.owes(round) && self.last.is_some_and(|last| now.since(last.at) > lag_time_max)
    }
}

impl<A, W> Replica<A, W> {
    /// Asks the followers whether this replica leads now. Their waiting fetches are answered.
    pub fn ask_followers(
        &mut self,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Result<Confirmation, Refused> {
        let refused = self.not_leader();
        let Role::Leader(leader) = &mut self.role else { return Err(refused) };
        leader.round += 1;
        let round = leader.round;
        self.waits.ring(On::LogEnd, effects);
        Ok(Confirmation { epoch: self.leader_epoch, round })
    }

    /// Whether all members of the maximal ISR have confirmed. If not, wait for [`On::Confirmation`].
    pub fn is_confirmed(&self, asked: Confirmation) -> Result<bool, Refused> {
        self.check_leader_epoch(Some(asked.epoch))?;
        let leader = self.leader_or_refused()?;
        let mut members =
            leader.followers.iter().filter(|it| leader.isr.is_maximal_member(it.node));
        Ok(!members.any(|member| member.rounds.owes(asked.round)))
    }

    /// Whether an in-sync follower has confirmed, or there is no other replica. A successor may still exist, but that follower has not
    /// heard of one.
    pub fn is_followed(&self, asked: Confirmation) -> Result<bool, Refused> {
        self.check_leader_epoch(Some(asked.epoch))?;
        let leader = self.leader_or_refused()?;
        Ok(leader.followers.is_empty() || leader.in_sync().any(|it| !it.rounds.owes(asked.round)))
    }

    /// Whether a confirmation counts on a broker that may have been fenced without its knowledge. Below the minimum ISR it does
    /// not: an eligible leader replica outside the ISR may lead by now.
    pub fn may_read_unconfirmed(&self) -> Result<(), Refused> {
        let is_under_min_isr = self.leader_or_refused()?.is_under_min_isr(&self.rules);
        if is_under_min_isr { Err(self.not_leader()) } else { Ok(()) }
    }
}
