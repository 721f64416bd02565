//! The segments of one partition in the store, compared with the leader's log.
//!
//! The cluster keeps running. So the local start is asked before the listing, which then has all earlier offsets. The log
//! start is asked afterwards, so that a segment that expires meanwhile is not missed.

use std::collections::{BTreeMap, VecDeque};

use flowstone_objects::ObjectError;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::spawn;
use flowstone_segments::{Decoder, Manifest, Object, Part, SegmentId, StartMarker, names};
use flowstone_tiering::{Condition, LeaderView, Reconciliation, StoredUpload, Summary, reconcile};
use flowstone_types::{Offset, PartitionId};
use flowstone_wire::tiered::TieredPartition;

use super::contents::{Contents, Fault};
use super::leader::{self, LeaderLog};
use super::store::Store;
use crate::client::{Cluster, Topic};
use crate::failure::Failure;
use crate::survey;

/// Segments that are read at once. Each holds a few pieces of 4 MiB.
const SEGMENTS_AT_ONCE: usize = 16;

/// How much of each segment is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Manifests,
    AllBytes,
}

/// One upload.
pub struct Segment {
    pub id: SegmentId,
    pub manifest: Option<Manifest>,
    pub fault: Option<Fault>,
}

/// One partition.
pub struct Inventory {
    pub id: PartitionId,
    pub prefix: String,
    /// In the order of their ids.
    pub segments: Vec<Segment>,
    pub markers: Vec<StartMarker>,
    pub log: LeaderLog,
    pub local_start: Offset,
    /// What the leader has told before the listing.
    pub told: TieredPartition,
}

/// The listed size of each object, in the order of [`Part::ALL`].
type Sizes = [Option<u64>; 3];

impl Inventory {
    /// Fails with an `ObjectError` of the store, or a `Failure` of the cluster.
    pub async fn take(
        store: &Store,
        cluster: &mut Cluster,
        topic: &Topic,
        index: i32,
        depth: Depth,
    ) -> anyhow::Result<Self> {
        let local_start = leader::offset(cluster, &topic.name, index, survey::LOCAL_START)?;
        let leader = topic.partition(index).map_or(-1, |it| it.leader);
        // Apache Kafka does not tell this, and the user may lack Describe on the cluster.
        let told =
            survey::tiered_partitions(cluster, &[leader]).remove(&(topic.name.clone(), index));
        let id = PartitionId { topic: topic.id, index };
        let stored = Self::without_log(store, &topic.name, id, depth).await?;
        let log = LeaderLog::ask(cluster, &topic.name, index)?;
        Ok(Self { log, local_start, told: told.unwrap_or_default(), ..stored })
    }

    /// Reads the segments of a partition, and lists its start markers. The cluster may lack the partition.
    pub async fn without_log(
        store: &Store,
        topic: &str,
        partition: PartitionId,
        depth: Depth,
    ) -> Result<Self, ObjectError> {
        let prefix = names::partition_prefix(topic, partition);
        let mut listed = BTreeMap::<SegmentId, Sizes>::new();
        let mut markers = Vec::new();
        for object in store.objects.list_all(&prefix).await? {
            match names::parse_key(&object.key) {
                Some((_, _, Object::Segment(segment, part))) => {
                    listed.entry(segment).or_default()[part as usize] = Some(object.bytes);
                }
                Some((_, _, Object::Start(marker))) => markers.push(marker),
                None => {}
            }
        }
        let mut reads = listed.into_iter().map(|(id, sizes)| {
            let store = store.clone();
            let prefix = prefix.clone();
            let (done, read) = oneshot();
            spawn(async move {
                let mut segment = Segment { id, manifest: None, fault: None };
                segment.fault = segment.read(&store, &prefix, partition, sizes, depth).await.err();
                drop(done.send(segment));
            });
            read
        });
        let mut under_way: VecDeque<_> = reads.by_ref().take(SEGMENTS_AT_ONCE).collect();
        let mut segments = Vec::new();
        while let Some(read) = under_way.pop_front() {
            match read.await.expect("each task sends its segment") {
                Segment { fault: Some(Fault::Store(error)), .. } => return Err(error),
                segment => segments.push(segment),
            }
            under_way.extend(reads.next());
        }
        let log = LeaderLog::EMPTY;
        let local_start = Offset::ZERO;
        let told = TieredPartition::default();
        Ok(Self { id: partition, prefix, segments, markers, log, local_start, told })
    }

    /// What the leader decides by, too.
    pub fn reconcile(&self) -> Reconciliation {
        self.reconcile_with(|segment| Some(self.condition(segment)))
    }

    /// The same, if the missing key pairs were there.
    pub fn reconcile_unlocked(&self) -> Reconciliation {
        let is_locked = |it: &Segment| matches!(it.fault, Some(Fault::Key(_)));
        self.reconcile_with(|it| {
            Some(if is_locked(it) { Condition::Sound } else { self.condition(it) })
        })
    }

    /// Those of these segments without which the log loses no record. A segment's records end where the next one begins, if its
    /// manifest cannot be read.
    pub fn dispensable(&self, ids: &[SegmentId]) -> Vec<SegmentId> {
        let rest = self.reconcile_with(|it| (!ids.contains(&it.id)).then(|| self.condition(it)));
        let is_dispensable = |id: &SegmentId| {
            let end = match self.manifest(*id).map(Summary::of) {
                Some(summary) => self.log.history().agrees_until(&summary).unwrap_or(id.start),
                None => self
                    .segments
                    .iter()
                    .map(|it| it.id.start)
                    .find(|it| *it > id.start)
                    .unwrap_or(self.local_start),
            };
            rest.hole_in(&(id.start..end.min(self.local_start))).is_none()
        };
        ids.iter().copied().filter(is_dispensable).collect()
    }

    pub fn manifest(&self, id: SegmentId) -> Option<&Manifest> {
        let at = self.segments.binary_search_by_key(&id, |it| it.id).ok()?;
        self.segments[at].manifest.as_ref()
    }

    /// The name of a segment's `.log` object.
    pub fn name_of(&self, id: SegmentId) -> String {
        id.key(&self.prefix, Part::Log)
    }

    /// The first offset that the store has not deleted.
    pub fn first_offset(&self) -> Offset {
        let first = self.segments.iter().find(|it| it.manifest.is_some()).map(|it| it.id.start);
        first.unwrap_or(Offset::ZERO).max(self.marked_start())
    }

    /// Whether the store has records that the log has deleted, and no marker of that deletion.
    pub fn has_unmarked_deleted_records(&self) -> bool {
        let mut manifests = self.segments.iter().filter_map(|it| it.manifest.as_ref());
        let first = self.first_offset();
        first < self.log.start && manifests.any(|it| it.metadata.end > first)
    }

    /// The offset below which a leader has deleted the records.
    pub fn marked_start(&self) -> Offset {
        self.markers.iter().map(|it| it.offset).max().unwrap_or(Offset::ZERO)
    }

    /// Whether the leader still has the epochs that it had at the listing, and has skipped no offsets.
    pub fn has_same_history(&self, cluster: &mut Cluster, topic: &str) -> Result<bool, Failure> {
        let now = LeaderLog::ask(cluster, topic, self.id.index)?;
        Ok((now.epoch, now.epochs.last()) == (self.log.epoch, self.log.epochs.last()))
    }

    /// Deletes segments. A manifest goes last, so that an interrupted run can be repeated.
    pub async fn delete(&self, store: &Store, ids: &[SegmentId]) -> Result<(), ObjectError> {
        assert!(self.dispensable(ids) == ids, "the log needs none of these segments");
        let keys = ids.iter().flat_map(|id| Part::ALL.map(|part| id.key(&self.prefix, part)));
        Box::pin(store.objects.delete(&keys.collect::<Vec<_>>())).await
    }

    /// Deletes the markers of another copy of the cluster, before this one takes them for its own.
    pub async fn delete_markers(
        &self,
        store: &Store,
        markers: &[StartMarker],
    ) -> Result<(), ObjectError> {
        let keys: Vec<_> = markers.iter().map(|it| it.key(&self.prefix)).collect();
        Box::pin(store.objects.delete(&keys)).await
    }

    fn condition(&self, segment: &Segment) -> Condition {
        match segment.fault {
            _ if self.told.different.contains(&segment.id.id) => Condition::Different,
            None => Condition::Sound,
            Some(Fault::Incomplete(_) | Fault::Store(_)) => Condition::Incomplete,
            Some(Fault::Damaged(..) | Fault::Key(_)) => Condition::Unusable,
        }
    }

    /// Segments without a condition are left out.
    fn reconcile_with(&self, condition: impl Fn(&Segment) -> Option<Condition>) -> Reconciliation {
        let summaries: Vec<_> =
            self.segments.iter().map(|it| it.manifest.as_ref().map(Summary::of)).collect();
        let stored = self.segments.iter().zip(&summaries).filter_map(|(segment, summary)| {
            Some(StoredUpload {
                id: segment.id,
                summary: summary.as_ref(),
                condition: condition(segment)?,
            })
        });
        let view = LeaderView {
            start: self.log.start,
            local_start: self.local_start,
            uploaded_end: Offset(self.told.tiered_end),
            history: self.log.history(),
            epoch: self.log.epoch,
            expired_before: None,
        };
        reconcile(&view, &stored.collect::<Vec<_>>(), &self.markers)
    }
}

impl Segment {
    /// Reads its manifest, and checks the other objects.
    async fn read(
        &mut self,
        store: &Store,
        prefix: &str,
        partition: PartitionId,
        sizes: Sizes,
        depth: Depth,
    ) -> Result<(), Fault> {
        let size = |part: Part| sizes[part as usize].ok_or(Fault::Incomplete(part));
        let part = Part::Manifest;
        size(part)?;
        let bytes = Box::pin(store.objects.get(&self.id.key(prefix, part), None)).await;
        let bytes = bytes.map_err(|error| Fault::of_call(part, error))?;
        let manifest = Manifest::parse_of(&bytes, partition, self.id);
        let manifest = &*self.manifest.insert(manifest.map_err(Fault::damaged(part))?);
        for (part, stated) in manifest.object_bytes() {
            let bytes = size(part)?;
            if bytes != stated {
                let why = format!("it has {bytes} bytes, and its manifest states {stated}");
                return Err(Fault::Damaged(part, why));
            }
        }
        let decoder = Decoder::new(manifest, &store.keyring).map_err(Fault::Key)?;
        if depth == Depth::Manifests {
            return Ok(());
        }
        Contents { objects: &store.objects, prefix, manifest, decoder }.check().await
    }
}
