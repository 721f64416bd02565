//! A leader that hears neither the controller nor an in-sync follower can commit nothing, and has probably been replaced. It answers
//! NOT_LEADER_OR_FOLLOWER, so that its clients ask other brokers for the leader.
//!
//! One follower that pauses while the controllers are down is no sign of that. So a short wait counts only for all followers together.
//!
//! The loss of all other nodes looks the same. So committed records can always be read, and a consumer at the end is refused only
//! now and then.

use crate::effect::{Effect, NotCommitted};
use crate::replica::{Replica, Role};
use crate::waits::On;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::Instant;

/// Consumers are refused in the first of each so many seconds.
const CONSUMERS_REFUSED_EVERY: u64 = 3;

/// How long a leader without a controller waits for fetches before it takes itself for cut off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchTimeouts {
    /// If no in-sync follower fetches.
    pub of_all: Duration,
    /// If one does not.
    pub of_one: Duration,
}

/// The state of a leader that sends its clients away.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutOff {
    since: Instant,
    refuses_consumers: bool,
}

impl<A, W> Replica<A, W> {
    /// Call it twice a second while no controller has answered for a session.
    pub fn controller_is_lost(
        &mut self,
        timeouts: FetchTimeouts,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let refused_consumers = self.sends_consumers_away();
        let Role::Leader(leader) = &mut self.role else { return };
        let heard = |time| leader.in_sync().filter(|it| leader.has_heard(it, now, time)).count();
        let count = leader.in_sync().count();
        if heard(timeouts.of_one) == count && heard(timeouts.of_all) >= count.min(1) {
            leader.cut_off = None;
            return;
        }
        if leader.cut_off.is_none() {
            self.waits.committed.dismiss(NotCommitted::CutOff, effects);
        }
        let since = leader.cut_off.map_or(now, |it| it.since);
        let refuses_consumers = now.since(since).as_secs().is_multiple_of(CONSUMERS_REFUSED_EVERY);
        leader.cut_off = Some(CutOff { since, refuses_consumers });
        if refuses_consumers && !refused_consumers {
            self.waits.ring(On::HighWatermark, effects);
        }
    }

    /// The broker has the controller's latest metadata again.
    pub fn controller_is_back(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.cut_off = None;
        }
    }

    /// Whether this replica leads, and sends its clients away.
    pub fn is_cut_off(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.cut_off.is_some())
    }

    /// Whether a consumer at the end of the log is refused now.
    pub fn sends_consumers_away(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.cut_off.is_some_and(|it| it.refuses_consumers))
    }
}
