//! Decides the replicas of one partition, and which of them may lead, from the logs that were found.
//!
//! Invariants:
//!
//! - Only a replica with the most complete log may lead. The others truncate their logs to the leader's.
//! - The highest log start of any replica holds for the partition, so no trimmed record comes back.
//! - No broker with the most complete log is left out, unless another replica has the same log.
//! - A log that may lack committed records which another log has does not lead without a note in the plan.
//! - If only an absent broker is known to have all records, the partition waits for that broker.
//! - Metadata that may be older than a log does not let an absent broker replace that log.

use alloc::vec::Vec;
use flowstone_log::Epochs;
use flowstone_metadata::Partition;
use flowstone_types::{LeaderEpoch, NodeId, Offset};

use crate::saved::Replica;

/// The log of a partition on one broker.
#[derive(Clone, Copy)]
pub struct Found<'a> {
    pub broker: NodeId,
    pub log: &'a Replica,
    /// Whether the broker may have seen leader epochs that no metadata has.
    pub may_be_newer: bool,
    /// Whether the broker keeps the log for an undelete.
    pub is_kept: bool,
}

impl Found<'_> {
    /// The more complete log has the higher rank.
    pub const fn rank(&self) -> (i32, i64) {
        (self.log.last_epoch, self.log.end)
    }

    /// Whether this log has all records of `other`, or has deleted them.
    fn contains(&self, other: &Self) -> bool {
        self.contains_below(other, other.log.end)
    }

    /// The number of offsets at the end of `other` that this log lacks.
    pub fn lacks(&self, other: &Self) -> i64 {
        if self.contains(other) {
            return 0;
        }
        let mut common = other.log.start;
        let mut differs = other.log.end;
        while common + 1 < differs {
            let middle = common.midpoint(differs);
            if self.contains_below(other, middle) {
                common = middle;
            } else {
                differs = middle;
            }
        }
        other.log.end - common
    }

    /// The same as [`Self::contains`] for the records of `other` below `end`.
    fn contains_below(&self, other: &Self, end: i64) -> bool {
        let epoch =
            |it: &Self| Epochs::decode(&it.log.epochs).unwrap_or_default().of(Offset(end - 1));
        end <= self.log.start
            || (end <= self.log.end && (end <= other.log.start || epoch(other) == epoch(self)))
    }
}

/// What a repair means for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The replicas stay, and one of them has all records.
    Unchanged,
    /// The logs are on other brokers than the metadata says.
    Moved,
    /// No log is known to be that of an in-sync replica. The most complete log may lack the latest records.
    Incomplete,
    /// The logs have different records at the same offsets, and nothing proves which of them were committed.
    Diverged,
    /// No broker has a log.
    Empty,
    /// Only absent brokers are known to have all records. The partition is offline until they start.
    Waits,
    /// Only absent brokers were in sync, by metadata that may be older than the logs. They may have fallen behind or lost the
    /// replica since. No replica may lead, and the first replica has the most complete log that was found.
    Undecided,
}

/// The decision for one partition.
pub struct Placement {
    pub replicas: Vec<NodeId>,
    /// The replicas that may lead. The first one is the last known leader.
    pub eligible: Vec<NodeId>,
    /// The highest log start.
    pub start: Offset,
    /// The end of the most complete log.
    pub end: Option<Offset>,
    pub outcome: Outcome,
}

/// Places a partition. `told` is its latest known metadata, which may be old. `found` has one log for each broker.
pub fn place(
    told: &Partition,
    found: &[Found<'_>],
    min_isr: usize,
    is_absent: impl Fn(NodeId) -> bool,
) -> Placement {
    let mut in_sync: Vec<NodeId> = told.isr.iter().chain(&told.eligible).copied().collect();
    if in_sync.is_empty() {
        in_sync.extend(&told.last_known);
    }
    in_sync.sort_by_key(|broker| *broker != told.leader);
    let absent = |brokers: &[NodeId]| brokers.iter().copied().filter(|it| is_absent(*it)).collect();
    let may_be_old = found.iter().any(|it| it.may_be_newer);
    let is_in_sync = |it: &Found<'_>| in_sync.contains(&it.broker);
    // Records below a local start were committed. A log that ends before it is behind, unless an unclean election has made it
    // the leader's. An empty log has no epoch, so only the latest metadata can show that.
    let replaces = |short: &Found<'_>, other: &Found<'_>| {
        let is_later = short.log.last_epoch > other.log.last_epoch;
        let is_elected = if other.log.start < other.log.end {
            is_in_sync(short) || short.log.last_epoch > told.leader_epoch.0
        } else {
            is_in_sync(short) && !is_in_sync(other) && !may_be_old
        };
        is_later && is_elected && short.log.end < other.log.local_start()
    };
    let (mut ranked, replaced): (Vec<Found<'_>>, Vec<Found<'_>>) =
        found.iter().partition(|other| !found.iter().any(|short| replaces(short, other)));
    let start = ranked.iter().map(|it| it.log.local_start()).max().unwrap_or(0);
    ranked.sort_by_key(|it| core::cmp::Reverse((it.log.end >= start, it.rank())));
    let Some(longest) = ranked.first() else {
        let replicas = told.replicas.to_vec();
        let awaited: [Vec<NodeId>; 2] = [absent(&in_sync), absent(&replicas)];
        let (eligible, outcome) = match awaited.into_iter().find(|brokers| !brokers.is_empty()) {
            Some(brokers) => (brokers, Outcome::Waits),
            None => (replicas.clone(), Outcome::Empty),
        };
        return Placement { replicas, eligible, start: Offset::ZERO, end: None, outcome };
    };
    // The ISR says nothing about records of a later epoch.
    let is_current = longest.log.last_epoch <= told.leader_epoch.0;
    let trusted = ranked.iter().find(|it| is_in_sync(it)).filter(|_| is_current);
    // A former leader may have records of a higher epoch that were never committed, while a later leader has committed
    // records of a lower epoch without writing any of its own.
    let best = trusted.filter(|it| it.log.end >= start && !longest.contains(it)).unwrap_or(longest);
    let lost = |logs| told.replicas.len().saturating_sub(logs);
    let holders_min = |logs| min_isr.min(told.replicas.len()).saturating_sub(lost(logs));
    let (best, is_in_doubt) = committed_branch(&ranked, best, start, holders_min(found.len()));
    let is_in_doubt = is_in_doubt || (!replaced.is_empty() && !is_in_sync(best));
    let mut replicas = replicas(told, &[&ranked[..], &replaced].concat(), best, &is_absent);
    let is_complete = |it: &&Found<'_>| it.rank() == best.rank() && replicas.contains(&it.broker);
    let known_epoch = |it: &Found<'_>| is_in_sync(it).then_some(told.leader_epoch);
    let log_start = highest_start(&ranked, best, known_epoch);
    let mut complete: Vec<&Found<'_>> = ranked.iter().filter(is_complete).collect();
    // The followers adopt the leader's log start. If no complete log has it, the command raises their starts.
    if complete.iter().any(|it| it.log.start >= log_start) {
        complete.retain(|it| it.log.start >= log_start);
    }
    let mut eligible: Vec<NodeId> = complete.iter().map(|it| it.broker).collect();
    let awaited: Vec<NodeId> = absent(&in_sync);
    let may_lack = is_current && trusted.is_none();
    let needs_absent = may_lack && !awaited.is_empty();
    let has_moved = *replicas != *told.replicas;
    // A log of an earlier epoch on another broker was left by an earlier reassignment.
    let has_moved_since = has_moved && best.log.last_epoch >= told.leader_epoch.0;
    let used = found.iter().filter(|it| replicas.contains(&it.broker)).count();
    // The replicas without a log may have been the whole ISR at a time that no metadata knows.
    let may_have_lost_isr = may_be_old && holders_min(used) == 0;
    let outcome = if needs_absent && may_be_old {
        // An unclean election chooses the first replica that runs.
        replicas.sort_by_key(|broker| !eligible.contains(broker));
        eligible.clear();
        Outcome::Undecided
    } else if needs_absent {
        eligible = awaited;
        Outcome::Waits
    } else if is_in_doubt {
        Outcome::Diverged
    } else if may_have_lost_isr || (may_lack && !has_moved_since) {
        Outcome::Incomplete
    } else if has_moved {
        Outcome::Moved
    } else {
        Outcome::Unchanged
    };
    let end = Some(Offset(best.log.end));
    Placement { replicas, eligible, start: Offset(log_start), end, outcome }
}

/// The highest log start among the logs that `best` continues. After an unclean election, the offsets below the start of
/// another log may have new records.
///
/// An empty log has no record to compare. It counts only if `best` has its last offset from an epoch that it has seen: one in
/// its own list, or the `known_epoch` in which its broker was in sync.
fn highest_start(
    found: &[Found<'_>],
    best: &Found<'_>,
    known_epoch: impl Fn(&Found<'_>) -> Option<LeaderEpoch>,
) -> i64 {
    let epochs = |it: &Found<'_>| Epochs::decode(&it.log.epochs).unwrap_or_default();
    let has_seen_last = |it: &Found<'_>| {
        let seen = epochs(it).latest().max(known_epoch(it));
        seen >= Some(epochs(best).of(Offset(it.log.end - 1)))
    };
    let agrees = |it: &&Found<'_>| {
        best.contains_below(it, it.log.end.min(it.log.start + 1))
            && (it.log.start < it.log.end || has_seen_last(it))
    };
    found.iter().filter(agrees).map(|it| it.log.start).fold(best.log.start, i64::max)
}

/// Chooses between `best` and the logs of a lower rank that diverge from it. One of their brokers may have led later than any
/// metadata knows, and committed its records without writing a new one. Returns the choice, and whether that is in doubt.
///
/// A stored high watermark proves which records are committed. Otherwise, a committed record is in at least `holders_min` logs.
fn committed_branch<'a, 'b>(
    ranked: &'a [Found<'b>],
    mut best: &'a Found<'b>,
    start: i64,
    holders_min: usize,
) -> (&'a Found<'b>, bool) {
    let lacks_committed =
        |log: &Found<'b>| ranked.iter().any(|it| !log.contains_below(it, it.log.high_watermark));
    let may_lack_committed =
        |log: &Found<'b>| ranked.iter().filter(|it| !log.contains(it)).count() >= holders_min;
    let mut is_in_doubt = false;
    for other in ranked.iter().filter(|it| it.may_be_newer && it.log.end >= start) {
        if other.rank() >= best.rank() || best.contains(other) {
            continue;
        }
        match (lacks_committed(best), lacks_committed(other)) {
            (true, false) => best = other,
            (true, true) => is_in_doubt = true, // There was an unclean election.
            (false, false) if may_lack_committed(best) => {
                is_in_doubt = true; // `min.insync.replicas` may have changed, too.
                if !may_lack_committed(other) {
                    best = other;
                }
            }
            (false, _) => {}
        }
    }
    (best, is_in_doubt)
}

/// The assigned replicas, corrected for reassignments that the metadata lacks.
fn replicas(
    told: &Partition,
    ranked: &[Found<'_>],
    best: &Found<'_>,
    is_absent: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let mut replicas = told.replicas.to_vec();
    let has_no_log = |broker: &NodeId| !ranked.iter().any(|it| it.broker == *broker);
    let unassigned = ranked.iter().filter(|it| !told.replicas.contains(&it.broker));
    let complete = ranked.iter().filter(|it| it.rank() == best.rank());
    let complete: Vec<NodeId> = complete.map(|it| it.broker).collect();
    for other in unassigned {
        // The removal of a replica starts a new epoch, so a removed replica has no record of the latest one.
        let is_newer = other.log.last_epoch >= told.leader_epoch.0;
        let is_complete = complete.contains(&other.broker);
        let is_needed = is_complete && !complete.iter().any(|broker| replicas.contains(broker));
        let vacancy = replicas.iter().position(|it| has_no_log(it) && !is_absent(*it));
        match vacancy {
            Some(at) if is_newer || is_complete => replicas[at] = other.broker,
            None if is_newer || is_needed => replicas.push(other.broker),
            _ => {}
        }
    }
    replicas
}
