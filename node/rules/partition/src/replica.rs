//! One replica: its role, and what is common to all roles.
//!
//! Separate because metadata, the disk and time affect every role.
//!
//! Invariants: leader epoch and partition epoch never go back. Once the log is open,
//! `start <= high watermark <= durable <= end`. An offline replica accepts no waiting request.

use crate::effect::{Effect, NotCommitted, Refused};
use crate::follower::{Fetching, Follower};
use crate::leader::{Acks, Leader};
use crate::metadata::{Brokers, CurrentLeader, EpochCache, LogEnds, Metadata, Rules};
use crate::tombstones::{Compacted, Source};
use crate::waits::{On, WaitKey, Waits};
use alloc::vec::Vec;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset};

/// The replica of one partition on this broker.
pub struct Replica<A, W> {
    pub(crate) me: NodeId,
    pub(crate) rules: Rules,
    pub(crate) role: Role,
    pub(crate) log: LogEnds,
    pub(crate) high_watermark: Offset,
    pub(crate) compacted: Compacted,
    pub(crate) source: Source,
    /// The leader according to the latest metadata, for clients that ask the wrong broker.
    pub(crate) leader: Option<NodeId>,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) partition_epoch: i32,
    /// The leader epoch that the controller has declared over. Metadata with this epoch is ignored.
    pub(crate) stepped_down_in: Option<LeaderEpoch>,
    pub(crate) waits: Waits<A, W>,
    pub(crate) next_change: u64,
    /// The latest time that an input has given. If this is behind the clock, a follower counts as
    /// caught up for a little longer. That only holds back the high watermark, which is safe.
    pub(crate) now: Instant,
}

/// The role of a replica.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "each produce and fetch reads the leader's state")]
pub enum Role {
    /// Its log is not available. The controller's decisions have no effect.
    Offline(WhyOffline),
    /// It is the leader.
    Leader(Leader),
    /// It follows a leader, or waits until there is one.
    Follower(Follower),
}

/// Why a replica is offline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhyOffline {
    /// Its log has not been opened yet.
    NotOpen,
    /// Its log failed permanently.
    Failed,
    /// The replica was removed from this broker.
    Closed,
    /// The topic was deleted.
    Deleted,
}

impl WhyOffline {
    /// What a producer that waits for the replica is told.
    const fn for_producers(self) -> NotCommitted {
        match self {
            Self::NotOpen | Self::Failed => NotCommitted::Offline,
            Self::Closed => NotCommitted::NotLeader,
            Self::Deleted => NotCommitted::Deleted,
        }
    }
}

impl<A, W> Replica<A, W> {
    /// The replica on broker `me`. Its log is not open yet.
    pub const fn new(me: NodeId, rules: Rules) -> Self {
        Self {
            me,
            rules,
            role: Role::Offline(WhyOffline::NotOpen),
            log: LogEnds { start: Offset::ZERO, end: Offset::ZERO, durable: Offset::ZERO },
            high_watermark: Offset::ZERO,
            compacted: Compacted::NOTHING,
            source: Source::Isr,
            leader: None,
            leader_epoch: LeaderEpoch::NONE,
            partition_epoch: -1,
            stepped_down_in: None,
            waits: Waits::new(),
            next_change: 0,
            now: Instant(0),
        }
    }

    /// Notes that the log is open. `high_watermark` is the stored one. Until metadata is applied,
    /// the replica follows no leader.
    pub fn opened(&mut self, log: LogEnds, high_watermark: Offset) {
        assert!(matches!(self.role, Role::Offline(WhyOffline::NotOpen)), "a log is opened once");
        assert!(log.start <= log.durable);
        assert!(log.durable <= log.end);
        self.log = log;
        self.source = self.compacted.tombstones.copying_from.map_or(Source::Isr, Source::Leader);
        self.high_watermark = high_watermark.max(log.start).min(log.durable);
        self.role = Role::Follower(Follower::new(None, None));
    }

    /// The current role and its state.
    pub const fn role(&self) -> &Role {
        &self.role
    }

    /// The offsets at which its log starts and ends.
    pub const fn log(&self) -> LogEnds {
        self.log
    }

    /// Consumers may read below this offset.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The latest leader epoch.
    pub const fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// The latest partition epoch.
    pub const fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// The current leader (KIP-951).
    pub const fn current_leader(&self) -> CurrentLeader {
        CurrentLeader { leader: self.leader, epoch: self.leader_epoch }
    }

    /// The current rules.
    pub const fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Replaces the rules.
    pub fn reconfigure(&mut self, rules: Rules, effects: &mut Vec<Effect<A, W>>) {
        self.rules = rules;
        self.raise_high_watermark(effects);
    }

    /// Applies the controller's metadata. Older metadata than the known one is ignored. `epochs` are those of
    /// the current log.
    pub fn apply(
        &mut self,
        told: &Metadata<'_>,
        brokers: &impl Brokers,
        epochs: &impl EpochCache,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        self.now = self.now.max(now);
        if told.partition_epoch < self.partition_epoch
            || told.leader_epoch < self.leader_epoch
            || Some(told.leader_epoch) == self.stepped_down_in
        {
            return;
        }
        let is_new_epoch = told.leader_epoch > self.leader_epoch;
        let kept = self.acknowledge_handed_over(told, effects);
        self.leader = told.leader;
        self.leader_epoch = told.leader_epoch;
        let leads = told.leader == Some(self.me);
        self.source = self.source_after(told, is_new_epoch, epochs);
        if let Role::Leader(_) = &self.role
            && leads
            && !is_new_epoch
        {
            self.lead_on(told, brokers, effects);
            return;
        }
        if is_new_epoch {
            self.waits.ring_all(effects); // Fetches with an earlier epoch are fenced now.
        }
        self.partition_epoch = told.partition_epoch;
        match &self.role {
            Role::Offline(_) => {}
            Role::Leader(_) | Role::Follower(_) if leads => {
                self.begin_to_lead(told, brokers, effects);
            }
            Role::Leader(_) => {
                self.waits.dismiss_above(kept.unwrap_or(Offset::ZERO), effects);
                self.waits.ring_all(effects);
                self.begin_to_follow(told.leader, epochs, effects);
            }
            Role::Follower(follower) => {
                if is_new_epoch || follower.leader != told.leader {
                    self.begin_to_follow(told.leader, epochs, effects);
                }
            }
        }
    }

    /// Notes that everything below `end` is durable, as the log's durability mode requires. `end`
    /// only grows, unless the log is truncated in between.
    pub fn durable(&mut self, end: Offset, effects: &mut Vec<Effect<A, W>>) {
        if end <= self.log.durable {
            return;
        }
        assert!(end <= self.log.end, "what is durable was appended");
        self.log.durable = end;
        match &self.role {
            Role::Offline(_) => {}
            Role::Leader(_) => {
                self.acknowledge_durable(effects);
                self.raise_high_watermark(effects);
            }
            Role::Follower(_) => self.durable_at_follower(effects),
        }
    }

    /// Raises the high watermark to what is committed. It also advances a leader's step-down,
    /// because every change that a step-down waits for calls this function.
    pub(crate) fn raise_high_watermark(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &self.role else { return };
        let steps_down = leader.step_down.is_some();
        let committed = leader.committed_end(&self.log, &self.rules, self.now);
        if let Some(committed) = committed.filter(|end| *end > self.high_watermark) {
            assert!(committed <= self.log.durable, "a leader commits only its durable records");
            self.high_watermark = committed;
            effects.push(Effect::HighWatermark(committed));
            self.waits.committed.release(committed, effects);
            self.waits.ring(On::HighWatermark, effects);
        }
        if steps_down {
            self.advance_step_down(effects);
        }
    }

    /// Makes `ack` wait until the records up to `end` are as safe as the producer requires, or
    /// until `deadline`. If there is nothing to wait for, returns `ack` with its outcome. Records
    /// that are committed already stay so, however small the ISR is now.
    pub fn await_acks(
        &mut self,
        acks: Acks,
        end: Offset,
        deadline: Instant,
        ack: A,
    ) -> Option<(A, Result<(), NotCommitted>)> {
        match &self.role {
            Role::Leader(_) => {}
            Role::Follower(_) => return Some((ack, Err(NotCommitted::NotLeader))),
            Role::Offline(why) => return Some((ack, Err(why.for_producers()))),
        }
        let (reached, queue) = match acks {
            Acks::All => (self.high_watermark, &mut self.waits.committed),
            Acks::Leader => (self.end_for_acks_1(), &mut self.waits.durable),
        };
        if end <= reached {
            return Some((ack, Ok(())));
        }
        queue.push(end, deadline, ack);
        None
    }

    /// Returns `wake` once, as an effect, at the next change of `on` or at `deadline`. Returns it at once as
    /// `Err` if nothing will ever change again.
    pub fn await_move(&mut self, on: On, deadline: Instant, wake: W) -> Result<WaitKey, W> {
        if let Role::Offline(_) = self.role {
            return Err(wake);
        }
        Ok(self.waits.wait(on, deadline, wake))
    }

    /// Cancels the wake-up with this key, because its request has been answered.
    pub fn forget(&mut self, key: WaitKey) {
        self.waits.forget(key);
    }

    /// Notes that time has passed.
    pub fn tick(&mut self, now: Instant, effects: &mut Vec<Effect<A, W>>) {
        self.now = self.now.max(now);
        self.waits.expire(self.now, effects);
        self.tick_leader(effects);
        self.tick_follower(effects);
    }

    /// When `tick` must be called at the latest. Any input may make this deadline earlier.
    pub fn next_deadline(&self) -> Instant {
        let own = match &self.role {
            Role::Offline(_) => Instant::NEVER,
            Role::Leader(leader)
                if self.high_watermark == self.log.end && leader.is_at_rest(self.log.end) =>
            {
                Instant::NEVER
            }
            Role::Leader(leader) => {
                let steps_down = leader.step_down.map_or(Instant::NEVER, |it| it.until);
                let retry = leader.isr.retry_at().unwrap_or(Instant::NEVER);
                retry.min(leader.next_shrink_check).min(steps_down)
            }
            Role::Follower(follower) => match follower.fetching {
                Fetching::BackingOff { until } => until,
                _ => Instant::NEVER,
            },
        };
        own.min(self.waits.next_deadline())
    }

    /// Notes that retention has raised the log start offset.
    pub fn log_start_raised(&mut self, to: Offset, effects: &mut Vec<Effect<A, W>>) {
        assert!(to <= self.high_watermark, "nothing is deleted that is not committed");
        if to > self.log.start {
            self.log.start = to;
            self.waits.ring(On::LowWatermark, effects);
        }
    }

    /// Notes that the disk is full, and fails the waiting producers. Their records may still be
    /// committed later.
    pub fn stalled(&mut self, effects: &mut Vec<Effect<A, W>>) {
        self.waits.dismiss(NotCommitted::Stalled, effects);
        self.await_flush();
    }

    /// Notes that the log has failed permanently. All requests that wait, now or later, fail.
    pub fn failed(&mut self, effects: &mut Vec<Effect<A, W>>) {
        self.go_offline(WhyOffline::Failed, effects);
    }

    /// Takes the replica offline, because its topic was deleted.
    pub fn delete(&mut self, effects: &mut Vec<Effect<A, W>>) {
        self.go_offline(WhyOffline::Deleted, effects);
    }

    /// Takes the replica offline, because it was removed from this broker.
    pub fn close(&mut self, effects: &mut Vec<Effect<A, W>>) {
        self.go_offline(WhyOffline::Closed, effects);
    }

    fn go_offline(&mut self, why: WhyOffline, effects: &mut Vec<Effect<A, W>>) {
        self.role = Role::Offline(why);
        self.waits.dismiss(why.for_producers(), effects);
    }

    pub(crate) const fn not_leader(&self) -> Refused {
        match self.role {
            Role::Offline(_) => Refused::Offline,
            Role::Leader(_) | Role::Follower(_) => Refused::NotLeader(self.current_leader()),
        }
    }

    pub(crate) const fn leader_or_refused(&self) -> Result<&Leader, Refused> {
        match &self.role {
            Role::Leader(leader) => Ok(leader),
            Role::Offline(_) | Role::Follower(_) => Err(self.not_leader()),
        }
    }
}
