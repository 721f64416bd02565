//! The leader of a partition: fetches of followers, the high watermark, and changes of the ISR.
//!
//! Invariants:
//!
//! - Every member of the maximal ISR (KIP-497) has the records below the high watermark, including this
//!   replica's own flushed log.
//! - The high watermark does not move while the ISR is below the effective minimum (KIP-966).
//! - Only the controller changes the ISR.
//! - A replica may join once its log reaches the high watermark and the start of this epoch (KAFKA-7128). It
//!   must fetch with the registered broker epoch (KIP-903), and must be neither fenced nor shutting down
//!   (KIP-841).

use crate::effect::{Effect, Refused};
use crate::isr::{
    AlterPartition, AlterPartitionError, Altered, ChangeId, HandOver, Isr, IsrMember,
};
use crate::metadata::{Broker, Brokers, EpochCache, EpochEnd, LogEnds, Metadata, Rules};
use crate::progress::{LastFetch, Progress};
use crate::replica::{Replica, Role};
use crate::stalls::CutOff;
use crate::step_down::{HandOverRequest, StepDown};
use crate::waits::On;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset};

/// Which replicas must have the records before a producer is acknowledged. With acks=0, nothing waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    /// acks=1: the leader, on its own disk.
    Leader,
    /// acks=all: every in-sync replica.
    All,
}

/// The state that a replica has only while it is the leader.
#[derive(Clone, Debug)]
pub struct Leader {
    pub(crate) epoch_start: Offset,
    /// The durable end when this leadership began. No earlier high watermark was above it.
    pub(crate) earlier_high_watermark_max: Offset,
    pub(crate) isr: Isr,
    pub(crate) followers: Vec<Progress>,
    /// The number of replicas, without those that a reassignment adds.
    original_replicas: usize,
    /// The registration of this broker in the latest image.
    pub(crate) me: Option<Broker>,
    /// Whether this leader came from an unclean election and must still report that it has recovered.
    pub(crate) must_report_recovery: bool,
    /// When to check next which followers must leave the ISR.
    pub(crate) next_shrink_check: Instant,
    /// How many times the followers were asked to confirm that this broker still leads
    /// (`confirm.rs`).
    pub(crate) round: u64,
    /// When this leadership began.
    began: Instant,
    /// Set while this leader has lost contact with the controller and with followers, and so
    /// refuses clients to make them look for a new leader.
    pub(crate) cut_off: Option<CutOff>,
    /// Set while this leader tries to give up the partition.
    pub(crate) step_down: Option<StepDown>,
    /// The controller's last request in this leader epoch to hand the leadership to another
    /// replica.
    pub(crate) hand_over: HandOverRequest,
    /// Whether the partition has taken a record with `acks=0` since this broker became the leader.
    pub(crate) has_acks_0: bool,
}

/// A follower's fetch of this partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerFetch {
    /// The follower.
    pub node: NodeId,
    /// ReplicaEpoch (KIP-903). -1 if the request has none.
    pub broker_epoch: i64,
    /// CurrentLeaderEpoch. `None` if the request has none.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The offset from which it reads. All earlier records were sent to it.
    pub offset: Offset,
    /// The end of the follower's durable records. It is not above `offset`.
    pub durable: Offset,
    /// How many of the follower's earlier fetches had no response when it sent this one.
    pub unanswered: u8,
    /// The epoch of its last batch. `None` if it has none.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// Its log start offset.
    pub log_start: Offset,
    /// Its high watermark (Fetch v18). `None` if the request has none.
    pub high_watermark: Option<Offset>,
}

/// When a follower's fetch reaches this replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// The response waits for this replica's answer.
    BeforeResponse,
    /// The response does not wait for it.
    AnyTime,
}

/// The answer to a follower's fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerAnswer {
    /// The follower's log diverges from ours: DivergingEpoch (KIP-595).
    Diverging(EpochEnd),
    /// The follower may read more records.
    Next(NextData),
}

/// What a fetch may read, and the other values of its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NextData {
    /// Read from this offset.
    pub from: Offset,
    /// Read only records below this offset.
    pub below: Offset,
    /// The high watermark for the answer.
    pub high_watermark: Offset,
    /// The log start offset for the answer.
    pub log_start: Offset,
    /// Whether to answer even without records: the follower's high watermark is outdated, or the
    /// leader needs another fetch from it.
    pub has_news: bool,
}

impl Leader {
    pub(crate) fn new(
        told: &Metadata<'_>,
        me: NodeId,
        brokers: &impl Brokers,
        log: &LogEnds,
        rules: &Rules,
        now: Instant,
    ) -> Self {
        let mut leader = Self {
            epoch_start: log.end,
            earlier_high_watermark_max: log.durable,
            isr: Isr::new(told.isr),
            followers: Vec::new(),
            original_replicas: 1,
            me: brokers.broker(me),
            must_report_recovery: told.recovering,
            next_shrink_check: Instant::NEVER,
            round: 0,
            began: now,
            cut_off: None,
            step_down: None,
            hand_over: HandOverRequest::default(),
            has_acks_0: false,
        };
        leader.assign(told, me, brokers, rules, now);
        leader
    }

    /// Adapts the list of followers to the assignment. A new follower in the ISR has `replica.lag.time.max.ms`
    /// for its first fetch. One outside the ISR does not hold back the high watermark.
    fn assign(
        &mut self,
        told: &Metadata<'_>,
        me: NodeId,
        brokers: &impl Brokers,
        rules: &Rules,
        now: Instant,
    ) {
        self.original_replicas =
            told.replicas.iter().filter(|it| !told.adding.contains(it)).count();
        let is_follower = |node: &NodeId| *node != me && told.replicas.contains(node);
        self.followers.retain(|follower| is_follower(&follower.node));
        for node in told.replicas.iter().filter(|node| is_follower(node)) {
            let broker = brokers.broker(*node);
            if let Some(known) = self.followers.iter_mut().find(|known| known.node == *node) {
                known.broker = broker;
            } else {
                let caught_up = told.isr.contains(node).then_some(now);
                self.followers.push(Progress::new(*node, broker, caught_up));
            }
        }
        let check = now.after(rules.lag_time_max / 2);
        self.next_shrink_check = if self.followers.is_empty() {
            Instant::NEVER
        } else {
            self.next_shrink_check.min(check)
        };
    }

    /// Applies the ISR that the controller has committed. A follower that leaves the ISR no longer
    /// counts as caught up, so it does not hold back the high watermark. It may never fetch again,
    /// for example if its disk has failed.
    fn commit_isr(&mut self, isr: &[NodeId]) {
        for follower in &mut self.followers {
            if self.isr.committed().contains(&follower.node) && !isr.contains(&follower.node) {
                follower.caught_up = None;
            }
        }
        self.isr.commit(isr);
    }

    /// Counts the in-sync followers that have not fetched yet as caught up. This is for a log that
    /// has never had a record: a follower lacks nothing then, however long it takes to open its
    /// log.
    fn await_first_fetches(&mut self, now: Instant) {
        for follower in &mut self.followers {
            let is_awaited = follower.last.is_none() && !follower.rounds.owes(self.round);
            if is_awaited && self.isr.committed().contains(&follower.node) {
                follower.caught_up = Some(now);
            }
        }
    }

    /// The in-sync followers that have not fetched in this epoch.
    pub fn unheard(&self) -> impl Iterator<Item = NodeId> {
        let unheard = self.followers.iter().filter(|follower| follower.last.is_none());
        unheard.map(|follower| follower.node).filter(|node| self.isr.committed().contains(node))
    }

    /// The log end offset when this leadership began.
    pub const fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// The in-sync replicas.
    pub const fn isr(&self) -> &Isr {
        &self.isr
    }

    /// What is known about `node`.
    pub fn follower(&self, node: NodeId) -> Option<&Progress> {
        self.followers.iter().find(|follower| follower.node == node)
    }

    /// What is known about each follower.
    pub fn followers(&self) -> &[Progress] {
        &self.followers
    }

    /// `min.insync.replicas`, or the number of replicas if that is lower. The new replicas of a reassignment count once it is complete.
    pub fn effective_min_isr(&self, rules: &Rules) -> usize {
        rules.min_insync_replicas.min(self.original_replicas)
    }

    /// Whether the committed ISR is below the minimum.
    pub fn is_under_min_isr(&self, rules: &Rules) -> bool {
        self.isr.committed().len() < self.effective_min_isr(rules)
    }

    /// The offset below which everything is committed. `None` if that cannot be determined.
    pub(crate) fn committed_end(
        &self,
        log: &LogEnds,
        rules: &Rules,
        now: Instant,
    ) -> Option<Offset> {
        if self.is_under_min_isr(rules) {
            return None;
        }
        let mut lowest = log.durable;
        for follower in &self.followers {
            if self.counts(follower, log, rules, now) {
                lowest = lowest.min(follower.end()?);
            }
        }
        Some(lowest)
    }

    /// Whether a record is committed only once this follower has it. That includes a follower that
    /// is about to join the ISR, which would otherwise never catch up with the high watermark.
    pub(crate) fn counts(
        &self,
        follower: &Progress,
        log: &LogEnds,
        rules: &Rules,
        now: Instant,
    ) -> bool {
        self.isr.is_maximal_member(follower.node)
            || (follower.is_caught_up(log.end, now, rules.lag_time_max) && follower.may_join())
    }

    /// The followers in the committed ISR.
    pub(crate) fn in_sync(&self) -> impl Iterator<Item = &Progress> + Clone {
        self.followers.iter().filter(|follower| self.isr.committed().contains(&follower.node))
    }

    /// Whether an in-sync follower has fetched within `time`. If it has not fetched yet, the time
    /// is measured from the start of this leadership.
    pub(crate) fn has_heard(&self, follower: &Progress, now: Instant, time: Duration) -> bool {
        let awaited_since = follower.caught_up.map(|at| at.min(self.began));
        follower.last.map(|last| last.at).or(awaited_since).is_some_and(|at| now.since(at) <= time)
    }

    /// The lowest log start offset of all live replicas. `None` until all of them have reported theirs.
    pub(crate) fn low_watermark(&self, log: &LogEnds) -> Option<Offset> {
        let mut lowest = log.start;
        for follower in self.followers.iter().filter(|follower| follower.is_alive()) {
            lowest = lowest.min(follower.last?.log_start);
        }
        Some(lowest)
    }

    pub(crate) fn members(
        &self,
        me: NodeId,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Vec<IsrMember> {
        let epoch_of = |node| {
            if node == me {
                return self.me.map_or(-1, |broker| broker.epoch);
            }
            // A member that never fetched has epoch -1. If it has crashed, the controller has already removed
            // it, and rejects this request because of its partition epoch.
            self.follower(node)
                .and_then(|follower| follower.last)
                .map_or(-1, |last| last.broker_epoch)
        };
        nodes.map(|node| IsrMember { node, broker_epoch: epoch_of(node) }).collect()
    }
}

impl<A, W> Replica<A, W> {
    /// Whether a batch may be appended now, and with which leader epoch. `acks` is `None` for acks=0. The shell
    /// must append and call `appended` before any other input.
    pub fn may_append(&self, acks: Option<Acks>) -> Result<LeaderEpoch, Refused> {
        let leader = self.leader_or_refused()?;
        if acks == Some(Acks::All) && leader.cut_off.is_some() {
            return Err(Refused::CutOff);
        }
        if acks == Some(Acks::All) && leader.is_under_min_isr(&self.rules) {
            return Err(Refused::NotEnoughReplicas);
        }
        Ok(self.leader_epoch)
    }

    /// As `may_append`, on a broker that might not learn of a successor, as when the controller
    /// does not answer. Either the metadata quorum is down, and the followers still fetch from here.
    /// Or this broker is fenced, and the followers have another leader.
    ///
    /// In the second case, records with `acks=1` would be lost. So they are refused if no in-sync
    /// follower has fetched within `patience`. With `flowstone.silence.ms` or
    /// `flowstone.two.racks`, only followers in other racks count if the ISR has any, because a
    /// whole rack may be cut off.
    ///
    /// Records with `acks=0` are accepted: this broker may still lead, and their producer would not
    /// send them again.
    pub fn may_append_unconfirmed(
        &self,
        acks: Option<Acks>,
        now: Instant,
        patience: Duration,
    ) -> Result<LeaderEpoch, Refused> {
        let leader = self.leader_or_refused()?;
        let heard = |follower| leader.has_heard(follower, now, patience);
        let has_heard = if self.rules.silence.is_some() || self.rules.two_racks {
            leader.farthest_in_sync().map(heard).max()
        } else {
            leader.in_sync().map(heard).max()
        };
        if has_heard == Some(false) && acks == Some(Acks::Leader) {
            return Err(self.not_leader());
        }
        self.may_append(acks)
    }

    /// Notes that the batch that `may_append` allowed is in the log, which now ends at `end`.
    pub fn appended(&mut self, epoch: LeaderEpoch, end: Offset, effects: &mut Vec<Effect<A, W>>) {
        assert!(matches!(self.role, Role::Leader(_)), "only a leader appends");
        assert!(epoch == self.leader_epoch, "appends are made under the current leader epoch");
        assert!(end >= self.log.end, "an append does not shorten a log");
        self.log.end = end;
        self.waits.ring(On::LogEnd, effects);
    }

    /// What a follower's fetch may read now. Use this for a fetch that has waited. Its position was
    /// noted when it arrived, and must not count as a new fetch.
    pub fn follower_reads(
        &self,
        fetch: &FollowerFetch,
        epochs: &impl EpochCache,
    ) -> Result<FollowerAnswer, Refused> {
        self.check_leader_epoch(fetch.leader_epoch)?;
        let leader = self.leader_or_refused()?;
        let log = &self.log;
        let Some(follower) = leader.follower(fetch.node) else {
            // The follower is not in our assignment. If its request has our leader epoch, it knows
            // a newer assignment that will still arrive here.
            return Err(match fetch.leader_epoch {
                Some(_) => Refused::UnknownLeaderEpoch,
                None => self.not_leader(),
            });
        };
        if follower.is_stale(fetch.broker_epoch) {
            return Err(self.not_leader());
        }
        if let Some(parted) = log.diverging(fetch.last_fetched_epoch, fetch.offset, epochs)? {
            return Ok(FollowerAnswer::Diverging(parted));
        }
        if fetch.offset < log.start || fetch.offset > log.end {
            return Err(Refused::OffsetOutOfRange);
        }
        // A follower's high watermark cannot pass its durable records.
        let reachable = self.high_watermark.min(fetch.durable);
        Ok(FollowerAnswer::Next(NextData {
            from: fetch.offset,
            below: log.end,
            high_watermark: self.high_watermark,
            log_start: log.start,
            has_news: fetch.high_watermark.is_some_and(|known| known < reachable)
                || follower.rounds.owes(leader.round)
                // A delayed fetch of another connection has set the follower's position back, so
                // the follower must fetch again.
                || follower.end().is_some_and(|end| end < fetch.durable),
        }))
    }

    /// Handles a follower's fetch: notes its position, and returns what it may read.
    pub fn follower_fetched(
        &mut self,
        fetch: &FollowerFetch,
        epochs: &impl EpochCache,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Result<FollowerAnswer, Refused> {
        self.note_position(fetch, Arrival::BeforeResponse, epochs, now, effects)
    }

    /// As `follower_fetched`, for a fetch that acknowledges records and does not read this
    /// partition. Its response may be sent already, so it confirms no leadership (`confirm.rs`).
    pub fn follower_flushed(
        &mut self,
        fetch: &FollowerFetch,
        epochs: &impl EpochCache,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Result<FollowerAnswer, Refused> {
        self.note_position(fetch, Arrival::AnyTime, epochs, now, effects)
    }

    fn note_position(
        &mut self,
        fetch: &FollowerFetch,
        arrival: Arrival,
        epochs: &impl EpochCache,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Result<FollowerAnswer, Refused> {
        self.now = self.now.max(now);
        let answer = self.follower_reads(fetch, epochs)?;
        let (Role::Leader(leader), FollowerAnswer::Next(_)) = (&mut self.role, answer) else {
            // The follower's log diverges, so its fetch offset does not show which of our records
            // it has.
            return Ok(answer);
        };
        let follower = leader.followers.iter_mut().find(|known| known.node == fetch.node);
        let follower = follower.expect("who may read is a follower");
        let before = follower.last;
        follower.fetched(
            LastFetch {
                at: now,
                end: fetch.durable,
                received: fetch.offset,
                log_start: fetch.log_start,
                broker_epoch: fetch.broker_epoch,
                leader_end: self.log.end,
            },
            fetch.unanswered,
        );
        if arrival == Arrival::BeforeResponse
            && follower.rounds.fetched(leader.round, fetch.unanswered)
        {
            self.waits.ring(On::Confirmation, effects);
        }
        if before.map(|last| last.log_start) != Some(fetch.log_start) {
            self.waits.ring(On::LowWatermark, effects);
        }
        self.expand_isr(fetch.node, effects);
        if before.is_some_and(|last| fetch.durable < last.end) {
            // A delayed fetch has set the follower's position back. Answer its waiting fetch, so
            // that it fetches again.
            self.waits.ring(On::LogEnd, effects);
        }
        if before.map(|last| last.end) != Some(fetch.durable) {
            self.raise_high_watermark(effects);
        }
        self.follower_reads(fetch, epochs) // The high watermark may have changed.
    }

    /// A replica joins the ISR once its log reaches the high watermark and the start of this epoch, because
    /// records between the two may already be committed. The controller must also accept it. While this leader steps
    /// down, a new member could become its successor, and needs the same records as the others.
    fn expand_isr(&mut self, node: NodeId, effects: &mut Vec<Effect<A, W>>) {
        let me = self.me;
        let high_watermark = self.high_watermark;
        let at_successors = self.end_at_successors();
        let Role::Leader(leader) = &mut self.role else { return };
        let may_join = leader.follower(node).is_some_and(|follower| {
            follower.may_join()
                && follower.end() >= at_successors
                && follower.end().is_some_and(|end| end >= high_watermark.max(leader.epoch_start))
        });
        if may_join && leader.isr.is_settled() && !leader.isr.committed().contains(&node) {
            let wished = leader.isr.committed().iter().copied().chain([node]);
            let members = leader.members(me, wished);
            self.propose(members, effects);
        }
    }

    /// Removes replicas from the ISR that have not been caught up for `replica.lag.time.max.ms`.
    fn shrink_isr(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let me = self.me;
        let end = self.log.end;
        let now = self.now;
        let lag = self.rules.lag_time_max;
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.isr.is_settled() {
            return;
        }
        let follows = |known: &Progress| {
            known.is_caught_up(end, now, lag) && !known.holds_up(leader.round, now, lag)
        };
        let is_kept = |known: &Progress| {
            self.rules.two_racks
                && known.makes_progress(now, lag)
                && leader.needs_for_its_rack(known, follows)
        };
        let stays = |node: &NodeId| {
            *node == me || leader.follower(*node).is_some_and(|it| follows(it) || is_kept(it))
        };
        let staying = leader.isr.committed().iter().copied().filter(stays);
        if staying.clone().count() < leader.isr.committed().len() {
            let members = leader.members(me, staying);
            self.propose(members, effects);
        }
    }

    pub(crate) fn propose(&mut self, isr: Vec<IsrMember>, effects: &mut Vec<Effect<A, W>>) {
        self.send_alter_partition(isr, None, effects);
    }

    pub(crate) fn send_alter_partition(
        &mut self,
        isr: Vec<IsrMember>,
        hand_over: Option<HandOver>,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let request = AlterPartition {
            id: ChangeId(self.next_change),
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            isr,
            recovered_end: leader.must_report_recovery.then_some(leader.epoch_start),
            hand_over,
        };
        self.next_change += 1;
        leader.isr.propose(request.clone());
        effects.push(Effect::AlterPartition(request));
    }

    /// After an unclean election, the controller waits until the leader reports that it has recovered, with an
    /// unchanged ISR. Only then may other replicas join (KIP-704).
    fn report_recovery(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let me = self.me;
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.must_report_recovery && leader.isr.is_settled() {
            let members = leader.members(me, leader.isr.committed().iter().copied());
            self.propose(members, effects);
        }
    }

    /// Handles the controller's answer to an [`AlterPartition`], or the failure to reach it.
    pub fn alter_partition_answered(
        &mut self,
        id: ChangeId,
        answer: Result<Altered, AlterPartitionError>,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        self.now = self.now.max(now);
        let Role::Leader(leader) = &mut self.role else { return };
        if !leader.isr.awaits(id) {
            return; // The metadata log has delivered the result first.
        }
        match answer {
            Ok(altered) => {
                // An answer with another leader epoch is ignored. The metadata log delivers that
                // epoch.
                if altered.leader_epoch == self.leader_epoch
                    && altered.partition_epoch >= self.partition_epoch
                {
                    self.partition_epoch = altered.partition_epoch;
                    leader.must_report_recovery = false;
                    leader.commit_isr(&altered.isr);
                    self.waits.ring(On::LogEnd, effects);
                    self.raise_high_watermark(effects);
                }
            }
            Err(error) => {
                leader.isr.failed(error, now);
                self.raise_high_watermark(effects);
            }
        }
        self.waits.ring(On::Confirmation, effects);
    }

    /// Applies new metadata that keeps the leader and the leader epoch.
    pub(crate) fn lead_on(
        &mut self,
        told: &Metadata<'_>,
        brokers: &impl Brokers,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let me = self.me;
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.assign(told, me, brokers, &self.rules, now);
        // Metadata with an unchanged partition epoch only repeats the controller's last answer. It
        // must not cancel an ISR change that was proposed since then, which may still be applied.
        if told.partition_epoch > self.partition_epoch {
            self.partition_epoch = told.partition_epoch;
            leader.must_report_recovery = told.recovering;
            leader.commit_isr(told.isr);
            self.waits.ring(On::LogEnd, effects);
            self.waits.ring(On::Confirmation, effects);
        }
        self.raise_high_watermark(effects);
        self.report_recovery(effects);
    }

    /// Makes this replica the leader.
    pub(crate) fn begin_to_lead(
        &mut self,
        told: &Metadata<'_>,
        brokers: &impl Brokers,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let leader = Leader::new(told, self.me, brokers, &self.log, &self.rules, self.now);
        self.role = Role::Leader(Leader { has_acks_0: self.must_keep_leading(), ..leader });
        effects.push(Effect::BeginEpoch(told.leader_epoch));
        // If this replica tried to step down in the previous epoch, `acks=1` producers may still
        // wait.
        self.acknowledge_durable(effects);
        self.raise_high_watermark(effects);
        self.report_recovery(effects);
    }

    /// Applies a new list of brokers: it decides which replicas may join the ISR, and which count as live.
    pub fn brokers_changed(&mut self, brokers: &impl Brokers, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.me = brokers.broker(self.me);
        for follower in &mut leader.followers {
            follower.broker = brokers.broker(follower.node);
        }
        self.waits.ring(On::LowWatermark, effects);
        self.raise_high_watermark(effects);
    }

    pub(crate) fn tick_leader(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let now = self.now;
        let half_lag = self.rules.lag_time_max / 2;
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(request) = leader.isr.retry(now) {
            effects.push(Effect::AlterPartition(request));
        }
        if now >= leader.next_shrink_check {
            leader.next_shrink_check = now.after(half_lag);
            if self.log.end == Offset::ZERO {
                leader.await_first_fetches(now);
            }
            self.report_recovery(effects);
            self.shrink_isr(effects);
            // A follower that was about to join may have held back the high watermark for too long.
            self.raise_high_watermark(effects);
        }
        self.advance_step_down(effects);
    }

    /// Deletes the records below `before`, or all committed records if it is `None`. Returns the new log start
    /// offset. The request is complete once the low watermark reaches it.
    pub fn delete_records(
        &mut self,
        before: Option<Offset>,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Result<Offset, Refused> {
        self.leader_or_refused()?;
        let before = before.unwrap_or(self.high_watermark);
        if before < Offset::ZERO || before > self.high_watermark {
            return Err(Refused::OffsetOutOfRange);
        }
        if before > self.log.start {
            effects.push(Effect::RaiseLogStart(before));
            self.log_start_raised(before, effects);
        }
        Ok(self.log.start)
    }

    /// The lowest log start offset of all live replicas. `None` until each has reported its own.
    pub fn low_watermark(&self) -> Result<Option<Offset>, Refused> {
        Ok(self.leader_or_refused()?.low_watermark(&self.log))
    }
}
