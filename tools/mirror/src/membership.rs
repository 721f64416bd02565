//! This process's place in the group of its flow. `sharing.rs` makes the requests. Pure.
//!
//! Invariant: a process writes only during its session. After that, processes with another file may have taken over.

use std::ops::Range;
use std::time::Duration;

use flowstone_types::Instant;

use crate::exclusions::Exclusions;
use crate::sharing::Share;

/// The other processes take over after this time.
pub(crate) const SESSION: Duration = Duration::from_secs(10);

#[derive(Default, Debug)]
pub(crate) struct Membership {
    share: Option<Share>,
    /// Until then, the coordinator lets no process with another file into the group.
    session_end: Option<Instant>,
    /// The most processes that have shared the flow since this process last fenced those that are gone.
    processes_max: u16,
    exclusions: Exclusions,
}

impl Membership {
    /// The partitions that this process copies. `None` until it has joined the group, and in a command.
    pub const fn share(&self) -> Option<Share> {
        self.share
    }

    /// The exclusions that were in force when this process last joined the group.
    pub const fn exclusions(&self) -> &Exclusions {
        &self.exclusions
    }

    pub fn has_session(&self, now: Instant) -> bool {
        self.session_end.is_some_and(|end| now < end)
    }

    /// The coordinator has accepted a request that was sent at this time.
    pub fn renew_session(&mut self, sent: Instant) {
        self.session_end = Some(sent.after(SESSION));
    }

    /// Returns whether the share is another than before.
    pub fn take_share(&mut self, share: Share) -> bool {
        self.processes_max = self.processes_max.max(share.count);
        self.share.replace(share) != Some(share)
    }

    pub const fn lose_share(&mut self) {
        self.share = None;
    }

    /// Other exclusions show that another file has run while this process was cut off. The process then loses its share, and
    /// the result is true.
    pub fn see_exclusions(&mut self, exclusions: Exclusions) -> bool {
        let has_changed = self.exclusions != exclusions;
        self.exclusions = exclusions;
        has_changed && self.share.take().is_some()
    }

    /// The ranks that have had a process, and that `count` processes do not fill.
    pub const fn vacant_ranks(&self, count: u16) -> Range<u16> {
        count..self.processes_max
    }

    /// The producers of [`Self::vacant_ranks`] are fenced.
    pub const fn forget_vacant_ranks(&mut self, count: u16) {
        self.processes_max = count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_counts_from_the_request() {
        let mut membership = Membership::default();
        assert!(!membership.has_session(Instant(0)));
        membership.renew_session(Instant(0));
        assert!(membership.has_session(Instant(0).after(SESSION / 2)));
        assert!(!membership.has_session(Instant(0).after(SESSION)));
    }

    #[test]
    fn a_rank_is_vacant_until_its_producer_is_fenced() {
        let mut membership = Membership::default();
        let changes = [3, 3, 1].map(|count| membership.take_share(Share { rank: 0, count }));
        assert_eq!(changes, [true, false, true]);
        assert_eq!(membership.vacant_ranks(1), 1..3);
        membership.forget_vacant_ranks(1);
        assert!(membership.vacant_ranks(1).is_empty());
    }

    #[test]
    fn only_other_exclusions_take_the_share() {
        let other: Exclusions = serde_json::from_str(r#"{"lists":["hr"],"version":0}"#).unwrap();
        let mut membership = Membership::default();
        membership.take_share(Share { rank: 0, count: 1 });
        assert!(!membership.see_exclusions(Exclusions::default()));
        assert!(membership.see_exclusions(other));
        assert_eq!(membership.share(), None);
    }
}
