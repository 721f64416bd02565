//! Whether a leader takes records. A log that was just opened, or whose leader was elected uncleanly, may end before the store
//! does. New records would then get offsets that are in use.
//!
//! | the store | the leader |
//! |---|---|
//! | does not answer | takes records after a short wait, and compares later |
//! | is ahead of the log | continues behind the store's end |
//! | has used the leader's epoch, or has other records than the log | refuses records |
//!
//! An unclean election also leaves other records in the store. They count only with a reason for doubt: the fence has shut the
//! cluster out, or the log has taken records before a comparison.

use crate::fence::Access;
use crate::reconcile::{Ahead, LeaderView, Reconciliation};
use crate::segment::History;
use alloc::string::String;
use core::time::Duration;
use flowstone_types::{Instant, LeaderEpoch, Offset};

/// How long producers wait for an answer of the store.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Where a replica stands.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Stage {
    /// The leader takes records, uploads and deletes.
    #[default]
    Open,
    /// The same, but a comparison with the store is due.
    Suspect,
    /// Producers wait for the comparison.
    Unchecked {
        /// Where the log ended when the doubt began.
        end: Offset,
        /// The first producer sets this deadline.
        until: Option<Instant>,
    },
    /// The store has not answered in time. The leader takes records, but changes nothing in the store.
    Unconfirmed,
    /// The leader of this epoch empties its log, and continues at this offset.
    Continuing(LeaderEpoch, Offset),
    /// The leader refuses records until an operator acts.
    Refused(Conflict),
}

/// Why a leader refuses records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Conflict {
    /// The store has used the leader's epoch, and may be ahead up to this offset.
    Behind(Option<Offset>),
    /// The store has other records than the log. The log can take them instead of its own if they end at an offset.
    Diverged(Option<Offset>),
    /// The store is ahead, but its last segment has this fault.
    Unreadable(String),
}

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision<T> {
    /// The log goes on as it is.
    Agree,
    /// The log gives way to the store's records.
    Continue(T),
    /// Only an operator can choose.
    Refuse(Conflict),
}

/// What is known about the store without a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreHealth {
    /// No call was made yet.
    Unknown,
    /// No call has failed since the last probe.
    Up,
    /// No call was answered since this time.
    Probing(Instant),
    /// All calls since this time have failed.
    Down(Instant),
}

/// The admission of one replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    stage: Stage,
    /// From this offset on, the log has taken records that were not compared with the store. A restart must not forget it.
    unconfirmed_from: Option<Offset>,
    /// Whether the operator has given up records of the store: by an unclean election, or by turning tiered storage off.
    is_loss_accepted: bool,
    /// Whether the log has given up records as a follower since it was opened.
    is_truncated: bool,
    /// The partition's last unclean election, which may have been before this process began.
    unclean_epoch: Option<LeaderEpoch>,
    led_epoch: Option<LeaderEpoch>,
    access: Access,
}

impl Admission {
    /// Where the replica stands.
    pub const fn stage(&self) -> &Stage {
        &self.stage
    }

    /// Whether the leader may change the store.
    #[inline]
    pub const fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open | Stage::Suspect)
    }

    /// The offset that must be stored.
    pub const fn unconfirmed_from(&self) -> Option<Offset> {
        self.unconfirmed_from
    }

    /// Whether other records in the store may be more than the loss of an unclean election.
    pub fn has_reason_to_doubt(&self) -> bool {
        !self.is_loss_accepted
            && (self.access == Access::ShutOut || self.unconfirmed_from.is_some())
    }

    /// The lowest offset that a log with this `start` takes from the store. On restored disks, an outdated retention may have
    /// raised the start before the broker could know that. Only the store's own deletions count then.
    pub fn kept_start(&self, start: Offset) -> Offset {
        let is_restored = self.has_reason_to_doubt() && self.access != Access::Holding;
        if is_restored { Offset::ZERO } else { start }
    }

    /// The log was just opened. It may be from a copy of the disk, or new in the place of a lost one.
    pub fn opened(&mut self, end: Offset) {
        self.stage = Stage::Unchecked { end, until: None };
        self.is_truncated = false;
    }

    /// This follower gives up the records that its leader lacks. After an unclean election, the store may have them too.
    pub const fn truncated(&mut self) {
        self.is_truncated = true;
    }

    /// This process or an earlier one has taken records `from` this offset on, without a comparison.
    pub fn doubt(&mut self, from: Offset) {
        self.unconfirmed_from = Some(self.unconfirmed_from.map_or(from, |it| it.min(from)));
        self.suspect();
    }

    /// This replica leads after an unclean election. An empty one is on a new disk, and is meant to continue behind the store.
    pub fn elected_uncleanly(&mut self, end: Offset) {
        self.opened(end);
        self.is_loss_accepted = end > Offset::ZERO;
    }

    /// Takes the leader epoch of the partition's last unclean election.
    pub const fn note_unclean_epoch(&mut self, epoch: Option<LeaderEpoch>) {
        self.unclean_epoch = epoch;
    }

    /// Tiered storage was just turned on for this leader. If the metadata is a copy, the store may have other records at any
    /// offset. If it `was_turned_off`, the store has only what was to be deleted, unless it is newer than the cluster.
    pub fn turned_on(&mut self, was_turned_off: bool) {
        if !matches!(self.stage, Stage::Refused(_)) {
            self.is_loss_accepted |= was_turned_off && self.access != Access::ShutOut;
            self.take_unconfirmed(Some(Offset::ZERO));
        }
    }

    /// A listing or a read has shown that the store may not be this log's.
    pub fn suspect(&mut self) {
        if self.stage == Stage::Open {
            self.stage = Stage::Suspect;
        }
    }

    /// Takes the replica's role, its log end, and its broker's access.
    pub fn observe(&mut self, led_epoch: Option<LeaderEpoch>, end: Offset, access: Access) {
        // A restore raises the epoch under the same leader.
        let is_raised = self.led_epoch.zip(led_epoch).is_some_and(|(before, now)| before != now);
        if is_raised || (access == Access::ShutOut && self.access != access) {
            self.suspect();
        }
        self.led_epoch = led_epoch;
        self.access = access;
        match (&self.stage, led_epoch) {
            (Stage::Suspect, _) if is_raised && end == Offset::ZERO => self.opened(end),
            (Stage::Unconfirmed | Stage::Refused(_), None) => self.opened(end),
            (Stage::Continuing(epoch, end), Some(led)) if led != *epoch => self.opened(*end),
            (Stage::Unchecked { end: doubted_end, .. }, Some(led)) => {
                let is_new = led == LeaderEpoch(0) && end == Offset::ZERO;
                // Another leader has added records. That proves nothing if this cluster may be a copy.
                let is_current = end > *doubted_end && access == Access::Holding;
                if is_current || (is_new && access != Access::ShutOut) {
                    self.is_loss_accepted = false;
                    self.stage = self.unconfirmed_from.map_or(Stage::Open, |_| Stage::Suspect);
                }
            }
            _ => {}
        }
    }

    /// Whether the leader may append at `end` now. A producer with `acks=0` never `retries`.
    pub fn admit(&mut self, end: Offset, retries: bool, store: StoreHealth, now: Instant) -> bool {
        let (doubted_end, until) = match &mut self.stage {
            Stage::Open | Stage::Suspect | Stage::Unconfirmed => return true,
            Stage::Continuing(..) | Stage::Refused(_) => return false,
            Stage::Unchecked { end, until } => (*end, until),
        };
        // All partitions share the time of an outage, because requests with acks=0 wait one after the other.
        let (since, is_down) = match store {
            StoreHealth::Unknown | StoreHealth::Up => (now, false),
            StoreHealth::Probing(since) => (since, false),
            StoreHealth::Down(since) => (since, true),
        };
        let is_late = now >= *until.get_or_insert(since.after(WAIT_MAX));
        // An empty log has the most to lose, so it also waits for a store that has just failed.
        let cannot_wait = end > Offset::ZERO && (is_down || (!retries && !self.is_loss_accepted));
        let admits = (is_late || cannot_wait) && self.access != Access::ShutOut;
        if admits {
            // If another leader has chosen where the log ends, that end is no sign of an old disk.
            let has_followed = end > doubted_end || (self.is_truncated && end > Offset::ZERO);
            self.take_unconfirmed((!has_followed).then_some(end));
        }
        admits
    }

    /// When producers stop waiting for the store. `None` if no producer waits for it.
    pub const fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Unchecked { until, .. } => until,
            _ => None,
        }
    }

    /// The store has answered, and the comparison needs further calls.
    pub fn store_answered(&mut self, now: Instant) {
        if let Stage::Unchecked { until: Some(until), .. } = &mut self.stage {
            *until = now.after(WAIT_MAX);
        }
    }

    /// From which offset on the store may have other batches than the log, in the same epochs.
    pub fn compares_from(&self, found: &Reconciliation) -> Option<Offset> {
        let has_others = found.ahead.is_some() || !found.foreign.is_empty();
        let is_suspect = found.is_contested()
            || self.access == Access::ShutOut
            || (has_others && !self.is_open());
        is_suspect.then_some(Offset::ZERO).or(self.unconfirmed_from)
    }

    /// Judges a whole listing.
    pub fn judge(&self, found: &Reconciliation, log: History<'_>) -> Decision<Ahead> {
        // That election has given up the store's later records. An empty log never replaces the store's history.
        let is_given_up = |from| from > Offset::ZERO && found.store_epoch < self.unclean_epoch;
        let doubted_from = self.unconfirmed_from.filter(|from| !is_given_up(*from));
        let is_replaced = doubted_from.is_some_and(|it| found.is_replaced_from(it, log))
            || (found.rival.is_some() && self.access == Access::ShutOut);
        let has_left_store = found.ahead.is_none() && is_replaced && !self.is_loss_accepted;
        if found.has_different || has_left_store {
            let end = found.rival.map(|it| it.end).filter(|end| *end > log.end);
            Decision::Refuse(Conflict::Diverged(end))
        } else if found.is_epoch_reused {
            Decision::Refuse(Conflict::Behind(found.ahead.map(|it| it.end)))
        } else {
            found.ahead.filter(|_| !self.is_open()).map_or(Decision::Agree, Decision::Continue)
        }
    }

    /// Judges whether the log can continue at the end of the store's `history`, whose segments are `stored`. If the store
    /// `is_preferred`, the log may have other records, which are lost. Returns the new log start offset.
    pub fn judge_continuation(
        &self,
        log: &LeaderView<'_>,
        (history, stored): (History<'_>, &Reconciliation),
        is_preferred: bool,
    ) -> Decision<Offset> {
        let end = log.history.end;
        let diverged = |it| Decision::Refuse(Conflict::Diverged(it));
        // Apache Kafka deletes the oldest segments without a marker.
        let first = stored.counted.first().map_or(history.end, |it| it.base);
        if end <= stored.start {
            // The store's retention has passed the log. That does not hold for records which the log has taken since.
            if log.local_start < end && !is_preferred {
                if self.is_loss_accepted {
                    return Decision::Agree;
                } else if self.unconfirmed_from.is_some_and(|it| it < end) {
                    return diverged(Some(history.end));
                }
            }
            return Decision::Continue(stored.start.max(first));
        }
        let last_epoch = log.history.epoch_before(end);
        if !is_preferred && last_epoch.is_some() && last_epoch != history.epoch_before(end) {
            let is_explained = !self.has_reason_to_doubt();
            return if is_explained { Decision::Agree } else { diverged(Some(history.end)) };
        }
        let lacks_until = |until| stored.hole_in(&(log.local_start..until)).is_some();
        if self.is_loss_accepted && lacks_until(history.end) {
            Decision::Agree
        } else if lacks_until(end) {
            diverged(None)
        } else {
            Decision::Continue(stored.start.max(first.min(log.start)))
        }
    }

    /// Judges a store that is ahead, but whose last segment cannot be read. An empty log never replaces the store's history.
    pub fn judge_unreadable(&self, end: Offset, why: String) -> Decision<Offset> {
        if self.is_loss_accepted && end > Offset::ZERO {
            Decision::Agree
        } else {
            Decision::Refuse(Conflict::Unreadable(why))
        }
    }

    /// Performs a decision. The leader of the epoch continues at the offset.
    pub fn decide(&mut self, decision: Decision<(LeaderEpoch, Offset)>) {
        self.stage = match decision {
            Decision::Refuse(conflict) => return self.stage = Stage::Refused(conflict),
            Decision::Continue((epoch, end)) => Stage::Continuing(epoch, end),
            Decision::Agree => Stage::Open,
        };
        self.unconfirmed_from = None;
        self.is_loss_accepted = false;
    }

    fn take_unconfirmed(&mut self, from: Option<Offset>) {
        self.stage = Stage::Unconfirmed;
        if let Some(from) = from.filter(|_| !self.is_loss_accepted) {
            self.doubt(from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Holding, ShutOut, Waiting};
    use super::*;
    use crate::RemoteSegment;
    use flowstone_types::{Timestamp, Uuid};

    const START: Instant = Instant(0);
    const END: Offset = Offset(10);
    const UNCHECKED: Stage = Stage::Unchecked { end: END, until: None };
    const EPOCH: Option<LeaderEpoch> = Some(LeaderEpoch(3));
    const LOG: History<'static> =
        History { epochs: &[(LeaderEpoch(1), Offset(0)), (LeaderEpoch(3), Offset(8))], end: END };
    const SEGMENT: RemoteSegment = RemoteSegment {
        base: Offset(0),
        id: Uuid(1),
        end: Offset(50),
        bytes: 1,
        largest_timestamp: Timestamp(0),
        has_aborted: false,
    };
    const AHEAD: Ahead = Ahead { end: SEGMENT.end, segment: Some(SEGMENT) };
    const DIVERGED: Conflict = Conflict::Diverged(Some(AHEAD.end));

    /// A leader whose log was opened at [`END`], and ends at `end`.
    fn leader(end: i64, access: Access) -> Admission {
        let mut it = Admission::default();
        it.opened(END);
        it.observe(EPOCH, Offset(end), access);
        it
    }

    fn at(stage: Stage) -> Admission {
        Admission { stage, ..leader(10, Holding) }
    }

    fn after(mut it: Admission, change: impl FnOnce(&mut Admission)) -> Admission {
        change(&mut it);
        it
    }

    fn unclean() -> Admission {
        after(leader(10, Holding), |it| it.elected_uncleanly(END))
    }

    #[test]
    fn only_a_replica_of_a_holder_skips_the_comparison_after_it_has_followed() {
        let stages = [Holding, Waiting, ShutOut].map(|access| leader(20, access).stage);
        assert_eq!(stages, [Stage::Open, UNCHECKED, UNCHECKED]);
        assert_eq!(leader(10, Holding).stage, UNCHECKED);
        let doubting = after(leader(10, Holding), |it| it.doubt(Offset(5)));
        assert_eq!(
            after(doubting, |it| it.observe(EPOCH, Offset(20), Holding)).stage,
            Stage::Suspect
        );
    }

    #[test]
    fn a_new_partition_is_open_unless_it_is_shut_out_or_restored() {
        let new = |access| {
            let opened = after(Admission::default(), |it| it.opened(Offset::ZERO));
            after(opened, |it| it.observe(Some(LeaderEpoch(0)), Offset::ZERO, access))
        };
        assert_eq!([Waiting, ShutOut].map(|it| new(it).is_open()), [true, false]);
        assert!(!after(new(Holding), |it| it.observe(EPOCH, Offset::ZERO, Holding)).is_open());
    }

    #[test]
    fn an_open_leader_compares_again_after_news() {
        let observe = |epoch, access| {
            after(at(Stage::Open), |it| it.observe(Some(LeaderEpoch(epoch)), END, access)).stage
        };
        let stages = [observe(3, Waiting), observe(4, Holding), observe(3, ShutOut)];
        assert_eq!(stages, [Stage::Open, Stage::Suspect, Stage::Suspect]);
        assert_eq!(after(at(Stage::Open), Admission::suspect).stage, Stage::Suspect);
        assert_eq!(after(at(UNCHECKED), Admission::suspect).stage, UNCHECKED);
    }

    #[test]
    fn a_leader_in_doubt_compares_again_when_it_leads_next() {
        let follow = |stage| after(at(stage), |it| it.observe(None, END, Holding)).stage;
        assert_eq!([Stage::Unconfirmed, Stage::Refused(DIVERGED)].map(follow), [UNCHECKED; 2]);
        assert_eq!(follow(Stage::Open), Stage::Open);
        let continuing = Stage::Continuing(LeaderEpoch(3), END);
        assert_eq!(follow(continuing.clone()), continuing, "it follows while its log is emptied");
        let replaced = after(at(continuing), |it| it.observe(Some(LeaderEpoch(5)), END, Holding));
        assert_eq!(replaced.stage, UNCHECKED);
    }

    #[test]
    fn producers_wait_until_the_store_has_been_unresponsive_for_three_seconds() {
        let mut it = leader(10, Waiting);
        let second = |at| START.after(Duration::from_secs(at));
        assert!(!it.admit(END, true, StoreHealth::Up, START));
        it.store_answered(second(2));
        assert_eq!(
            [4, 5].map(|at| it.admit(END, true, StoreHealth::Up, second(at))),
            [false, true]
        );
        assert_eq!((it.stage, it.unconfirmed_from), (Stage::Unconfirmed, Some(END)));
        assert!(leader(10, Waiting).admit(END, true, StoreHealth::Probing(START), second(3)));
    }

    #[test]
    fn only_a_log_with_records_that_is_not_shut_out_goes_on_at_once() {
        let down = StoreHealth::Down(START);
        assert!(leader(10, Waiting).admit(END, true, down, START));
        assert!(leader(10, Waiting).admit(END, false, StoreHealth::Up, START), "acks=0");
        assert!(!leader(0, Waiting).admit(Offset::ZERO, true, down, START));
        assert!(!leader(20, ShutOut).admit(Offset(20), false, down, Instant::NEVER));
        for stage in [Stage::Refused(DIVERGED), Stage::Continuing(LeaderEpoch(3), END)] {
            assert!(!at(stage).admit(END, false, down, Instant::NEVER));
        }
    }

    #[test]
    fn an_empty_replica_that_is_elected_during_an_outage_does_not_give_up_the_store() {
        let mut it = after(leader(0, Holding), |it| it.elected_uncleanly(Offset::ZERO));
        assert!(it.admit(Offset::ZERO, true, StoreHealth::Down(START), START.after(WAIT_MAX)));
        assert_eq!(it.unconfirmed_from(), Some(Offset::ZERO));
        assert!(it.has_reason_to_doubt());
    }

    #[test]
    fn an_outage_leaves_no_doubt_after_an_unclean_election_or_in_a_replica_that_has_followed() {
        for (mut it, end) in [(unclean(), END), (leader(20, Waiting), Offset(20))] {
            assert!(it.admit(end, true, StoreHealth::Down(START), START));
            assert_eq!((it.stage, it.unconfirmed_from), (Stage::Unconfirmed, None));
        }
    }

    #[test]
    fn an_outage_leaves_no_doubt_in_a_truncated_log_unless_it_is_empty_or_was_opened_again() {
        let truncated = || after(leader(10, Holding), Admission::truncated);
        let opened_again = after(truncated(), |it| it.opened(Offset(7)));
        for (mut it, end, from) in
            [(truncated(), 7, None), (truncated(), 0, Some(0)), (opened_again, 7, Some(7))]
        {
            assert!(it.admit(Offset(end), true, StoreHealth::Down(START), START.after(WAIT_MAX)));
            assert_eq!(it.unconfirmed_from, from.map(Offset));
        }
    }

    #[test]
    fn tiering_that_is_turned_on_doubts_all_records_unless_it_was_turned_off() {
        let from = |it, was_off| after(it, |it| it.turned_on(was_off)).unconfirmed_from;
        assert_eq!(from(at(Stage::Open), false), Some(Offset::ZERO));
        assert_eq!(from(at(Stage::Open), true), None);
        assert_eq!(from(leader(10, ShutOut), true), Some(Offset::ZERO));
        let refused = at(Stage::Refused(DIVERGED));
        assert_eq!(after(refused.clone(), |it| it.turned_on(true)), refused);
    }

    #[test]
    fn a_listing_is_judged_by_the_reasons_for_doubt() {
        let rival = Reconciliation {
            rival: Some(AHEAD),
            store_epoch: Some(LeaderEpoch(1)),
            ..Reconciliation::default()
        };
        let ahead = Reconciliation { ahead: Some(AHEAD), ..rival.clone() };
        let reused = Reconciliation { is_epoch_reused: true, ..ahead.clone() };
        let different = Reconciliation { has_different: true, ..rival.clone() };
        let unconfirmed = after(leader(10, Holding), |it| it.doubt(Offset(8)));
        let behind = Conflict::Behind(Some(AHEAD.end));
        let elected = |epoch, from| {
            let it = after(leader(10, Holding), |it| it.doubt(Offset(from)));
            after(it, |it| it.note_unclean_epoch(Some(LeaderEpoch(epoch))))
        };
        for (it, found, compared, decision) in [
            (elected(2, 8), &rival, Some(8), Decision::Agree),
            (elected(1, 8), &rival, Some(8), Decision::Refuse(DIVERGED)),
            (elected(2, 0), &rival, Some(0), Decision::Refuse(DIVERGED)),
            (leader(10, Holding), &rival, None, Decision::Agree),
            (leader(10, ShutOut), &rival, Some(0), Decision::Refuse(DIVERGED)),
            (unconfirmed, &rival, Some(8), Decision::Refuse(DIVERGED)),
            (leader(10, Holding), &ahead, Some(0), Decision::Continue(AHEAD)),
            (at(Stage::Suspect), &ahead, None, Decision::Agree),
            (unclean(), &reused, Some(0), Decision::Refuse(behind)),
            (at(Stage::Suspect), &different, Some(0), Decision::Refuse(DIVERGED)),
        ] {
            let judged = (it.compares_from(found), it.judge(found, LOG));
            assert_eq!(judged, (compared.map(Offset), decision), "{it:?}");
        }
    }

    /// The log has the offsets from 0 to `end` in epoch 1, and the last two on its disk. The store has them up to 50 in `epoch`.
    fn continuation(it: &Admission, end: i64, epoch: i32, hole: [i64; 2]) -> Decision<Offset> {
        let log = LeaderView {
            start: Offset::ZERO,
            local_start: Offset((end - 2).max(0)),
            uploaded_end: Offset::ZERO,
            history: History { epochs: &LOG.epochs[..1], end: Offset(end) },
            epoch: LeaderEpoch(3),
            expired_before: None,
        };
        let history = History { epochs: &[(LeaderEpoch(epoch), Offset::ZERO)], end: AHEAD.end };
        let holes = core::iter::once(Offset(hole[0])..Offset(hole[1])).collect();
        let stored = Reconciliation { counted: vec![SEGMENT], holes, ..Reconciliation::default() };
        it.judge_continuation(&log, (history, &stored), false)
    }

    #[test]
    fn a_log_gives_way_only_to_a_store_that_has_its_local_records() {
        let opened = leader(10, Holding);
        let continues = Decision::Continue(Offset::ZERO);
        assert_eq!(continuation(&opened, 10, 1, [20, 30]), continues);
        assert_eq!(
            continuation(&opened, 10, 1, [9, 20]),
            Decision::Refuse(Conflict::Diverged(None))
        );
        assert_eq!(continuation(&unclean(), 10, 1, [9, 20]), Decision::Agree);
        assert_eq!(continuation(&unclean(), 10, 1, [2, 4]), continues, "an old hole");
        assert_eq!(continuation(&opened, 10, 2, [0, 0]), Decision::Agree, "a lost history");
        assert_eq!(continuation(&leader(10, ShutOut), 10, 2, [0, 0]), Decision::Refuse(DIVERGED));
    }

    #[test]
    fn only_restored_disks_give_up_their_log_start() {
        let turned_on = |access| after(leader(10, access), |it| it.turned_on(false));
        let healthy = [leader(10, Waiting), unclean(), turned_on(Holding)];
        assert_eq!(healthy.map(|it| it.kept_start(END)), [END; 3]);
        let restored = [leader(10, ShutOut), turned_on(Waiting)];
        assert_eq!(restored.map(|it| it.kept_start(END)), [Offset::ZERO; 2]);
    }

    #[test]
    fn a_new_disk_never_replaces_the_stores_history() {
        assert_eq!(continuation(&unclean(), 0, 1, [20, 30]), Decision::Continue(Offset::ZERO));
        let judged = [0, 10].map(|end| unclean().judge_unreadable(Offset(end), String::new()));
        assert_eq!(
            judged,
            [Decision::Refuse(Conflict::Unreadable(String::new())), Decision::Agree]
        );
    }

    #[test]
    fn only_a_refusal_keeps_the_doubt() {
        for (decision, stage, from) in [
            (Decision::Agree, Stage::Open, None),
            (
                Decision::Continue((LeaderEpoch(3), END)),
                Stage::Continuing(LeaderEpoch(3), END),
                None,
            ),
            (Decision::Refuse(DIVERGED), Stage::Refused(DIVERGED), Some(END)),
        ] {
            let it = after(after(at(UNCHECKED), |it| it.doubt(END)), |it| it.decide(decision));
            assert_eq!((it.stage, it.unconfirmed_from), (stage, from));
        }
    }
}
