//! The segments of one partition in the store, compared with the leader's log.
//!
//! The cluster keeps running. So the local start is asked before the listing, which then has all earlier offsets. The log
//! start is asked afterwards, so that a segment that expires meanwhile is not missed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use flowstone_objects::ObjectError;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::spawn;
use flowstone_segments::{Decoder, Manifest, Object, Part, SegmentId, names};
use flowstone_tiering::{History, Summary};
use flowstone_types::{Offset, PartitionId};

use super::contents::{Contents, Fault};
use super::leader::{self, LeaderLog};
use super::store::Store;
use crate::client::{Cluster, Topic};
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
    pub log: LeaderLog,
    pub local_start: Offset,
}

/// What the store has from the log start on.
#[derive(Default)]
pub struct Coverage<'a> {
    /// Each begins and ends later than the one before it.
    pub segments: Vec<&'a Manifest>,
    pub holes: Vec<Range<Offset>>,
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
        let id = PartitionId { topic: topic.id, index };
        let prefix = names::partition_prefix(&topic.name, id);
        let segments = segments(store, &prefix, id, depth).await?;
        let log = LeaderLog::ask(cluster, &topic.name, index)?;
        Ok(Self { id, prefix, segments, log, local_start })
    }

    /// Holes are looked for up to the last segment, and at least up to `until`.
    pub fn coverage(&self, until: Offset) -> Coverage<'_> {
        let history = History { epochs: &self.log.epochs, end: self.log.end };
        let sound =
            self.segments.iter().filter(|it| matches!(it.fault, None | Some(Fault::Key(_))));
        let mut counting: Vec<_> = sound
            .filter_map(|it| it.manifest.as_ref())
            .filter_map(|it| {
                Some((it.metadata.segment.start..history.agrees_until(&Summary::of(it))?, it))
            })
            .filter(|(offsets, _)| !offsets.is_empty())
            .collect();
        counting.sort_by_key(|(offsets, _)| (offsets.start, Reverse(offsets.end)));
        let (mut coverage, mut reached) = (Coverage::default(), self.log.start);
        for (offsets, manifest) in counting {
            if offsets.end > reached {
                coverage.holes.push(reached..offsets.start);
                coverage.segments.push(manifest);
                reached = offsets.end;
            }
        }
        coverage.holes.push(reached..until);
        coverage.holes.retain(|hole| !hole.is_empty());
        coverage
    }
}

/// Reads the segments below a partition's prefix, in the order of their ids.
pub async fn segments(
    store: &Store,
    prefix: &str,
    partition: PartitionId,
    depth: Depth,
) -> Result<Vec<Segment>, ObjectError> {
    let mut listed = BTreeMap::<SegmentId, Sizes>::new();
    for object in Box::pin(store.objects.list_all(prefix, None)).await? {
        if let Some((_, _, Object::Segment(segment, part))) = names::parse_key(&object.key) {
            listed.entry(segment).or_default()[part as usize] = Some(object.bytes);
        }
    }
    let reader =
        Rc::new(Reader { store: store.clone(), prefix: prefix.to_owned(), partition, depth });
    let mut reads = listed.into_iter().map(|(id, sizes)| {
        let (reader, (done, read)) = (Rc::clone(&reader), oneshot::<Segment>());
        spawn(async move { drop(done.send(reader.read(id, sizes).await)) });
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
    Ok(segments)
}

struct Reader {
    store: Store,
    prefix: String,
    partition: PartitionId,
    depth: Depth,
}

impl Reader {
    async fn read(&self, id: SegmentId, sizes: Sizes) -> Segment {
        match self.manifest(id, sizes).await {
            Ok(manifest) => {
                let fault = self.check(&manifest, sizes).await.err();
                Segment { id, manifest: Some(manifest), fault }
            }
            Err(fault) => Segment { id, manifest: None, fault: Some(fault) },
        }
    }

    async fn manifest(&self, id: SegmentId, sizes: Sizes) -> Result<Manifest, Fault> {
        let part = Part::Manifest;
        sizes[part as usize].ok_or(Fault::Incomplete(part))?;
        let bytes = Box::pin(self.store.objects.get(&id.key(&self.prefix, part), None)).await;
        let bytes = bytes.map_err(|error| Fault::of_call(part, error))?;
        Manifest::parse_of(&bytes, self.partition, id).map_err(Fault::damaged(part))
    }

    async fn check(&self, manifest: &Manifest, sizes: Sizes) -> Result<(), Fault> {
        for (part, stated) in manifest.object_bytes() {
            let bytes = sizes[part as usize].ok_or(Fault::Incomplete(part))?;
            if bytes != stated {
                return Err(Fault::Damaged(
                    part,
                    format!("it has {bytes} bytes, and its manifest states {stated}"),
                ));
            }
        }
        let decoder = Decoder::new(manifest, &self.store.keyring).map_err(Fault::Key)?;
        if self.depth == Depth::Manifests {
            return Ok(());
        }
        Contents { objects: &self.store.objects, prefix: &self.prefix, manifest, decoder }
            .check()
            .await
    }
}
