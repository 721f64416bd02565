//! Whether a broker works, beyond sending heartbeats: its metadata must advance, and its disks must take writes.
//!
//! Separate because elections, moves of leaders, the ISRs of new partitions and the witness must agree on it.
//!
//! Invariants:
//!
//! - A broker counts as healthy until there is evidence against it. A new controller has only the elections in the log.
//! - Bad health never takes a partition offline. It only decides between replicas that may lead, and changes no assignment.
//! - The time in which this controller did not run is no evidence against a broker.

use crate::active::Active;
use crate::change::{Mover, is_known, is_online};
use crate::leader_changes::LeaderChanges;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;
use flowstone_metadata::{MetadataRecord, Partition};
use flowstone_types::{Instant, NodeId, Offset, PartitionId, Uuid};

/// A broker's metadata is stuck if its heartbeats show no progress for this long. It is less than the default
/// `broker.heartbeat.interval.ms`, and more than a broker waits for new logs before it applies the next image.
const STUCK_AFTER: Duration = Duration::from_millis(1_500);
/// How long a directory counts as slow after a report. Its broker repeats the report each second.
const REPORT_LASTS: Duration = Duration::from_secs(5);

/// Why the controller avoids a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ailment {
    /// Its heartbeats show no progress in the metadata log.
    StuckMetadata,
    /// It reports this log directory as slow.
    SlowDirectory(Uuid),
}

impl fmt::Display for Ailment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StuckMetadata => f.write_str("it has stopped applying the metadata log"),
            Self::SlowDirectory(id) => write!(f, "it reports its log directory {id} as slow"),
        }
    }
}

/// A change of the controller's verdict on a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Other replicas are elected if possible.
    Avoided(Ailment),
    /// That has ended.
    Recovered,
}

/// How far a broker has applied the metadata log, by its heartbeats.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetadataProgress {
    /// The last offset that it has applied. -1 if it has not reported one.
    pub offset: Offset,
    /// The first heartbeat with this offset at which a later record was committed.
    behind_since: Option<Instant>,
    /// The time from that heartbeat to the last one.
    stuck_for: Duration,
}

impl MetadataProgress {
    pub const UNKNOWN: Self =
        Self { offset: Offset(-1), behind_since: None, stuck_for: Duration::ZERO };

    /// Notes a heartbeat. Everything below `committed_end` is committed.
    pub fn report(&mut self, offset: Offset, committed_end: Offset, now: Instant) {
        let is_behind = offset < committed_end.plus(-1);
        let earlier = self.behind_since.filter(|_| offset == self.offset);
        self.offset = offset;
        self.behind_since = is_behind.then(|| earlier.unwrap_or(now));
        self.stuck_for = self.behind_since.map_or(Duration::ZERO, |since| now.since(since));
    }

    /// This controller has not run for `time`, and so has sent no metadata.
    pub fn excuse(&mut self, time: Duration) {
        self.behind_since = self.behind_since.map(|since| since.after(time));
    }
}

/// The reports of a slow directory that have followed each other without a pause.
#[derive(Clone, Copy, Debug)]
struct Reports {
    first: Instant,
    last: Instant,
}

/// What the controller knows beside the sessions.
#[derive(Default, Debug)]
pub(crate) struct Health {
    /// The log directories that were reported as slow.
    slow_directories: BTreeMap<Uuid, Reports>,
    /// The avoided brokers, as [`Active::new_verdict`] has last told.
    told: BTreeMap<NodeId, Ailment>,
    /// The leader epochs that an active broker may not know yet.
    pub leader_changes: LeaderChanges,
    /// The offset of the last record with which this controller has fenced a broker.
    pub last_fencing: Offset,
}

/// What a successor of the witness must leave to a partition whose ISR is on both sides of a cut.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SplitIsrs {
    MustStayWritable,
    /// It commits nothing under the witness either. With a leader, the other replicas of that side can join the ISR.
    NeedOnlyALeader,
}

impl Active {
    /// Whether this broker's replica would serve if it were elected now: the broker is active and has current metadata, and the
    /// replica's disk works. The caller checks that the replica has all committed records.
    pub(crate) fn can_lead(&self, broker: NodeId, partition: &Partition) -> bool {
        self.image.is_active(broker) && self.is_healthy_replica(broker, partition)
    }

    /// The same, whether or not the broker is fenced.
    pub(crate) fn is_healthy_replica(&self, broker: NodeId, partition: &Partition) -> bool {
        let index = partition.replicas.iter().position(|replica| *replica == broker);
        let has_disk = match index.map(|index| partition.directories[index]) {
            Some(directory) if !is_online(&self.image, broker, directory) => false,
            Some(directory) if is_known(directory) => !self.is_slow(directory),
            Some(_) | None => self.has_quick_directory(broker),
        };
        has_disk && self.has_current_metadata(broker)
    }

    /// Whether the broker would learn of a new leader. Otherwise it can neither lead nor follow after an election.
    pub(crate) fn has_current_metadata(&self, broker: NodeId) -> bool {
        self.sessions.get(broker).is_some_and(|it| it.metadata.stuck_for < STUCK_AFTER)
    }

    /// Whether the broker's heartbeats show that it has applied the record at `offset`.
    pub(crate) fn has_applied(&self, broker: NodeId, offset: Offset) -> bool {
        self.sessions.get(broker).is_some_and(|it| it.metadata.offset >= offset)
    }

    /// Whether all active brokers have applied the record at `offset`, except those whose metadata is stuck.
    pub(crate) fn is_read_by_all(&self, offset: Offset) -> bool {
        let mut active = self.image.brokers.keys().filter(|id| self.image.is_active(**id));
        active.all(|id| self.has_applied(*id, offset) || !self.has_current_metadata(*id))
    }

    /// The active brokers on which a new replica would not work now.
    pub(crate) fn unhealthy_brokers(&self) -> Vec<NodeId> {
        let is_healthy = |id| self.has_current_metadata(id) && self.has_quick_directory(id);
        let brokers = self.image.brokers.keys().copied();
        brokers.filter(|id| self.image.is_active(*id) && !is_healthy(*id)).collect()
    }

    /// The verdict on a broker, if that has changed since the last call. It is for the log: ask after each heartbeat and each report
    /// of slow directories.
    pub fn new_verdict(&mut self, broker: NodeId) -> Option<Verdict> {
        let registered = self.image.brokers.get(&broker)?;
        let ailment = if self.has_current_metadata(broker) {
            let slow = registered.log_dirs.iter().copied().find(|it| self.is_slow(*it));
            slow.map(Ailment::SlowDirectory)
        } else {
            Some(Ailment::StuckMetadata)
        };
        let before = match ailment {
            Some(ailment) => self.health.told.insert(broker, ailment),
            None => self.health.told.remove(&broker),
        };
        (ailment != before).then(|| ailment.map_or(Verdict::Recovered, Verdict::Avoided))
    }

    /// Notes which of its log directories a registered broker reports as slow.
    pub(crate) fn report_slow_directories(&mut self, broker: NodeId, directories: &[Uuid]) {
        let now = self.now;
        let slow = &mut self.health.slow_directories;
        slow.retain(|_, reports| now.since(reports.last) < REPORT_LASTS);
        let own = self.image.brokers[&broker].log_dirs.iter();
        for directory in own.filter(|it| directories.contains(it)) {
            slow.entry(*directory).or_insert(Reports { first: now, last: now }).last = now;
        }
    }

    /// Whether a broker has just reported this log directory as slow.
    pub(crate) fn is_slow(&self, directory: Uuid) -> bool {
        let reported = self.health.slow_directories.get(&directory);
        reported.is_some_and(|it| self.now.since(it.last) < REPORT_LASTS)
    }

    /// Whether a broker has reported this log directory as slow for `replica.lag.time.max.ms`.
    pub(crate) fn stays_slow(&self, directory: Uuid) -> bool {
        let reported = self.health.slow_directories.get(&directory);
        reported.is_some_and(|it| it.last.since(it.first) >= self.settings.lag_time_max)
    }

    /// Whether the broker has a directory for new replicas that is not slow.
    fn has_quick_directory(&self, broker: NodeId) -> bool {
        let Some(broker) = self.image.brokers.get(&broker) else { return false };
        let cordoned = broker.cordoned_log_dirs.as_deref().unwrap_or_default();
        let mut open = broker.log_dirs.iter().filter(|it| !cordoned.contains(it)).peekable();
        open.peek().is_none() || open.any(|directory| !self.is_slow(*directory))
    }

    /// Called after a heartbeat of an active broker. If its metadata has been stuck for a session, it leaves the ISRs of the
    /// partitions whose leader epoch it cannot know. It keeps its other partitions, because it still serves them.
    pub(crate) fn leave_unknown_leaders(
        &mut self,
        broker: NodeId,
        records: &mut Vec<MetadataRecord>,
    ) {
        if let Some(known_to_all) = self.sessions.lowest_active_offset(&self.image) {
            self.health.leader_changes.forget(known_to_all);
        }
        let metadata = self.sessions.get(broker).expect("its epoch was checked").metadata;
        if metadata.stuck_for < self.settings.session_timeout.max(STUCK_AFTER) {
            return;
        }
        let has_other_leader = |id: &PartitionId| {
            self.image.topics.partition(*id).is_some_and(|partition| {
                partition.isr.contains(&broker)
                    && partition.isr.iter().any(|other| self.can_lead(*other, partition))
            })
        };
        let unknown = self.health.leader_changes.after(metadata.offset);
        let partitions = unknown.filter(has_other_leader).collect();
        self.move_partitions(Mover::Leaves(broker), partitions, records);
    }

    /// Whether `voter` can become the active controller now, and no partition would stop or be offline for longer.
    pub(crate) fn may_hand_over_to(&self, voter: NodeId) -> bool {
        // A successor gives each broker a whole session again, and brokers get no metadata until they have found it. So this
        // controller first fences the brokers that it does not hear, and waits until the others have read that.
        let has_finished = self.is_read_by_all(self.health.last_fencing);
        if !has_finished && !self.may_be_split_from(voter) {
            return false;
        }
        let is_better =
            |other: &NodeId| self.keeps_writable_with(*other, SplitIsrs::MustStayWritable);
        let has_better = self.reached_voters().iter().any(is_better);
        let split =
            if has_better { SplitIsrs::MustStayWritable } else { SplitIsrs::NeedOnlyALeader };
        self.keeps_writable_with(voter, split)
    }

    /// The voters that an active broker reaches.
    fn reached_voters(&self) -> BTreeSet<NodeId> {
        let active = self.image.brokers.keys().filter(|id| self.image.is_active(**id));
        active.filter_map(|id| self.voters_reached_by(*id)).flatten().copied().collect()
    }

    /// `None` for a broker of Apache Kafka or of an older release.
    fn voters_reached_by(&self, broker: NodeId) -> Option<&Vec<NodeId>> {
        self.sessions.get(broker)?.reached_voters.as_ref()
    }

    /// Whether two members of an ISR reach different voters, and none in common. The link between their sites is cut.
    fn is_split(&self, isr: &[NodeId]) -> bool {
        let reports =
            || isr.iter().filter_map(|id| self.voters_reached_by(*id)).filter(|it| !it.is_empty());
        reports().any(|one| reports().any(|other| one.iter().all(|it| !other.contains(it))))
    }

    /// Whether an active broker reaches other voters but not `voter`, or does not tell. Only `voter` would fence that broker.
    fn may_be_split_from(&self, voter: NodeId) -> bool {
        let active = self.image.brokers.keys().filter(|id| self.image.is_active(**id));
        let mut sessions = active.filter_map(|id| self.sessions.get(*id));
        let lacks_voter = |reached: &Vec<NodeId>| !reached.is_empty() && !reached.contains(&voter);
        sessions.any(|it| it.reached_voters.as_ref().is_none_or(lacks_voter))
    }

    /// Whether no partition would stop if `voter` were the active controller. That one fences the brokers that do not reach it.
    fn keeps_writable_with(&self, voter: NodeId, split: SplitIsrs) -> bool {
        let reaches = |broker: NodeId| Some(self.voters_reached_by(broker)?.contains(&voter));
        let keeps_writable = |topic: Uuid, partition: &Partition| {
            // If all replicas are in sync, each side of a cut has its share of the ISR.
            let is_complete = partition.isr.len() == partition.replicas.len();
            let staying = partition.isr.iter().filter(|it| reaches(**it).unwrap_or(is_complete));
            let staying = staying.count();
            let needs_only_leader =
                split == SplitIsrs::NeedOnlyALeader && self.is_split(&partition.isr);
            let needed = if needs_only_leader { 1 } else { self.rules(topic).min_isr.max(1) };
            staying == partition.isr.len() || staying >= needed
        };
        self.image.topics.iter().all(|topic| {
            let mut led = topic.partitions().filter(|(_, it)| it.leader != NodeId::NONE);
            led.all(|(_, partition)| keeps_writable(topic.id, partition))
        })
    }
}
