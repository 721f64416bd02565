//! What the groups share whose coordinator assigns: epochs, members, and the steps of a member towards its target.
//!
//! `M` is what a member has said about itself. `P` is what is assigned: a partition in a consumer group, and a task in a
//! streams group. The comments here call both partitions.

use crate::config::REMOVAL_BYTES_MAX;
use crate::consumer::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::error::{Error, Failure};
use crate::request::{CommitTopic, OffsetCommit, OffsetFetch, Text};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, Now, Timestamp, millis};

/// The size of a tombstone in a batch, without the ids in its key.
const TOMBSTONE_BYTES: usize = 24;
/// The pause before members that have timed out are removed again, after the log refused that.
const REMOVAL_RETRY: Duration = Duration::from_millis(500);

/// The values of a group as a whole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Epochs {
    pub group: i32,
    /// Kafka's hash of the group's topics, when the group epoch began.
    pub metadata_hash: i64,
    pub assignment: i32,
    /// When the target assignment was computed. Zero if that is unknown.
    pub assigned_at: Timestamp,
    /// Whether the log has the record of a consumer group's topics that Kafka wrote before 4.1.
    pub has_partition_metadata: bool,
    /// The version of the topics for which `metadata_hash` was last confirmed. It is not in the log.
    pub topics_version: Option<i64>,
    /// When the group epoch began. It is not in the log.
    pub changed: Option<Now>,
}

impl Epochs {
    /// As in Kafka. A member never gets epoch 0, which stands for a join.
    pub const FIRST: Self = Self {
        group: 1,
        metadata_hash: 0,
        assignment: 1,
        assigned_at: Timestamp(0),
        has_partition_metadata: false,
        topics_version: None,
        changed: None,
    };

    /// Begins the next group epoch.
    pub fn raise(&mut self, metadata_hash: i64, now: Now) {
        self.group = self.group.checked_add(1).unwrap_or(1);
        self.metadata_hash = metadata_hash;
        self.has_partition_metadata = false;
        self.changed = Some(now);
    }

    /// Whether the target assignment is younger than `interval_ms`. A time in the future is from another clock, and
    /// delays nothing.
    pub fn was_assigned_within(&self, interval_ms: i32, now: Now) -> bool {
        (0..i64::from(interval_ms)).contains(&now.wall.0.saturating_sub(self.assigned_at.0))
    }

    /// Kafka's name of the state of a group with these members.
    pub fn state<M, P: Ord>(&self, members: &Members<M, P>) -> &'static str {
        if members.is_empty() {
            "Empty"
        } else if self.group > self.assignment {
            "Assigning"
        } else if members.values().all(|member| member.is_reconciled_to(self.group)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }
}

/// What a member has said about itself.
pub(crate) trait Profile {
    /// The memory for these data, without the subscribed topics.
    fn bytes(&self) -> usize;

    /// How long the member may take to revoke partitions.
    fn rebalance_timeout_ms(&self) -> i32;

    /// `group.instance.id`.
    fn instance(&self) -> Option<&str> {
        None
    }

    /// The subscribed regular expression.
    fn regex(&self) -> Option<&Text> {
        None
    }

    /// Only a member of the classic protocol chooses its session timeout.
    fn classic_session_timeout_ms(&self) -> Option<i32> {
        None
    }

    /// Whether the member uses the classic protocol.
    fn is_classic(&self) -> bool {
        self.classic_session_timeout_ms().is_some()
    }
}

pub(crate) type Members<M, P> = BTreeMap<Text, Member<M, P>>;

/// Each of a member's three records has a part here, shared so that a copy is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Member<M, P> {
    pub metadata: Arc<M>,
    pub current: Arc<Current<P>>,
    /// `None` until a target assignment includes the member.
    pub target: Option<Arc<BTreeSet<P>>>,
    /// When the session ends.
    pub session_ends: Instant,
    /// By when the member must revoke its partitions. A classic member must send JoinGroup or SyncGroup by then.
    pub step_ends: Instant,
    /// Whether the member has reported its assignment to this coordinator.
    pub has_acknowledged: bool,
}

impl<M: Default, P> Default for Member<M, P> {
    fn default() -> Self {
        Self {
            metadata: Arc::default(),
            current: Arc::default(),
            target: None,
            session_ends: Instant::NEVER,
            step_ends: Instant::NEVER,
            has_acknowledged: false,
        }
    }
}

impl<M, P: Ord> Member<M, P> {
    pub fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.current.progress == Progress::Stable && self.current.epoch == assignment_epoch
    }

    pub fn deadline(&self) -> Instant {
        self.session_ends.min(self.step_ends)
    }

    pub fn target(&self) -> impl Iterator<Item = &P> {
        self.target.as_deref().into_iter().flatten()
    }
}

impl<M: Profile + Clone, P: Ord + Clone> Member<M, P> {
    pub fn is_classic(&self) -> bool {
        self.metadata.is_classic()
    }

    /// Restarts the session timeout. A member that was loaded while it revoked partitions gets its rebalance timeout
    /// anew.
    pub fn hear(&mut self, session_timeout_ms: i32, now: Instant) {
        let own = self.metadata.classic_session_timeout_ms();
        self.session_ends = now.after(millis(own.unwrap_or(session_timeout_ms)));
        if !self.is_classic()
            && self.current.progress == Progress::Unrevoked
            && self.step_ends == Instant::NEVER
        {
            self.step_ends = now.after(millis(self.metadata.rebalance_timeout_ms()));
        }
    }

    /// A static member that has left and will return. Its successor may commit for its partitions in any epoch.
    pub fn away(&self) -> Self {
        let current = Current {
            epoch: STATIC_LEAVE_EPOCH,
            assigned: self.current.assigned.keys().map(|it| (it.clone(), 0)).collect(),
            revoking: BTreeMap::new(),
            ..*self.current
        };
        Self { current: Arc::new(current), step_ends: Instant::NEVER, ..self.clone() }
    }

    /// The static member that takes this one's place.
    pub fn successor(&self) -> Self {
        let current = Current {
            epoch: JOIN_EPOCH,
            previous_epoch: JOIN_EPOCH,
            ..Current::clone(&self.current)
        };
        Self { current: Arc::new(current), step_ends: Instant::NEVER, ..self.clone() }
    }

    /// Whether the member's next step is not needed, or must wait until the member or another one has revoked partitions.
    pub fn is_at_rest(
        &self,
        report: Report<'_, P>,
        target_epoch: i32,
        is_taken: impl Fn(&P) -> bool,
    ) -> bool {
        let current = &*self.current;
        if current.progress == Progress::Unreleased && current.epoch == target_epoch {
            let mut awaited =
                self.target().filter(|it| !current.assigned.contains_key(it)).peekable();
            return awaited.peek().is_some() && awaited.all(is_taken);
        }
        self.is_reconciled_to(target_epoch) || report.may_own_one_of(&current.revoking)
    }

    /// The member after its next step, or `None` if nothing changes. It first revokes the partitions that its target
    /// lacks, or that are not `is_wanted`. Then it takes the target's epoch, and each partition that is not `is_taken`.
    pub fn step(
        &self,
        report: Report<'_, P>,
        target_epoch: i32,
        now: Instant,
        is_wanted: impl Fn(&P) -> bool,
        is_taken: impl Fn(&P) -> bool,
    ) -> Option<Self> {
        let current = &*self.current;
        let is_target = |it: &P| self.target.as_ref().is_some_and(|all| all.contains(it));
        let (mut assigned, mut revoking): (BTreeMap<P, i32>, BTreeMap<P, i32>) =
            (current.assigned.clone().into_iter())
                .partition(|(partition, _)| is_wanted(partition) && is_target(partition));
        let must_be_told = report.may_lag && !revoking.is_empty();
        if report.may_own_one_of(&current.revoking) {
            revoking.extend(current.revoking.clone());
        }
        let mut next = if must_be_told || report.may_own_one_of(&revoking) {
            Current { progress: Progress::Unrevoked, assigned, revoking, ..*current }
        } else {
            let mut progress = Progress::Stable;
            for partition in self.target().filter(|it| is_wanted(it)) {
                if !assigned.contains_key(partition) && is_taken(partition) {
                    progress = Progress::Unreleased;
                } else {
                    assigned.entry(partition.clone()).or_insert(target_epoch);
                }
            }
            let revoking = BTreeMap::new();
            Current { epoch: target_epoch, progress, assigned, revoking, ..*current }
        };
        if next == *current {
            return None;
        }
        // If answers were lost, the member still has an older epoch. That epoch must stay valid.
        next.previous_epoch = report.epoch.unwrap_or(current.epoch);
        let step_ends = match next.progress {
            _ if self.is_classic() => self.step_ends,
            Progress::Unrevoked => now.after(millis(self.metadata.rebalance_timeout_ms())),
            Progress::Stable | Progress::Unreleased => Instant::NEVER,
        };
        Some(Self { current: Arc::new(next), step_ends, ..self.clone() })
    }
}

/// How far the member is on the way to its target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Current<P> {
    pub epoch: i32,
    /// The epoch that the member has if the last answer was lost.
    pub previous_epoch: i32,
    pub progress: Progress,
    /// Each partition has the member epoch in which it was assigned (KIP-1251).
    pub assigned: BTreeMap<P, i32>,
    pub revoking: BTreeMap<P, i32>,
}

/// The numbers are those of Kafka's record for consumer groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// The member has the target of its epoch.
    Stable = 0,
    /// The member must revoke partitions before it gets the next epoch.
    Unrevoked = 1,
    /// The member waits for partitions that others must revoke.
    Unreleased = 2,
}

impl Progress {
    /// A state of a later release is reconciled like `Unreleased`: from the partitions alone.
    pub fn from_number(number: i8) -> Self {
        match number {
            0 => Self::Stable,
            1 => Self::Unrevoked,
            _ => Self::Unreleased,
        }
    }
}

impl<P> Default for Current<P> {
    fn default() -> Self {
        Self {
            epoch: JOIN_EPOCH,
            previous_epoch: -1,
            progress: Progress::Stable,
            assigned: BTreeMap::new(),
            revoking: BTreeMap::new(),
        }
    }
}

impl<P: Ord> Current<P> {
    /// The partitions that the member owns.
    pub fn owned(&self) -> impl Iterator<Item = &P> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// The epoch since which the member owns `partition`.
    pub fn owned_since(&self, partition: &P) -> Option<i32> {
        self.assigned.get(partition).or_else(|| self.revoking.get(partition)).copied()
    }

    /// A member that has missed answers has an older epoch. That is safe if it has no partition of another member.
    /// Without `owned`, the member's last report holds, and only a report without the revoked partitions raises the epoch.
    pub fn check_epoch(&self, got: i32, owned: Option<&[P]>) -> Result<(), Failure> {
        let known = self.epoch;
        let has_missed_answers = || {
            (self.previous_epoch..known).contains(&got)
                && owned.is_none_or(|all| all.iter().all(|it| self.owned_since(it).is_some()))
        };
        if got == known || has_missed_answers() {
            return Ok(());
        }
        let message = format!(
            "The member has epoch {got}, but the group coordinator knows epoch {known}. The member must abandon all its partitions and rejoin."
        );
        Err(Failure::new(Error::FencedMemberEpoch, message))
    }
}

/// What a request says about the member's state.
#[derive(Debug)]
pub(crate) struct Report<'a, P> {
    /// The epoch that the member has. `None` if it joins.
    pub epoch: Option<i32>,
    /// The partitions that the member has. `None` if it does not tell.
    pub owned: Option<&'a [P]>,
    /// Whether the member may be about to take partitions that `owned` lacks. librdkafka repeats its full request,
    /// with no partitions, until it has the metadata for its first assignment.
    pub may_lag: bool,
}

impl<P> Clone for Report<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P> Copy for Report<'_, P> {}

impl<P: Ord> Report<'_, P> {
    fn may_own_one_of(&self, partitions: &BTreeMap<P, i32>) -> bool {
        !partitions.is_empty()
            && self.owned.is_none_or(|owned| owned.iter().any(|it| partitions.contains_key(it)))
    }
}

/// A member may commit with an older epoch for partitions that it has owned since that epoch (KIP-1251).
pub(crate) fn may_commit<M: Profile, P>(
    members: &Members<M, P>,
    commit: &OffsetCommit,
    in_transaction: bool,
    owned_since: impl Fn(&Current<P>, &CommitTopic, i32) -> Option<i32>,
) -> Result<(), Error> {
    let epoch = commit.generation;
    let is_anonymous = epoch == -1 && commit.member.is_empty() && commit.instance.is_none();
    if (epoch < 0 && members.is_empty()) || (in_transaction && is_anonymous) {
        return Ok(());
    }
    let member = members.get(&commit.member).ok_or(Error::UnknownMemberId)?;
    let is_classic = member.metadata.is_classic();
    let knows_epochs = commit.knows_epochs(in_transaction);
    if !is_classic && !in_transaction && !knows_epochs {
        return Err(Error::UnsupportedVersion);
    }
    let current = &*member.current;
    let was_owned = |topic: &CommitTopic| {
        let mut since = topic.partitions.iter().map(|it| owned_since(current, topic, it.partition));
        since.all(|since| since.is_some_and(|since| since <= epoch))
    };
    if epoch == current.epoch || (epoch < current.epoch && commit.topics.iter().all(was_owned)) {
        Ok(())
    } else if knows_epochs && !is_classic {
        Err(Error::StaleMemberEpoch)
    } else {
        Err(Error::IllegalGeneration)
    }
}

/// A request without a member is from a tool, or from a version that has no such field.
pub(crate) fn may_fetch<M: Profile, P>(
    members: &Members<M, P>,
    fetch: &OffsetFetch,
) -> Result<(), Error> {
    if fetch.member.is_empty() && fetch.member_epoch < 0 {
        return Ok(());
    }
    match members.get(&fetch.member) {
        None => Err(Error::UnknownMemberId),
        Some(member) if member.current.epoch == fetch.member_epoch => Ok(()),
        Some(member) if member.metadata.is_classic() => Err(Error::IllegalGeneration),
        Some(_) => Err(Error::StaleMemberEpoch),
    }
}

/// The members that were loaded, and whose timers have not started.
pub(crate) fn without_timers<M, P>(members: &Members<M, P>) -> Vec<Text> {
    let loaded = members.iter().filter(|(_, member)| member.session_ends == Instant::NEVER);
    loaded.map(|(id, _)| id.clone()).collect()
}

/// The members whose deadline has come, as many as one write removes.
pub(crate) fn timed_out<M: Profile, P: Ord>(
    group: &str,
    members: &Members<M, P>,
    now: Instant,
) -> Vec<Text> {
    let mut bytes = 0;
    let late = members.iter().filter(|(_, member)| member.deadline() <= now);
    let late = late.take_while(|(id, member)| {
        let fits = bytes < REMOVAL_BYTES_MAX;
        bytes += 4 * (TOMBSTONE_BYTES + group.len() + id.len());
        bytes += member.metadata.regex().map_or(0, |regex| regex.len());
        fits
    });
    late.map(|(id, _)| id.clone()).collect()
}

pub(crate) fn earliest_deadline<M, P: Ord>(members: &Members<M, P>) -> Instant {
    members.values().map(Member::deadline).min().unwrap_or(Instant::NEVER)
}

/// The log takes no writes now, so timeouts that have come are handled later.
pub(crate) fn postpone(wake: &mut Instant, now: Instant) {
    if *wake <= now {
        *wake = now.after(REMOVAL_RETRY);
    }
}
