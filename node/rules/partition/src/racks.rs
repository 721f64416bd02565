//! The rules of a leader that depend on racks.

use crate::leader::Leader;
use crate::metadata::{Rack, Rules};
use crate::progress::Progress;
use core::time::Duration;
use flowstone_metadata::floor;
use flowstone_types::{Instant, NodeId};

impl Leader {
    /// Whether this leader and the `healthy` followers are enough for an ISR that also has, or could have, `all` followers.
    pub(crate) fn keeps_floor<'a>(
        &self,
        all: impl Iterator<Item = &'a Progress>,
        healthy: impl Iterator<Item = &'a Progress> + Clone,
        rules: &Rules,
    ) -> bool {
        let own = [self.rack()];
        floor::is_kept(
            all.map(rack).chain(own),
            healthy.map(rack).chain(own),
            rules.min_insync_replicas,
        )
    }

    /// The in-sync followers in other racks, or all in-sync followers if there are none.
    pub(crate) fn farthest_in_sync(&self) -> impl Iterator<Item = &Progress> {
        let has_other_rack = self.in_sync().any(|follower| self.is_in_other_rack(follower));
        self.in_sync().filter(move |follower| self.is_in_other_rack(follower) == has_other_rack)
    }

    /// The lagging follower that stays in the ISR because no follower of another rack `stays`. It has the longest log of those
    /// that have made progress within `lag_time_max`.
    pub(crate) fn last_of_other_racks(
        &self,
        stays: impl Fn(&Progress) -> bool,
        now: Instant,
        lag_time_max: Duration,
    ) -> Option<NodeId> {
        let others = self.in_sync().filter(|follower| self.is_in_other_rack(follower));
        if others.clone().any(stays) {
            return None;
        }
        let advancing = others.filter(|follower| follower.makes_progress(now, lag_time_max));
        advancing.max_by_key(|follower| follower.end()).map(|follower| follower.node)
    }

    fn rack(&self) -> Option<Rack> {
        self.me?.rack
    }

    fn is_in_other_rack(&self, follower: &Progress) -> bool {
        self.rack().zip(rack(follower)).is_some_and(|(own, other)| own != other)
    }
}

fn rack(follower: &Progress) -> Option<Rack> {
    follower.broker?.rack
}
