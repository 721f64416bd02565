//! The faults of the store, and the rules for its objects:
//!
//! - Only decided records are uploaded.
//! - A record leaves a broker only if the store has all three objects of a segment with that offset and epoch.
//! - A segment is deleted only below a start marker, with its topic, after tiered storage was turned off, or once it has
//!   expired in a lost history.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::BatchHeader;
use flowstone_broker::ReplicaState;
use flowstone_bucket::{Bucket, Fault, Request};
use flowstone_runtime::{now, random_u64, wall_clock};
use flowstone_segments::{Manifest, Object, Part, SegmentId, SegmentMetadata, names};
use flowstone_store::Log;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId};

use super::twin::{Retention, Twins};
use crate::scenarios::cluster::races::{Cluster, one_of};

/// How long a request to a hanging store takes, at most.
pub const HANGS_MS_MAX: u64 = 3_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    Good,
    Flaky,
    Refusing,
    /// Requests take effect long after their clients have given up.
    Hanging,
}

pub struct Store {
    pub bucket: Rc<Bucket>,
    cluster: Rc<Cluster>,
    twins: Rc<RefCell<Twins>>,
    health: Cell<Health>,
    /// When a request has last got a fault.
    failed_at: Cell<Option<Instant>>,
    /// Each manifest that has arrived, with its topic.
    uploads: RefCell<BTreeMap<SegmentId, (String, SegmentMetadata)>>,
    /// The whole segments whose deletion has begun.
    deleted: RefCell<BTreeSet<SegmentId>>,
}

impl Store {
    pub fn new(cluster: &Rc<Cluster>, twins: &Rc<RefCell<Twins>>) -> Rc<Self> {
        let cluster = Rc::clone(cluster);
        let twins = Rc::clone(twins);
        let store = Rc::new(Self {
            bucket: Bucket::new(),
            cluster,
            twins,
            health: Cell::new(Health::Good),
            failed_at: Cell::new(None),
            uploads: RefCell::default(),
            deleted: RefCell::default(),
        });
        let weak = Rc::downgrade(&store);
        store.bucket.on_request(move |request| {
            let store = weak.upgrade()?;
            let fault = store.fault();
            if fault.is_some() {
                store.failed_at.set(Some(now()));
            }
            store
                .cluster
                .control
                .note(format_args!("{} {}: {fault:?}", request.method, request.key));
            store.check(request);
            fault
        });
        store
    }

    /// Listings are late until the faults of the cluster have ended.
    pub fn set(&self, health: Health) {
        let late = Duration::from_millis(if self.cluster.is_running.get() {
            one_of(&[0, 0, 300, 3_000])
        } else {
            0
        });
        self.cluster
            .control
            .note(format_args!("the store is {health:?}, and lists up to {late:?} late"));
        self.health.set(health);
        self.bucket.lists_late.set(late);
        self.bucket.page_keys.set(one_of(&[7, 20, 1_000]));
    }

    fn fault(&self) -> Option<Fault> {
        let delay = |ms_min: u64, ms_max: u64| {
            Fault::Delay(Duration::from_millis(ms_min + random_u64() % (ms_max - ms_min)))
        };
        Some(match (self.health.get(), random_u64() % 30) {
            (Health::Refusing, _) => Fault::error(403, "AccessDenied"),
            (Health::Hanging, _) | (Health::Flaky, 0) => delay(500, HANGS_MS_MAX),
            (Health::Flaky, 1) => Fault::error(500, "InternalError"),
            (Health::Flaky, 2) => Fault::LoseRequest,
            (Health::Flaky, 3) => Fault::LoseResponse,
            (Health::Flaky, 4) => Fault::Cut,
            (Health::Flaky, 5) => Fault::IgnoreRange,
            (Health::Flaky, 6..12) => delay(1, 100),
            _ => return None,
        })
    }

    fn check(&self, request: &Request) {
        let Some((topic, id, Object::Segment(segment, part))) = names::parse_key(&request.key)
        else {
            return;
        };
        let twins = self.twins.borrow();
        if request.method == "PUT" && part == Part::Manifest {
            let it = Manifest::parse_of(&request.body, id, segment)
                .expect("a broker writes valid manifests")
                .metadata;
            self.cluster.control.note(format_args!(
                "node {} uploads {topic} up to {}: {:?}",
                it.broker, it.end, it.epochs
            ));
            assert!(
                twins.of[&id].states[&it.broker].iter().any(|state| it.end <= state.stable),
                "undecided records are uploaded: {it:?}"
            );
            self.uploads.borrow_mut().insert(segment, (topic.to_owned(), it));
        } else if request.method == "DELETE"
            && let Some((_, it)) = self.uploads.borrow().get(&segment)
            && self.has(topic, it)
        {
            let is_marked = self.bucket.objects.borrow().keys().filter(|key| key.contains("/start-")).any(|key| {
                matches!(names::parse_key(key), Some((_, of, Object::Start(marker))) if of == id && marker.offset >= it.end)
            });
            let is_deleted = self.cluster.partition(topic).is_none_or(|(current, _)| current != id);
            let has_expired = matches!(twins.retention, Retention::Ms(most) if wall_clock().0 - it.max_timestamp.0 >= most)
                && twins.of[&id].has_lost(it);
            assert!(
                is_marked || is_deleted || has_expired || twins.disabled.contains(topic),
                "a segment is deleted without a record of that: {it:?}"
            );
            self.deleted.borrow_mut().insert(segment);
        }
    }

    /// Checks that the store has what a replica lacks.
    pub fn check_copies(&self, node: NodeId, state: ReplicaState, log: &Log) {
        let twins = self.twins.borrow();
        let topic = &**log.topic();
        let uploads = self.uploads.borrow();
        let mut at = twins.of[&state.id].highest_start;
        while at < state.local_start {
            let mut copies =
                uploads.values().filter(|(_, it)| contains(it, state.id, at, log.epoch_of(at)));
            // The rule for deletions judges those that are gone again.
            let copy = copies
                .find(|(_, it)| self.has(topic, it) || self.deleted.borrow().contains(&it.segment));
            let Some((_, copy)) = copy else {
                panic!("node {node} lacks offset {at} of {topic}, which has no copy: {state:?}")
            };
            while contains(copy, state.id, at, log.epoch_of(at)) {
                at = at.plus(1);
            }
        }
    }

    /// Whether a record was ever uploaded.
    pub fn has_had(&self, id: PartitionId, offset: Offset, epoch: LeaderEpoch) -> bool {
        self.uploads.borrow().values().any(|(_, it)| contains(it, id, offset, epoch))
    }

    /// Whether each listing `since` that time has had a whole segment with this batch.
    pub fn has_listed(&self, id: PartitionId, batch: &BatchHeader, since: Instant) -> bool {
        let objects = self.bucket.objects.borrow();
        self.uploads.borrow().values().any(|(topic, it)| {
            let is_listed = |part| {
                let key = it.segment.key(&names::partition_prefix(topic, id), part);
                objects.get(&key).is_some_and(|object| object.listed_from <= since)
            };
            contains(it, id, batch.base_offset, batch.leader_epoch)
                && Part::ALL.into_iter().all(is_listed)
        })
    }

    /// Whether a broker may take the store for unavailable now.
    pub fn may_seem_down(&self) -> bool {
        let hang = Duration::from_millis(HANGS_MS_MAX);
        self.failed_at.get().is_some_and(|at| now().since(at) <= hang)
            || self.health.get() != Health::Good
    }

    /// `flowstone tiered discard`, for a log whose first record is of this epoch.
    pub fn discard(&self, id: PartitionId, first: LeaderEpoch) {
        let uploads = self.uploads.borrow();
        self.bucket.objects.borrow_mut().retain(|key, _| match names::parse_key(key) {
            Some((_, of, Object::Segment(segment, _))) if of == id => uploads
                .get(&segment)
                .is_none_or(|(_, it)| it.epochs.iter().any(|(epoch, _)| *epoch >= first)),
            Some((_, of, Object::Start(marker))) if of == id => marker.epoch >= first,
            _ => true,
        });
    }

    /// The segments that have all their objects, each with its topic.
    pub fn segments(&self) -> Vec<(String, SegmentMetadata)> {
        self.uploads.borrow().values().filter(|(topic, it)| self.has(topic, it)).cloned().collect()
    }

    fn has(&self, topic: &str, it: &SegmentMetadata) -> bool {
        let prefix = names::partition_prefix(topic, it.partition);
        Part::ALL
            .into_iter()
            .all(|part| self.bucket.objects.borrow().contains_key(&it.segment.key(&prefix, part)))
    }
}

fn contains(it: &SegmentMetadata, id: PartitionId, offset: Offset, epoch: LeaderEpoch) -> bool {
    it.partition == id
        && offset < it.end
        && it
            .epochs
            .iter()
            .rfind(|(_, first)| *first <= offset)
            .is_some_and(|(own, _)| *own == epoch)
}
