//! A leader gives up its partition without losing or doubling a record: when the controller asks it, or when its disk is slow.
//!
//! It serves until one possible successor is a moment behind. Then it refuses producers, waits until that successor has all records,
//! and answers the controller. A refused batch was not appended, so its producer can send it to the successor. Only a leader that
//! shuts down refuses producers at once, and never takes their records again.
//!
//! Producers with `acks=all` may still wait for another follower then. The former leader acknowledges their records as a follower.
//! If it is about to lose its replica, it cannot do that, and so waits for all followers while such producers write.
//!
//! Invariant: while a request for a successor may still take effect, each possible successor has every acknowledged record, whatever
//! its `acks`. So if the leader takes records again without an answer, `acks=1` waits for the followers too.
//!
//! A producer with `acks=0` learns of a new leader only by losing records, and sends none again. So its records are taken until the
//! end. And a leader stays on a slow disk while such a producer is connected, as in Kafka.

use crate::effect::{Effect, NotCommitted, Refused};
use crate::isr::HandOver;
use crate::leader::Leader;
use crate::metadata::{EpochCache, Metadata};
use crate::progress::Progress;
use crate::replica::{Replica, Role};
use crate::waits::On;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset};

/// How long a leader waits for the best successor, and for all acknowledgements. Afterwards, any possible successor is enough.
const BEST_SUCCESSOR_WAIT: Duration = Duration::from_millis(200);
/// A follower is a moment behind if it gets the leader's present records within this time.
const MOMENT: Duration = Duration::from_secs(1);
/// After this time without a successor, the leader answers that it has none. The controller replaces a leader that does not answer.
const CATCH_UP_MAX: Duration = Duration::from_secs(4);
/// How long it refuses producers for a successor that was a moment behind, and then stalls.
const STOP_MAX: Duration = Duration::from_secs(2);
/// How long it refuses producers while the controller does not answer. Another controller is active in less time.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The controller's request that a leader hand over.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HandOverRequest {
    /// The followers that the controller would elect, the best first.
    pub successors: Vec<NodeId>,
    /// What becomes of the leader's replica.
    pub afterwards: Afterwards,
}

/// What becomes of a replica after its hand-over.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Afterwards {
    /// It follows the successor.
    #[default]
    Follows,
    /// A reassignment may remove it, and waits for the hand-over.
    IsRemoved,
    /// A reassignment is adding it. A cancellation removes it after some seconds, also without a hand-over.
    MayBeCancelled,
    /// Its broker shuts down.
    ShutsDown,
}

/// A leader's attempt to give up its partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepDown {
    stage: Stage,
    began: Instant,
    /// The successor must have the records below this offset.
    end: Offset,
    /// When it must have them. In later stages, when the stage ends at the latest.
    pub until: Instant,
    /// Producers with `acks=all` wait for a follower that lags. The successor is not made to wait with them.
    leaves_acks: bool,
    /// The broker asks the controller, in one request for the whole disk. Only the end of the leader epoch withdraws that request.
    is_for_slow_disk: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    /// It still takes records, so that producers do not wait for a follower that lags.
    CatchingUp,
    /// It refuses producers, and waits for its successor.
    Stopped,
    /// It refuses producers, and waits for the controller.
    Asked,
    /// The controller has not answered in time. It takes records again.
    Resumed,
}

impl StepDown {
    fn new(end: Offset, now: Instant) -> Self {
        Self {
            stage: Stage::CatchingUp,
            began: now,
            end,
            until: now.after(BEST_SUCCESSOR_WAIT),
            leaves_acks: false,
            is_for_slow_disk: false,
        }
    }

    fn enter(&mut self, stage: Stage, now: Instant) {
        self.stage = stage;
        self.until = match stage {
            Stage::CatchingUp => now.after(MOMENT),
            Stage::Stopped => now.after(STOP_MAX),
            Stage::Asked => now.after(ANSWER_MAX),
            Stage::Resumed => Instant::NEVER,
        };
    }
}

impl Leader {
    /// The end of the records that all followers in the maximal ISR have.
    fn replicated_end(&self, high_watermark: Offset) -> Offset {
        let members = self.followers.iter().filter(|it| self.isr.is_maximal_member(it.node));
        members.map(|it| end_of(it, high_watermark)).min().unwrap_or(Offset(i64::MAX))
    }

    /// The in-sync followers that the controller would elect, the best first.
    fn possible_successors(&self) -> impl Iterator<Item = &Progress> {
        self.hand_over.successors.iter().filter_map(|it| self.in_sync().find(|f| f.node == *it))
    }
}

/// The end of the records that a follower in the maximal ISR has. It need not have fetched in this epoch.
fn end_of(follower: &Progress, high_watermark: Offset) -> Offset {
    follower.end().map_or(high_watermark, |end| end.max(high_watermark))
}

impl<A, W> Replica<A, W> {
    /// The controller asks the leader of `epoch` to hand over. The answer is an [`Effect::AlterPartition`].
    pub fn hand_over(
        &mut self,
        epoch: LeaderEpoch,
        request: HandOverRequest,
        now: Instant,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        self.now = self.now.max(now);
        let Role::Leader(leader) = &mut self.role else { return };
        if epoch != self.leader_epoch {
            return;
        }
        let attempt = leader.step_down.get_or_insert(StepDown::new(self.log.end, self.now));
        if attempt.stage == Stage::CatchingUp {
            leader.hand_over.successors = request.successors;
        }
        leader.hand_over.afterwards = request.afterwards;
        self.advance_step_down(effects);
    }

    /// Whether this leader refuses producers that wait for an acknowledgement. [`On::Confirmation`] tells when that ends.
    #[inline]
    pub fn is_handing_over(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.hand_over.afterwards == Afterwards::ShutsDown
            || leader.step_down.is_some_and(|it| matches!(it.stage, Stage::Stopped | Stage::Asked))
    }

    /// Whether this replica leads, and has tried to give up its partition in this leader epoch.
    pub const fn is_stepping_down(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.step_down.is_some() || !leader.hand_over.successors.is_empty()
    }

    /// Call this before the metadata with a new leader is applied. Unless this leader has handed over to `successor`, returns how
    /// many of its records `successor` may lack.
    pub fn lacks_without_hand_over(&self, successor: NodeId) -> Option<i64> {
        let leader = self.leader_or_refused().ok()?;
        let end = self.end_at(leader, successor);
        let is_handed_over =
            leader.step_down.is_some_and(|it| it.stage >= Stage::Asked && end >= it.end);
        (!is_handed_over).then_some(self.log.end.0 - end.0)
    }

    /// Whether this replica leads, and `follower` may lack some of its durable records. Producers with `acks=1` count on those.
    pub fn is_ahead_of(&self, follower: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.end_at(leader, follower) < self.log.durable
    }

    /// The end of the records that an in-sync or eligible replica has.
    fn end_at(&self, leader: &Leader, follower: NodeId) -> Offset {
        let committed = self.high_watermark;
        leader.follower(follower).map_or(committed, |it| end_of(it, committed))
    }

    /// Refuses the batch of such a producer meanwhile.
    #[inline]
    pub fn check_not_handing_over(&self) -> Result<(), Refused> {
        if self.is_handing_over() { Err(self.not_leader()) } else { Ok(()) }
    }

    /// Whether this leader has stopped, and a follower still lacks records.
    pub fn awaits_successors(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let replicated = leader.replicated_end(self.high_watermark);
        leader.step_down.is_some_and(|it| it.stage == Stage::Stopped && replicated < it.end)
    }

    /// The last append was for a producer with `acks=0`.
    pub fn took_acks_0(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if !core::mem::replace(&mut leader.has_acks_0, true) {
            self.cancel_step_down(effects);
        }
    }

    /// No producer with `acks=0` is connected to this broker. One that connects again asks for the leader first.
    pub const fn forget_acks_0(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.has_acks_0 = false;
        }
    }

    /// Whether this replica leads, and another leader would cost a producer with `acks=0` records.
    pub const fn must_keep_leading(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.has_acks_0)
    }

    /// Begins to step down from a slow disk, if this replica leads in `epoch`. Returns whether the controller may be asked now, and
    /// then it must be. If not, call this again when [`On::Confirmation`] ends [`Self::awaits_successors`], or cancel.
    pub fn prepare_to_step_down(&mut self, epoch: LeaderEpoch, now: Instant) -> bool {
        self.now = self.now.max(now);
        let Role::Leader(leader) = &mut self.role else { return false };
        let mut step_down = match leader.step_down {
            _ if epoch != self.leader_epoch => return false,
            // A request that may have been sent cannot be withdrawn.
            Some(it) if it.stage >= Stage::Asked => return it.is_for_slow_disk,
            Some(it) if it.is_for_slow_disk => it,
            _ if leader.has_acks_0 => return false,
            _ => {
                let mut it = StepDown::new(self.log.end, self.now);
                it.enter(Stage::Stopped, self.now);
                StepDown { is_for_slow_disk: true, ..it }
            }
        };
        let is_prepared = leader.replicated_end(self.high_watermark) >= step_down.end;
        if is_prepared {
            step_down.enter(Stage::Asked, self.now);
        }
        leader.step_down = Some(step_down);
        is_prepared
    }

    /// Gives up stepping down from a slow disk, unless the controller may have been asked.
    pub fn cancel_step_down(&mut self, effects: &mut Vec<Effect<A, W>>) {
        if self.step_down().is_some_and(|it| it.is_for_slow_disk && it.stage < Stage::Asked) {
            self.set_step_down(None, effects);
        }
    }

    /// The controller has answered that the leader of `epoch` has left the ISR. The metadata may come much later, because its log
    /// may be on the same disk.
    pub fn stepped_down(
        &mut self,
        epoch: LeaderEpoch,
        epochs: &impl EpochCache,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let Role::Leader(leader) = &self.role else { return };
        if epoch != self.leader_epoch {
            return;
        }
        // The new ISR has only these followers. What they all have is committed, whatever the own disk has.
        if leader.in_sync().count() >= leader.effective_min_isr(&self.rules).max(1) {
            let end = leader.replicated_end(self.high_watermark);
            self.waits.committed.release(end, effects);
            self.waits.durable.release(end, effects);
        }
        self.stepped_down_in = Some(epoch);
        self.leader = None;
        self.waits.dismiss(NotCommitted::NotLeader, effects);
        self.begin_to_follow(None, epochs, effects);
    }

    /// Acknowledges the records that the successor in `told` keeps. Their producers would otherwise send them again.
    /// Returns the end of the records whose producers may go on waiting here, until the successor has committed them.
    pub(crate) fn acknowledge_handed_over(
        &mut self,
        told: &Metadata<'_>,
        effects: &mut Vec<Effect<A, W>>,
    ) -> Option<Offset> {
        let Role::Leader(leader) = &self.role else { return None };
        // After another leader in between, or an unclean election, the followers may have truncated their logs.
        let is_next = told.leader_epoch.0 == self.leader_epoch.0 + 1 && !told.recovering;
        let successor = told.leader.and_then(|node| leader.follower(node));
        let (Some(successor), Some(_), true) = (successor, leader.step_down, is_next) else {
            return None;
        };
        let end = |node| {
            if node == self.me { Some(self.log.durable) } else { leader.follower(node)?.end() }
        };
        if told.isr.len() >= leader.effective_min_isr(&self.rules)
            && let Some(Some(committed)) = told.isr.iter().copied().map(end).min()
        {
            self.waits.committed.release(committed, effects);
        }
        let kept = successor.end()?;
        self.waits.durable.release(kept, effects);
        // A follower's high watermark does not pass its durable records, and the own disk may hang.
        told.isr.contains(&self.me).then_some(kept.min(self.log.durable))
    }

    /// Takes the next steps that the followers, the controller or the time allow.
    pub(crate) fn advance_step_down(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let (Role::Leader(leader), Some(mut it)) = (&self.role, self.step_down()) else { return };
        let is_over = self.now >= it.until;
        let is_settled = leader.isr.is_settled();
        match it.stage {
            Stage::CatchingUp => self.await_catch_up(it, effects),
            Stage::Stopped if is_over && (it.is_for_slow_disk || !is_settled) => {
                self.set_step_down(None, effects);
            }
            Stage::Stopped if it.is_for_slow_disk => self.waits.ring(On::Confirmation, effects),
            Stage::Stopped if is_settled && (is_over || self.is_drained(leader, it)) => {
                let has_all = |node: &&Progress| end_of(node, self.high_watermark) >= it.end;
                let successors = leader.in_sync().filter(has_all).map(|it| it.node).collect();
                self.answer_controller(it, successors, effects);
            }
            // The partition epoch of the request is over, or the controller has refused the request.
            Stage::Asked | Stage::Resumed if is_settled && !it.is_for_slow_disk => {
                self.set_step_down(None, effects);
            }
            Stage::Asked if is_over => {
                it.enter(Stage::Resumed, self.now);
                self.set_step_down(Some(it), effects);
                if let Role::Leader(leader) = &mut self.role {
                    leader.isr.withdraw_successors();
                }
            }
            Stage::Resumed => self.acknowledge_durable(effects),
            Stage::Stopped | Stage::Asked => {}
        }
    }

    /// Stops once a possible successor has reached `it.end` in time. If none has, the next moment begins with a new end.
    fn await_catch_up(&mut self, mut it: StepDown, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let waited = self.now.since(it.began);
        let afterwards = leader.hand_over.afterwards;
        let wants_best = waited < BEST_SUCCESSOR_WAIT;
        let successor = leader
            .possible_successors()
            .take(if wants_best { 1 } else { usize::MAX })
            .find(|follower| end_of(follower, self.high_watermark) >= it.end)
            .map(|follower| follower.node);
        let acks_lag =
            !self.waits.committed.is_empty() && leader.replicated_end(self.high_watermark) < it.end;
        let may_leave_acks = afterwards == Afterwards::Follows && !wants_best;
        let is_near = successor.is_some() && (may_leave_acks || !acks_lag);
        let gives_up = waited >= CATCH_UP_MAX && self.now >= it.until;
        let is_settled = leader.isr.is_settled();
        let has_deadline = matches!(afterwards, Afterwards::ShutsDown | Afterwards::MayBeCancelled);
        if is_settled && (is_near || (gives_up && has_deadline)) {
            leader.hand_over.successors.retain(|node| successor.is_none_or(|it| it == *node));
            it.end = self.log.end;
            it.leaves_acks = acks_lag && may_leave_acks;
            it.enter(Stage::Stopped, self.now);
            self.set_step_down(Some(it), effects);
            self.advance_step_down(effects);
        } else if is_settled && gives_up {
            self.answer_controller(it, Vec::new(), effects);
        } else if self.now >= it.until {
            it.end = self.log.end;
            it.enter(Stage::CatchingUp, self.now);
            leader.step_down = Some(it);
        }
    }

    /// Whether the successor has the records below `it.end`, and a move would fail no producer.
    fn is_drained(&self, leader: &Leader, it: StepDown) -> bool {
        let has_all = |follower| end_of(follower, self.high_watermark) >= it.end;
        leader.possible_successors().any(has_all)
            && !self.would_fail_producers(it.end, it.leaves_acks)
    }

    /// Whether a producer of records below `end` would get an error if another replica led now. `follows` says that this replica
    /// goes on as a follower.
    fn would_fail_producers(&self, end: Offset, follows: bool) -> bool {
        self.waits.has_acks_up_to(end) && !(follows && self.log.durable >= end)
    }

    /// Names the followers that may lead. Without any, the attempt is over, and the controller may ask again.
    fn answer_controller(
        &mut self,
        mut it: StepDown,
        successors: Vec<NodeId>,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        let Role::Leader(leader) = &self.role else { return };
        let members = leader.members(self.me, leader.isr.committed().iter().copied());
        let follows = leader.hand_over.afterwards == Afterwards::Follows;
        it.enter(Stage::Asked, self.now);
        self.set_step_down((!successors.is_empty()).then_some(it), effects);
        let has_waiting = self.would_fail_producers(it.end, follows);
        self.send_alter_partition(members, Some(HandOver { successors, has_waiting }), effects);
    }

    const fn step_down(&self) -> Option<StepDown> {
        match &self.role {
            Role::Leader(leader) => leader.step_down,
            Role::Follower(_) | Role::Offline(_) => None,
        }
    }

    fn set_step_down(&mut self, step_down: Option<StepDown>, effects: &mut Vec<Effect<A, W>>) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.step_down = step_down;
        self.acknowledge_durable(effects);
        self.waits.ring(On::Confirmation, effects);
    }

    /// While a request for a successor may take effect: the end of the records that each possible successor has.
    pub(crate) fn end_at_successors(&self) -> Option<Offset> {
        let Role::Leader(leader) = &self.role else { return None };
        let asked = leader.step_down.filter(|it| it.stage >= Stage::Asked)?;
        Some(asked.end.max(leader.replicated_end(self.high_watermark).min(self.log.end)))
    }

    /// Records below this offset are acknowledged to producers with `acks=1`.
    pub(crate) fn end_for_acks_1(&self) -> Offset {
        self.end_at_successors().map_or(self.log.durable, |end| end.min(self.log.durable))
    }

    pub(crate) fn acknowledge_durable(&mut self, effects: &mut Vec<Effect<A, W>>) {
        let end = self.end_for_acks_1();
        self.waits.durable.release(end, effects);
    }
}
