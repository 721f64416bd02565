//! The rules of a leader that depend on racks.

use crate::leader::Leader;
use crate::metadata::{Rack, Rules};
use crate::progress::Progress;
use flowstone_metadata::floor;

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

    /// Whether a lagging follower stays in the ISR, because it is in another rack, and no follower of another rack `follows`. All of
    /// them stay: one that left would reach the high watermark of the others, and join again.
    pub(crate) fn needs_for_its_rack(
        &self,
        follower: &Progress,
        follows: impl Fn(&Progress) -> bool,
    ) -> bool {
        self.is_in_other_rack(follower) && !self.farthest_in_sync().any(follows)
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
