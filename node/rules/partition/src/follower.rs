//! A follower: what it fetches, where it truncates, and how its high watermark moves.
//!
//! Invariants:
//!
//! - A fetch tells the end of what is durable here, because the leader counts it as held by this replica.
//! - Only a response with records lets the follower fetch while it flushes. Until the flush ends, a response can only extend the log.
//! - A response counts only if this replica still asks for the same epoch and offset (KAFKA-18991).
//! - If a response says to truncate, nothing else in it counts (KAFKA-14704).
//! - The log is truncated where the epochs diverge, one epoch after the other if there were several (KIP-101,
//!   KIP-279). It is truncated to the high watermark only if no epoch is known.
//! - Truncation also removes the epochs that begin at the new end (KAFKA-10706).

use crate::effect::{Effect, NotCommitted, WhyCopyAgain};
use crate::metadata::{EpochCache, EpochEnd, LogEnds};
use crate::replica::{Replica, Role};
use crate::tombstones::{Expired, Source};
use crate::waits::On;
use alloc::vec::Vec;
use core::cmp::Ordering;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset};

/// What only a follower has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follower {
    pub(crate) leader: Option<NodeId>,
    pub(crate) fetching: Fetching,
    /// The epoch of the last batch in the log.
    last_epoch: Option<LeaderEpoch>,
    /// The leader's high watermark. This replica adopts it as far as it holds the records durably.
    leader_high_watermark: Offset,
    /// The leader's log start offset.
    leader_log_start: Offset,
    /// How far this replica was behind the leader's high watermark at the last response.
    lag: Option<u64>,
}

/// The state of a follower towards its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fetching {
    /// There is no leader.
    NoLeader,
    /// The next Fetch may include this partition, or a Fetch is in progress.
    Ready,
    /// It pauses after an error.
    BackingOff {
        /// The end of the pause.
        until: Instant,
    },
    /// [`Effect::Append`] is in progress.
    Appending,
    /// It fetches again once all appended records are durable.
    Flushing,
    /// [`Effect::Truncate`], [`Effect::StartAt`], [`Effect::CopyAgain`] or [`Effect::StoreTombstoneState`] is in progress.
    Truncating,
    /// [`Effect::AskLeaderRange`] is in progress.
    AskingRange,
    /// The leader has a later epoch. New metadata will arrive here.
    Fenced,
}

impl Fetching {
    /// The states in which a follower can wait for disk space: with batches that it has appended, or after it has refused some.
    const fn is_paused(self) -> bool {
        matches!(self, Self::Flushing | Self::BackingOff { .. })
    }
}

/// The fields of a Fetch request to the leader. The response must be given back together with them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchPosition {
    /// The leader.
    pub leader: NodeId,
    /// CurrentLeaderEpoch.
    pub leader_epoch: LeaderEpoch,
    /// FetchOffset: the log end offset. A request may name it only once the whole log is durable.
    pub offset: Offset,
    /// Everything below this offset is durable here.
    pub durable: Offset,
    /// LastFetchedEpoch. `None` if no batch here has an epoch.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// LogStartOffset.
    pub log_start: Offset,
    /// HighWatermark (Fetch v18).
    pub high_watermark: Offset,
}

impl FetchPosition {
    /// Whether the log has records that are not durable yet.
    pub fn is_flushing(&self) -> bool {
        self.durable < self.offset
    }

    /// Whether a response to `asked` also answers this position.
    pub fn reads_as(&self, asked: &Self) -> bool {
        self.leader_epoch == asked.leader_epoch
            && self.offset == asked.offset
            && self.last_fetched_epoch == asked.last_fetched_epoch
    }
}

/// A Fetch response without an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetched {
    /// DivergingEpoch. If it is set, the other fields are ignored.
    pub diverging: Option<EpochEnd>,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// The tombstones and markers that the leader has removed.
    pub expired: Expired,
    /// The batches, if there are any.
    pub batches: Option<FetchedBatches>,
}

/// The range of the batches in a response. The shell keeps the batches themselves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchedBatches {
    /// The base offset of the first batch.
    pub base: Offset,
    /// The offset after the last batch.
    pub end: Offset,
}

/// Why a Fetch, or the request for the leader's range, failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchError {
    /// OFFSET_OUT_OF_RANGE, or OFFSET_MOVED_TO_TIERED_STORAGE.
    OffsetOutOfRange,
    /// FENCED_LEADER_EPOCH.
    FencedLeaderEpoch,
    /// Any other error, such as a broken connection or unreadable batches. The follower retries later.
    Other,
}

/// Where the leader's log starts and ends, according to ListOffsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderRange {
    /// EARLIEST.
    pub start: Offset,
    /// LATEST. A replica gets the log end offset.
    pub end: Offset,
}

impl Follower {
    pub(crate) fn new(leader: Option<NodeId>, last_epoch: Option<LeaderEpoch>) -> Self {
        Self {
            leader,
            fetching: Fetching::NoLeader,
            last_epoch,
            leader_high_watermark: Offset::ZERO,
            leader_log_start: Offset::ZERO,
            lag: None,
        }
    }

    /// The state towards the leader.
    pub const fn fetching(&self) -> Fetching {
        self.fetching
    }

    /// Records between the leader's high watermark and this replica's end. `None` before the first response. A
    /// follower without lag counts as in sync, so it is not throttled.
    pub const fn lag(&self) -> Option<u64> {
        self.lag
    }
}

/// Where to truncate, if the leader's log has `theirs` for the epoch of our last batch (KIP-101, KIP-279). If
/// this log does not have the leader's epoch, everything after our last lower epoch is removed. The next
/// response then says whether more must go.
fn truncation(theirs: EpochEnd, ours: Option<EpochEnd>, end: Offset) -> Offset {
    match ours {
        None => theirs.end.min(end),
        Some(ours) if ours.epoch == theirs.epoch => theirs.end.min(ours.end).min(end),
        Some(ours) => ours.end.min(end),
    }
}

impl<A, W> Replica<A, W> {
    /// This replica starts to follow `leader` in a new epoch. Everything it knew about the leader's log is
    /// discarded (KAFKA-7164).
    pub(crate) fn begin_to_follow(
        &mut self,
        leader: Option<NodeId>,
        epochs: &impl EpochCache,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let is_truncating =
            matches!(&self.role, Role::Follower(Follower { fetching: Fetching::Truncating, .. }));
        let mut follower = Follower::new(leader, epochs.latest());
        if is_truncating {
            follower.fetching = Fetching::Truncating;
        }
        // Without an epoch, the leader cannot tell where the logs diverge. Only committed records are certain,
        // so the log is truncated to the high watermark.
        let cut = follower.last_epoch.is_none() && self.log.end > self.high_watermark;
        self.role = Role::Follower(follower);
        if leader.is_some() && cut {
            self.truncate(self.high_watermark, effects);
        } else if !is_truncating {
            self.fetch_on(effects);
        }
    }

    fn set_fetching(&mut self, fetching: Fetching) {
        let Role::Follower(follower) = &mut self.role else { return };
        follower.fetching = fetching;
    }

    /// Fetches again, as soon as everything in the log is durable.
    fn fetch_on(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Follower(follower) = &self.role else { return };
        if follower.leader.is_none() {
            self.set_fetching(Fetching::NoLeader);
        } else if self.log.durable < self.log.end {
            self.set_fetching(Fetching::Flushing);
        } else {
            self.set_fetching(Fetching::Ready);
            effects.push(Effect::Fetch);
        }
    }

    /// What the next Fetch asks for. `None` if it must not include this partition.
    pub fn fetch_position(&self) -> Option<FetchPosition> {
        let Role::Follower(follower) = &self.role else { return None };
        if follower.fetching != Fetching::Ready {
            return None;
        }
        Some(FetchPosition {
            leader: follower.leader?,
            leader_epoch: self.leader_epoch,
            offset: self.log.end,
            durable: self.log.durable,
            last_fetched_epoch: follower.last_epoch,
            log_start: self.log.start,
            high_watermark: self.high_watermark,
        })
    }

    /// Whether this replica would now send the same request as `asked`.
    fn still_asks(&self, asked: &FetchPosition) -> bool {
        self.fetch_position().is_some_and(|now| now.reads_as(asked))
    }

    /// Stops fetching until everything in the log is durable.
    pub fn await_flush(&mut self) {
        if self.fetch_position().is_some_and(|position| position.is_flushing()) {
            self.set_fetching(Fetching::Flushing);
        }
    }

    /// Whether the leader has deleted the records by which it could tell where the logs diverge. Ours may never have been committed.
    fn cannot_be_compared(&self, asked: &FetchPosition, answer: &Fetched) -> bool {
        let end = self.log.end;
        let is_known =
            self.high_watermark >= end || asked.last_fetched_epoch == Some(asked.leader_epoch);
        answer.log_start >= end && !is_known
    }

    /// Whether a response needs no other change of the log than an append.
    fn only_extends(&self, asked: &FetchPosition, answer: &Fetched) -> bool {
        answer.diverging.is_none()
            && !self.cannot_be_compared(asked, answer)
            && !self.may_lack_tombstones(asked.leader, answer)
            && self.tombstones_after(asked.leader, answer) == self.compacted.tombstones
    }

    /// Handles a response to a Fetch.
    pub fn fetched(
        &mut self,
        asked: &FetchPosition,
        answer: &Fetched,
        epochs: &impl EpochCache,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        self.now = self.now.max(now);
        if !self.still_asks(asked) {
            return;
        }
        if self.log.durable < self.log.end && !self.only_extends(asked, answer) {
            return self.await_flush(); // The next fetch gets this answer again.
        }
        if let Some(theirs) = answer.diverging {
            if theirs.end < Offset::ZERO || theirs.epoch < LeaderEpoch(0) {
                return self.back_off();
            }
            let to = truncation(theirs, epochs.end_of(theirs.epoch), self.log.end);
            return self.truncate(to, effects);
        }
        let end = self.log.end;
        if self.cannot_be_compared(asked, answer) {
            return self.skip_to(answer.log_start, effects);
        }
        if self.may_lack_tombstones(asked.leader, answer) {
            assert!(end < answer.high_watermark, "only a log that is behind its leader is emptied");
            return self.copy_again(WhyCopyAgain::MayLackTombstones, effects);
        }
        if let Some(state) = self.continue_from(asked.leader, answer) {
            // The state must be stored before these records are, so they are fetched again.
            effects.push(Effect::StoreTombstoneState(state));
            return self.set_fetching(Fetching::Truncating);
        }
        if let Some(batches) = answer.batches {
            // The leader's log may start within a batch. A log without records accepts the whole batch.
            let starts_within = self.log.start == end && batches.base < end;
            if batches.end <= end || (batches.base < end && !starts_within) {
                return self.back_off();
            }
            if starts_within {
                let log_start = self.log.start;
                effects.push(Effect::StartAt { base: batches.base, log_start });
            }
        }
        let Role::Follower(follower) = &mut self.role else { return };
        follower.leader_high_watermark = answer.high_watermark;
        follower.leader_log_start = answer.log_start;
        let reached = answer.batches.map_or(end, |batches| batches.end);
        follower.lag = Some(u64::try_from(answer.high_watermark.0 - reached.0).unwrap_or(0));
        if answer.batches.is_some() {
            follower.fetching = Fetching::Appending;
            effects.push(Effect::Append { leader_epoch: asked.leader_epoch });
        } else {
            self.follow_watermarks(effects);
            effects.push(Effect::Fetch);
        }
    }

    /// [`Effect::Append`] is done. The log ends at `end`, and its last batch has this epoch.
    ///
    /// The fetcher knows the new end from its response. So [`Effect::Fetch`] follows only with the
    /// flush, unless this replica is behind: then a throttle or another fetcher may apply to it.
    pub fn batches_appended(
        &mut self,
        end: Offset,
        last_epoch: LeaderEpoch,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let Role::Follower(follower) = &mut self.role else { panic!("only a follower copies") };
        assert!(follower.fetching == Fetching::Appending, "an append was asked for");
        match end.cmp(&self.log.end) {
            Ordering::Greater => {
                follower.last_epoch = Some(last_epoch);
                follower.fetching = Fetching::Ready;
                let is_behind = follower.lag != Some(0);
                self.log.end = end;
                self.follow_watermarks(effects);
                if is_behind {
                    effects.push(Effect::Fetch);
                }
            }
            Ordering::Equal => self.back_off(), // All batches had a later epoch.
            // The same, after the log was started anew for the first of them.
            Ordering::Less => self.begin_anew(self.log.end, effects),
        }
    }

    /// [`Effect::Append`] failed: the batches are unreadable, or violate the rules of the log.
    pub fn append_failed(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.back_off();
    }

    /// The disk is still full. A follower that has refused records prolongs its pause, or it would fetch them again and again.
    pub fn await_space(&mut self, now: Instant) {
        let Role::Follower(follower) = &self.role else { return };
        // Without a response in this epoch, only a fetch can find where the logs diverge.
        if matches!(follower.fetching, Fetching::BackingOff { .. }) && follower.lag.is_some() {
            self.append_failed(now);
        }
    }

    /// A Fetch, or the request for the leader's range, failed.
    pub fn fetch_failed(
        &mut self,
        asked: &FetchPosition,
        error: FetchError,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        self.now = self.now.max(now);
        let Role::Follower(follower) = &self.role else { return };
        let answers = match follower.fetching {
            Fetching::Ready => self.still_asks(asked),
            Fetching::AskingRange => {
                asked.leader_epoch == self.leader_epoch && error != FetchError::OffsetOutOfRange
            }
            _ => false,
        };
        if !answers {
            return;
        }
        match error {
            FetchError::OffsetOutOfRange if self.log.durable < self.log.end => self.await_flush(),
            FetchError::OffsetOutOfRange => {
                self.set_fetching(Fetching::AskingRange);
                effects.push(Effect::AskLeaderRange(asked.leader_epoch));
            }
            FetchError::FencedLeaderEpoch => self.set_fetching(Fetching::Fenced),
            FetchError::Other => self.back_off(),
        }
    }

    fn back_off(&mut self) {
        let until = self.now.after(self.rules.fetch_backoff);
        self.set_fetching(Fetching::BackingOff { until });
    }

    /// The answer to [`Effect::AskLeaderRange`]. There are three cases:
    ///
    /// - The leader's log ends before ours: the leader came from an unclean election. Records that it does not
    ///   have are lost, so they are removed here.
    /// - The leader's log starts behind our end: it has deleted records that we lack. Our log starts anew
    ///   there.
    /// - Otherwise the range has moved in the meantime.
    ///
    /// A follower that waits for disk space asks too. Its log starts anew once the leader has deleted all of its records.
    /// Under a new leader it drops the batches that wait, so that it can fetch and find where the logs diverge.
    pub fn leader_range(
        &mut self,
        epoch: LeaderEpoch,
        range: LeaderRange,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let Role::Follower(follower) = &self.role else { return };
        let is_deleted = range.start >= self.log.durable && range.start > self.high_watermark;
        match follower.fetching {
            _ if epoch != self.leader_epoch => return,
            state if state.is_paused() && is_deleted && !self.rules.is_rewritten => {
                return self.skip_to(range.start, effects);
            }
            Fetching::Flushing if follower.lag.is_none() => {
                return self.truncate(self.log.durable, effects);
            }
            Fetching::AskingRange => {}
            _ => return,
        }
        if range.end < self.log.end {
            self.truncate(range.end, effects);
        } else if range.start > self.log.end {
            self.skip_to(range.start, effects);
        } else {
            self.fetch_on(effects);
        }
    }

    /// Whether it waits for the answer to [`Effect::AskLeaderRange`] in this epoch.
    pub fn asks_range(&self, epoch: LeaderEpoch) -> bool {
        epoch == self.leader_epoch
            && matches!(
                &self.role,
                Role::Follower(Follower { fetching: Fetching::AskingRange, .. })
            )
    }

    /// Another answer to [`Effect::AskLeaderRange`]: the leader's records from `log_start` to `base` are in tiered storage, and
    /// this log continues behind them (KIP-405). Only committed records get there.
    pub fn skip_tiered(
        &mut self,
        epoch: LeaderEpoch,
        log_start: Offset,
        base: Offset,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        if self.asks_range(epoch) {
            self.start_behind(log_start, base, effects);
        }
    }

    /// A leader finds the records from `log_start` to `base` in tiered storage, and its log ends before them. It continues behind
    /// them, and leads again once its metadata is applied again. Only committed records get there.
    pub fn lead_behind_tiered(
        &mut self,
        log_start: Offset,
        base: Offset,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        assert!(matches!(self.role, Role::Leader(_)), "only a leader decides that");
        assert!(base > self.log.end, "no offset is used twice");
        self.waits.dismiss(NotCommitted::NotLeader, effects);
        self.role = Role::Follower(Follower::new(None, None));
        self.start_behind(log_start, base, effects);
    }

    fn start_behind(&mut self, log_start: Offset, base: Offset, effects: &mut Vec<Effect<A, W>>) {
        self.waits.dismiss_above(Offset::ZERO, effects);
        self.log = LogEnds { start: log_start, end: base, durable: base };
        effects.push(Effect::StartAt { base, log_start });
        self.set_fetching(Fetching::Truncating);
        self.set_high_watermark(base, effects);
    }

    /// Tells the leader's high watermark to a follower that waits for disk space, and so does not fetch. Retention deletes only
    /// committed records. It counts only after a response in this epoch has shown that the logs do not diverge.
    pub fn leader_committed(
        &mut self,
        epoch: LeaderEpoch,
        high_watermark: Offset,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let Role::Follower(follower) = &mut self.role else { return };
        let has_fetched = epoch == self.leader_epoch && follower.lag.is_some();
        if has_fetched && follower.fetching.is_paused() {
            follower.leader_high_watermark = follower.leader_high_watermark.max(high_watermark);
            self.follow_watermarks(effects);
        }
    }

    /// Empties the log, and goes on at the leader's log start.
    fn skip_to(&mut self, start: Offset, effects: &mut Vec<Effect<A, W>>) {
        self.begin_anew(start, effects);
        self.set_high_watermark(start, effects);
    }

    fn begin_anew(&mut self, base: Offset, effects: &mut Vec<Effect<A, W>>) {
        self.waits.dismiss_above(Offset::ZERO, effects);
        self.log = LogEnds { start: base, end: base, durable: base };
        effects.push(Effect::StartAt { base, log_start: base });
        self.set_fetching(Fetching::Truncating);
    }

    fn truncate(&mut self, to: Offset, effects: &mut Vec<Effect<A, W>>) {
        assert!(to <= self.log.end, "a truncation does not extend the log");
        let loses_copies =
            self.rules.is_rewritten && to < self.high_watermark && self.log.start > Offset::ZERO;
        if loses_copies || to < self.compacted.below {
            return self.copy_again(WhyCopyAgain::MayLackReplacedRecords { from: to }, effects);
        }
        if to < self.compacted.remote_end {
            return self.copy_again(WhyCopyAgain::DivergesInTieredStorage { from: to }, effects);
        }
        if to < self.log.start {
            // The new end is below the log start: the uncleanly elected leader never had the records that were
            // deleted here. The log becomes empty and starts at a lower offset, as in UnifiedLog.truncateTo.
            self.begin_anew(to, effects);
        } else {
            self.log.end = to;
            self.log.durable = self.log.durable.min(to);
            effects.push(Effect::Truncate(to));
            self.set_fetching(Fetching::Truncating);
        }
        self.lower_high_watermark(to, effects);
    }

    fn copy_again(&mut self, why: WhyCopyAgain, effects: &mut Vec<Effect<A, W>>) {
        self.log = LogEnds { start: Offset::ZERO, end: Offset::ZERO, durable: Offset::ZERO };
        self.source = Source::Unknown;
        effects.push(Effect::CopyAgain(why));
        self.set_fetching(Fetching::Truncating);
        self.lower_high_watermark(Offset::ZERO, effects);
    }

    /// The log is truncated to `to`.
    fn lower_high_watermark(&mut self, to: Offset, effects: &mut Vec<Effect<A, W>>) {
        self.waits.dismiss_above(to, effects);
        if self.high_watermark > to {
            self.set_high_watermark(to, effects);
        } else {
            // A consumer may have read records that are now removed.
            self.waits.ring(On::HighWatermark, effects);
        }
    }

    /// The effect that [`Fetching::Truncating`] waits for is done. `epochs` are those of the remaining log.
    pub fn truncated(&mut self, epochs: &impl EpochCache, effects: &mut Vec<Effect<A, W>>) {
        let Role::Follower(follower) = &mut self.role else { return };
        if follower.fetching == Fetching::Truncating {
            follower.last_epoch = epochs.latest();
            self.fetch_on(effects);
        }
    }

    /// Adopts the leader's high watermark and log start offset, as far as this replica holds the records
    /// durably.
    fn follow_watermarks(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Follower(follower) = &self.role else { return };
        let high = follower.leader_high_watermark;
        let start = follower.leader_log_start;
        let has_copies = !self.rules.is_rewritten || self.log.durable >= high;
        let high = high.min(self.log.durable);
        if high > self.high_watermark {
            self.set_high_watermark(high, effects);
            self.waits.committed.release(high, effects); // It has appended them before its hand-over.
        }
        let start = start.min(self.high_watermark);
        if start > self.log.start && has_copies {
            self.log.start = start;
            effects.push(Effect::RaiseLogStart(start));
        }
    }

    fn set_high_watermark(&mut self, to: Offset, effects: &mut Vec<Effect<A, W>>) {
        assert!(self.log.durable <= self.log.end, "only appended records are durable");
        assert!(
            to <= self.log.durable,
            "a follower's high watermark stays within its durable records"
        );
        self.high_watermark = to;
        effects.push(Effect::HighWatermark(to));
        self.waits.ring(On::HighWatermark, effects);
    }

    pub(crate) fn durable_at_follower(&mut self, effects: &mut Vec<Effect<A, W>>) {
        self.follow_watermarks(effects);
        let Role::Follower(follower) = &self.role else { return };
        match follower.fetching {
            Fetching::Flushing => self.fetch_on(effects),
            Fetching::Ready => effects.push(Effect::Fetch),
            _ => {}
        }
    }

    pub(crate) fn tick_follower(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Follower(follower) = &self.role else { return };
        if let Fetching::BackingOff { until } = follower.fetching
            && until <= self.now
        {
            self.fetch_on(effects);
        }
    }
}
