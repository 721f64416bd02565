//! What the tasks of a flow share: each partition's position, and the open transaction.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use flowstone_types::{Instant, ProducerId, Timestamp};

use crate::gaps::Tombstones;
use crate::progress::Changes;
use crate::records::Progress;
use crate::survey::Surveyed;
use crate::topic_configs::Refused;
use crate::translation::Translation;

/// A topic's name, and the index of a partition.
pub type Name = (String, i32);
/// The leaders of a partition in the source and in the target.
pub type Leaders = (i32, i32);
pub type Shared = Rc<RefCell<Partition>>;

/// What an operator can do with a mirror topic that cannot follow its source.
pub const ADVICE: &str = "Keep the target's topic if you need its records, because it may have their only copy. `flowstone mirror promote --force` makes a mirror topic writable. If you delete it, the mirror copies the source's topic again";

/// Why a selected topic is not copied.
pub struct Refusal {
    pub why: String,
    /// `mirror return` ends it.
    pub awaits_return: bool,
}

#[derive(Default)]
pub struct State {
    /// The topics of which this process has partitions, by their names in the source.
    pub topics: BTreeMap<String, Rc<Surveyed>>,
    /// By their names in the source.
    pub partitions: BTreeMap<Name, Shared>,
    /// The partitions that have both leaders.
    pub lanes: BTreeMap<Leaders, Vec<Shared>>,
    /// The addresses of the source's brokers and of the target's.
    pub addresses: [BTreeMap<i32, String>; 2],
    /// Why selected topics are not copied.
    pub refused_topics: BTreeMap<String, Refusal>,
    /// The configs that were logged as different, by the name of the topic in the target.
    pub differences: BTreeMap<String, Vec<String>>,
    /// The partitions that wait for a comparison before they pass missing offsets.
    pub at_gaps: BTreeSet<Name>,
    /// When the offsets of all groups were last copied.
    pub groups_synced: Option<Timestamp>,
    /// A request has failed, so the metadata must be read again.
    pub is_stale: bool,
    /// Batches that are queued or sent, and not answered.
    pub writes: usize,
    pub transaction: Transaction,
}

impl State {
    /// The partitions of a source's topic that this process has.
    pub fn of_topic(&self, topic: &str) -> impl Iterator<Item = &Shared> + use<'_> {
        self.partitions.range((topic.to_owned(), 0)..=(topic.to_owned(), i32::MAX)).map(|it| it.1)
    }

    /// Whether it has some, and all follow the source. Otherwise the source may be restored or created again, so the copy gets
    /// no config that deletes records, and no new reader.
    pub fn follows(&self, topic: &str) -> bool {
        self.topics.contains_key(topic) && self.of_topic(topic).all(|it| it.borrow().follows())
    }

    /// Whether only a missing permission keeps its partitions from following the source.
    pub fn is_locked_out(&self, topic: &str) -> bool {
        let all = || self.of_topic(topic).map(|it| it.borrow());
        all().any(|it| it.problem.is_some())
            && all().all(|it| it.problem.is_none() || it.lacks_permission)
    }
}

/// The transactional producer of `mode = copy`.
#[derive(Default)]
pub struct Transaction {
    /// `None` until older producers are fenced and their progress is read.
    pub producer: Option<(ProducerId, i16)>,
    /// The committed progress, by names in the source.
    pub progress: Changes,
    /// Partitions of the target that the coordinator has added.
    pub added: BTreeSet<Name>,
    /// Partitions of the target for which lanes wait.
    pub wanted: BTreeSet<Name>,
    /// There is something to commit.
    pub has_work: bool,
    /// No further write may begin.
    pub is_ending: bool,
    /// It is unknown which records the target has, so the transaction must be aborted.
    pub must_abort: bool,
    /// Counts the changes for which lanes wait.
    pub version: u64,
}

impl Transaction {
    /// Whether lanes may write.
    pub const fn is_open(&self) -> bool {
        self.producer.is_some() && !self.is_ending && !self.must_abort
    }
}

/// A place in the source's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The next offset.
    pub offset: i64,
    /// The leader epoch of the batch before it, or -1. The source uses it to report a truncation.
    pub epoch: i32,
    /// The identity of that batch, if it is known. A source that is restored from a snapshot uses its epochs again.
    pub batch: Option<u32>,
}

impl Position {
    /// Nothing is known of the batch before it.
    pub const fn at(offset: i64) -> Self {
        Self { offset, epoch: -1, batch: None }
    }
}

pub struct Partition {
    /// As the last survey has found it.
    pub topic: Rc<Surveyed>,
    pub index: i32,
    pub leaders: Leaders,
    /// When its lane asks the target where to continue. `None` while the partition is copied.
    pub resume_at: Option<Instant>,
    /// Grows whenever the partition pauses. A fetch of an older generation is discarded.
    pub generation: u64,
    /// Why it is stopped.
    pub problem: Option<String>,
    /// Whether that problem is a missing permission.
    pub lacks_permission: bool,
    /// The next fetch.
    pub read: Position,
    /// The end of the last write. It is below `read` if the source has deleted the offsets between.
    pub sent_end: i64,
    /// The target has everything before it. `None` until the target has told.
    pub copied: Option<Position>,
    /// `mode = exact`: where this process has begun to read. An empty target cannot tell that.
    pub began: Option<Position>,
    /// Batches that are queued or sent, and not answered.
    pub writes: usize,
    /// `None` until the partition is written in the producer's current epoch.
    pub producing: Option<Producing>,
    pub translation: Translation,
    /// `mode = copy`: the target has refused a batch as too large, so no batch is sent as it was read.
    pub splits_batches: bool,
    pub refused: Refused,
    pub tombstones: Tombstones,
    pub lag: Lag,
}

/// A partition within the open transaction.
pub struct Producing {
    /// The next sequence number.
    pub sequence: i32,
    /// The progress of the acknowledged records, which the next commit stores.
    pub acked: Progress,
    pub acked_sequence: i32,
    /// The target has refused a batch. It must refuse the later batches too.
    pub is_refused: bool,
    /// The acknowledged records that are not committed.
    pub runs: Translation,
}

#[derive(Default)]
pub struct Lag {
    /// The source's end offset, and when it was seen, in ms since 1970.
    pub source_end: Option<(i64, i64)>,
    /// The target has all records that were written before this time. `None` until a write or the source has told.
    pub complete_ms: Option<i64>,
    /// When this process began to copy the partition.
    pub since_ms: i64,
    /// The offsets and bytes that were read. Their ratio estimates the lag in bytes.
    pub read: (u64, u64),
    /// The records and bytes that the target has acknowledged.
    pub written: (u64, u64),
    /// The records that a field rule has dropped.
    pub dropped: u64,
}

impl Partition {
    pub fn new(topic: Rc<Surveyed>, index: i32, now_ms: i64) -> Self {
        Self {
            topic,
            index,
            leaders: (-1, -1),
            resume_at: Some(Instant(0)),
            generation: 0,
            problem: None,
            lacks_permission: false,
            read: Position::at(0),
            sent_end: 0,
            copied: None,
            began: None,
            writes: 0,
            producing: None,
            translation: Translation::default(),
            splits_batches: false,
            refused: Refused::default(),
            tombstones: Tombstones::default(),
            lag: Lag { since_ms: now_ms, ..Lag::default() },
        }
    }

    /// Discards what was read and not sent. After `pause`, the partition continues where the target is.
    pub fn pause(&mut self, now: Instant, pause: Duration) {
        self.generation += 1;
        self.resume_at = Some(now.after(pause).max(self.resume_at.unwrap_or(now)));
    }

    /// Whether its last comparison has shown that the source continues the copy.
    pub const fn follows(&self) -> bool {
        self.resume_at.is_none() && self.problem.is_none()
    }

    /// Whether the lane of these leaders may fetch it.
    pub fn is_copied_by(&self, leaders: Leaders) -> bool {
        self.resume_at.is_none() && self.leaders == leaders
    }

    /// Its name in the source.
    pub fn name(&self) -> Name {
        (self.topic.source.name.clone(), self.index)
    }

    pub fn target_name(&self) -> Name {
        (self.topic.name.clone(), self.index)
    }

    /// Notes the source's end offset.
    pub fn source_ends_at(&mut self, end: i64, now_ms: i64) {
        self.lag.source_end = Some((end, now_ms));
        if self.copied.is_some_and(|copied| copied.offset >= end) {
            self.lag.complete_ms = Some(now_ms);
            self.tombstones.complete_at(now_ms);
        }
    }

    /// Counts the offsets without records for the target as acknowledged, once all writes before them are.
    /// Returns whether there is progress to commit.
    pub fn settle(&mut self) -> bool {
        let Some(producing) = &mut self.producing else { return false };
        if self.writes == 0 && !producing.is_refused {
            producing.acked.next = self.read;
        }
        self.copied != Some(producing.acked.next)
    }
}
