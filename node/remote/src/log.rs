//! The remote side of one replica. All of it is derived from the store, so a move to another shard or disk loses nothing.

use crate::admission::Admission;
use crate::error::RemoteError;
use crate::peers::{Answers, Peers, Question};
use crate::read::TimeBound;
use crate::reconciliation::Findings;
use crate::tier::Tier;
use crate::unconfirmed::CONFIRMED;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_base::settings::TopicSettings;
use flowstone_log::{ProducerState, RemotePart};
use flowstone_runtime::local::{Notify, Receiver, Semaphore};
use flowstone_runtime::{guarded_clock, now};
use flowstone_segments::{Part, SegmentId, names};
use flowstone_store::Log;
use flowstone_tiering::{Catalogue, Extent, History, LocalSegments, RemoteSegment, Verdict};
use flowstone_types::{Instant, LeaderEpoch, Offset, PartitionId, Uuid};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// The most segments that a status names. `flowstone tiered discard` can be repeated for the others.
const DIFFERENT_MAX: usize = 10_000;

/// What a [`RemoteLog`] asks of its replica.
pub trait Leadership {
    /// The leader epoch, if this broker leads.
    fn led_epoch(&self) -> Option<LeaderEpoch>;
    /// Whether this broker leads, and all replicas are in sync.
    fn is_fully_replicated(&self) -> bool;
    /// Whether the in-sync replicas confirm by `until` that this broker leads.
    fn confirm(self: Rc<Self>, until: Instant) -> Pin<Box<dyn Future<Output = bool>>>;
    /// Asks other replicas for an offset.
    fn ask_peers(&self, peers: Peers, question: Question) -> Receiver<Answers>;
    /// Empties this leader's log, and continues behind `part`, where the producers had this state.
    fn continue_behind(&self, part: RemotePart, producers: ProducerState);
    /// Aborts the open transactions, and has all replicas forget the producers.
    fn forget_producers(&self) -> Result<(), Refusal>;
}

/// What a leader knows of its remote segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct Status {
    /// The offset after the last tiered record.
    pub tiered_end: Option<Offset>,
    /// Bytes of batches from the log start on. Each offset counts once.
    pub bytes: u64,
    /// Their segments.
    pub segments: u64,
    /// Whether all segments are counted.
    pub is_complete: bool,
    /// Bytes that wait for their upload.
    pub copy_lag_bytes: u64,
    /// Their segments.
    pub copy_lag_segments: u64,
    /// Bytes that wait for their deletion.
    pub delete_lag_bytes: u64,
    /// Their segments.
    pub delete_lag_segments: u64,
}

/// What a replica has found out in one role and under one setting. A change of either begins anew.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub term: Term,
    /// Where the next upload continues.
    pub tiered_end: Option<Offset>,
    pub extent: Option<Extent>,
    /// See [`RemoteLog::is_off`].
    pub is_off: bool,
}

/// A replica's role and setting.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Term {
    pub led_epoch: Option<LeaderEpoch>,
    pub is_tiered: bool,
    /// Tiered storage was turned off with `remote.log.delete.on.disable` (KIP-950).
    pub deletes_all: bool,
    /// Nothing is uploaded or deleted: see [`Tier::may_change`].
    pub is_read_only: bool,
}

/// The remote segments of one replica.
pub struct RemoteLog {
    /// The tiered storage of its shard.
    pub tier: Rc<Tier>,
    /// Its partition.
    pub id: PartitionId,
    /// The topic's name.
    pub topic: Arc<str>,
    /// No other one of the shard has this number.
    pub number: u64,
    pub(crate) prefix: String,
    pub(crate) started: Instant,
    pub(crate) replica: Weak<dyn Leadership>,
    pub(crate) catalogue: RefCell<Catalogue>,
    /// Held by the task that lists, or reads manifests, for the catalogue.
    pub(crate) looking: Semaphore,
    pub(crate) is_cache_read: Cell<bool>,
    /// Until then, an offset without a segment causes no new search.
    pub(crate) next_search: Cell<Instant>,
    /// Old temporary objects.
    pub(crate) leftovers: RefCell<Vec<String>>,
    pub(crate) progress: Cell<Progress>,
    pub(crate) admission: RefCell<Admission>,
    /// Whether the operator has given up records of the store since the last comparison: by an unclean election, or by turning tiered
    /// storage off.
    pub(crate) is_loss_accepted: Cell<bool>,
    /// From this offset on, the log has taken records that were not compared with the store.
    pub(crate) unconfirmed_from: Cell<Offset>,
    /// What its file says. `None` until that is read.
    pub(crate) stored_unconfirmed: Cell<Option<Offset>>,
    /// The epoch in which this leader has continued behind the store's end, until it takes records.
    pub(crate) continued_in: Cell<Option<LeaderEpoch>>,
    pub(crate) findings: RefCell<Findings>,
    /// Whether the next reconciliation is due at once.
    pub(crate) is_suspect: Cell<bool>,
    /// The end and the time of an upload that no listing may have shown yet.
    pub(crate) unlisted: Cell<Option<(Offset, Instant)>>,
    /// Whether this replica has led since tiered storage was turned off.
    pub(crate) led_at_end: Cell<bool>,
    pub(crate) time_bound: Cell<Option<TimeBound>>,
    pub(crate) changed: Notify,
    /// The tasks that keep failing, each with its last error.
    pub(crate) failing: RefCell<BTreeMap<&'static str, RemoteError>>,
    /// The memory of the catalogue, as it was last counted.
    memory: RefCell<Held>,
    log: RefCell<Weak<Log>>,
}

impl RemoteLog {
    /// Starts the work of a replica. It keeps neither the log nor the replica alive.
    pub fn start(tier: &Rc<Tier>, log: &Rc<Log>, replica: Weak<dyn Leadership>) -> Rc<Self> {
        let remote = Rc::new(Self {
            tier: Rc::clone(tier),
            id: log.id(),
            topic: Arc::clone(log.topic()),
            number: tier.next_number.replace(tier.next_number.get() + 1),
            prefix: names::partition_prefix(log.topic(), log.id()),
            started: now(),
            replica,
            catalogue: RefCell::default(),
            looking: Semaphore::new(1),
            is_cache_read: Cell::new(false),
            next_search: Cell::default(),
            leftovers: RefCell::default(),
            progress: Cell::default(),
            admission: RefCell::new(Admission::Open),
            is_loss_accepted: Cell::new(false),
            unconfirmed_from: Cell::new(CONFIRMED),
            stored_unconfirmed: Cell::new(None),
            continued_in: Cell::new(None),
            findings: RefCell::default(),
            is_suspect: Cell::new(false),
            unlisted: Cell::new(None),
            led_at_end: Cell::new(false),
            time_bound: Cell::new(None),
            changed: Notify::new(),
            failing: RefCell::default(),
            memory: RefCell::new(Held::none(&tier.catalogues)),
            log: RefCell::new(Rc::downgrade(log)),
        });
        remote.spawn_tasks();
        remote
    }

    /// The replica's role, configs, segments or log start have changed.
    pub fn wake(&self) {
        self.changed.notify_all();
    }

    /// Ends its work.
    pub fn close(&self) {
        self.log.take();
        self.wake();
    }

    /// The local log. It must not be held during a call to the store.
    pub fn log(&self) -> Result<Rc<Log>, RemoteError> {
        self.log.borrow().upgrade().filter(|_| !self.tier.is_stopping()).ok_or(RemoteError::Closed)
    }

    /// The name of an object of a segment.
    pub fn key(&self, segment: &RemoteSegment, part: Part) -> String {
        segment.segment_id().key(&self.prefix, part)
    }

    /// What is known without a call. All zero for a follower.
    pub fn status(&self) -> Status {
        let (Ok(log), Ok(settings), Ok(Term { led_epoch: Some(_), .. })) =
            (self.log(), self.settings(), self.term())
        else {
            return Status::default();
        };
        let (progress, start) = (self.progress.get(), log.log_start());
        let tiered_end = progress.tiered_end.unwrap_or(start).max(log.local_start());
        let copy_lag =
            |config| local_segments(&log, |it| it.copy_lag(tiered_end, &config, guarded_clock()));
        let (copy_lag_segments, copy_lag_bytes) = settings.tiering.map_or((0, 0), copy_lag);
        let (delete_lag_segments, delete_lag_bytes) = self.catalogue.borrow().size_below(start);
        let extent = progress.extent.unwrap_or(Extent::at(start));
        Status {
            tiered_end: (tiered_end > start).then_some(tiered_end),
            bytes: extent.bytes,
            segments: extent.segments,
            is_complete: extent.end >= log.local_start(),
            copy_lag_bytes,
            copy_lag_segments,
            delete_lag_bytes,
            delete_lag_segments,
        }
    }

    /// The uploads that have other batches than this leader's log.
    pub fn different(&self) -> Vec<Uuid> {
        self.findings.borrow().different.iter().take(DIFFERENT_MAX).map(|it| it.id).collect()
    }

    /// Has the leader reconcile at once.
    pub(crate) fn suspect(&self) {
        self.is_suspect.set(true);
        self.wake();
    }

    /// A segment is damaged, or cannot be decrypted. Readers prefer another copy, and it replaces no local segment.
    pub(crate) fn distrust(&self, id: SegmentId) {
        let was_sound = self.catalogue.borrow_mut().judge(id, Verdict::Unusable(guarded_clock()));
        if was_sound {
            self.suspect();
        }
    }

    /// Whether tiered storage was turned off, and the stored log start says that this replica needs no remote segment.
    pub fn is_off(&self) -> bool {
        self.term().is_ok() && self.progress.get().is_off
    }

    pub(crate) fn settings(&self) -> Result<Rc<TopicSettings>, RemoteError> {
        self.tier.base.view.settings(self.id.topic).map_err(|_| RemoteError::Closed)
    }

    /// The current term. In a new one, all listings are outdated: another broker may have changed the store.
    pub(crate) fn term(&self) -> Result<Term, RemoteError> {
        self.log()?;
        let settings = self.settings()?;
        let term = Term {
            led_epoch: self.replica.upgrade().and_then(|replica| replica.led_epoch()),
            is_tiered: settings.tiering.is_some(),
            deletes_all: settings.tiering.is_none()
                && settings.deletes_on_disable
                && !self.tier.base.view.config().settings.repair_pending,
            is_read_only: !self.tier.may_change(),
        };
        let before = self.progress.get().term;
        if term != before {
            let leads_on = term.led_epoch.is_some() && term.led_epoch == before.led_epoch;
            self.led_at_end.update(|it| leads_on && term.deletes_all && (it || before.is_tiered));
            self.progress.set(Progress { term, ..Progress::default() });
            self.catalogue.borrow_mut().outdate();
        }
        Ok(term)
    }

    /// The local log, if this term still lasts.
    pub(crate) fn log_in(&self, term: Term) -> Result<Rc<Log>, RemoteError> {
        if self.term()? == term { self.log() } else { Err(RemoteError::Closed) }
    }

    /// Counts the catalogue for the shard's memory.
    pub(crate) fn count_memory(&self) {
        self.memory.borrow_mut().set(self.catalogue.borrow().memory() as u64);
    }

    /// Asks the catalogue, with the log's epochs.
    pub(crate) fn ask<T>(
        &self,
        question: impl FnOnce(&Catalogue, History<'_>) -> T,
    ) -> Result<T, RemoteError> {
        let (log, catalogue) = (self.log()?, self.catalogue.borrow());
        let end = log.log_end();
        Ok(log
            .with_epochs(|epochs| question(&catalogue, History { epochs: epochs.entries(), end })))
    }
}

/// The base of the first local segment. It is above the local start if a mirror or a restore has skipped 2^31 offsets there.
pub(crate) fn first_base(log: &Log) -> Offset {
    log.local_segments()[0].base
}

/// Asks about the local segments of a log.
pub(crate) fn local_segments<T>(log: &Log, question: impl FnOnce(&LocalSegments<'_>) -> T) -> T {
    question(&LocalSegments {
        segments: &log.local_segments(),
        end: log.log_end(),
        decided: log.decided_end(),
    })
}
