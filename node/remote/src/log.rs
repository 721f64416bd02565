//! The remote side of one replica. All of it is derived from the store or from a file, so a move to another shard or disk loses nothing.

use crate::checked::Learned;
use crate::error::RemoteError;
use crate::peers::{Answers, Peers, Question};
use crate::tier::Tier;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_base::settings::TopicSettings;
use flowstone_log::{ProducerState, RemotePart};
use flowstone_runtime::local::{Notify, Receiver, Semaphore};
use flowstone_runtime::{guarded_clock, now, wall_clock};
use flowstone_segments::{Part, SegmentId, names};
use flowstone_store::Log;
use flowstone_tiering::{
    Admission, Catalogue, Conflict, History, LeaderView, LocalSegments, Reconciliation,
    RemoteSegment, Stage, Undated, Verdict,
};
use flowstone_types::{Instant, LeaderEpoch, Offset, PartitionId};
use flowstone_wire::tiered::TieredPartition;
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

/// What a replica has found out in one role and under one setting. A change of either begins anew.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    pub term: Term,
    /// Where the next upload continues.
    pub tiered_end: Option<Offset>,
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

/// A replica that leads in this term.
#[derive(Clone, Copy)]
pub(crate) struct Leader<'a> {
    pub remote: &'a Rc<RemoteLog>,
    pub term: Term,
    pub epoch: LeaderEpoch,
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
    replica: Weak<dyn Leadership>,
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
    /// Held by the task that writes one of the two small files.
    pub(crate) files: Semaphore,
    /// What the file of the admission says, once it is read.
    pub(crate) stored_doubt: Cell<Option<Offset>>,
    pub(crate) is_doubt_read: Cell<bool>,
    /// What is known about the copies. `None` until its file is read.
    pub(crate) learned: Cell<Option<Learned>>,
    pub(crate) is_learned_unstored: Cell<bool>,
    /// The bytes and the number of the remote segments, once this leader has listed them.
    pub(crate) size: Cell<Option<(u64, u64)>>,
    /// The report of the first hole that this leader has found.
    pub(crate) hole: RefCell<Option<String>>,
    /// Whether this replica has led since tiered storage was turned off.
    pub(crate) led_at_end: Cell<bool>,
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
            admission: RefCell::default(),
            files: Semaphore::new(1),
            stored_doubt: Cell::new(None),
            is_doubt_read: Cell::new(false),
            learned: Cell::new(None),
            is_learned_unstored: Cell::new(false),
            size: Cell::new(None),
            hole: RefCell::default(),
            led_at_end: Cell::new(false),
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

    /// What is known without a call, if this replica leads a partition that is tiered or has remote records.
    pub fn status(&self) -> Option<TieredPartition> {
        let log = self.log().ok()?;
        let settings = self.settings().ok()?;
        let is_tiered = log.config().is_tiered || log.has_remote_part();
        self.term().ok()?.led_epoch.filter(|_| is_tiered)?;
        let catalogue = self.catalogue.borrow();
        let start = log.log_start();
        let tiered_end = self.progress.get().tiered_end.unwrap_or(start).max(log.local_start());
        let copy_lag =
            |config| local_segments(&log, |it| it.copy_lag(tiered_end, &config, guarded_clock()));
        let (copy_lag_segments, copy_lag_bytes) = settings.tiering.map_or((0, 0), copy_lag);
        let (delete_lag_segments, delete_lag_bytes) = catalogue.size_below(start);
        let (bytes, segments) = self.size.get().unwrap_or_default();
        let different_max = if self.is_open() { 0 } else { DIFFERENT_MAX };
        let stage = self.admission.borrow().stage().clone();
        Some(TieredPartition {
            topic: self.topic.to_string(),
            index: self.id.index,
            start: start.0,
            local_start: log.local_start().0,
            tiered_end: if tiered_end > start { tiered_end.0 } else { -1 },
            local_bytes: log.size() as i64,
            remote_bytes: bytes as i64,
            remote_segments: segments as i64,
            is_complete: self.size.get().is_some() || !log.has_remote_part(),
            copy_lag_bytes: copy_lag_bytes as i64,
            copy_lag_segments: copy_lag_segments as i64,
            delete_lag_bytes: delete_lag_bytes as i64,
            delete_lag_segments: delete_lag_segments as i64,
            conflict: self.conflict().unwrap_or_default(),
            different: catalogue.different().take(different_max).map(|it| it.id).collect(),
            has_diverged: matches!(stage, Stage::Refused(Conflict::Diverged(_))),
            ..TieredPartition::default()
        })
    }

    /// A segment is damaged, or cannot be decrypted. Readers prefer another copy, and it replaces no local segment.
    pub(crate) fn distrust(&self, id: SegmentId) {
        self.catalogue.borrow_mut().judge(id, Verdict::Unusable(wall_clock()));
    }

    pub(crate) fn replica(&self) -> Result<Rc<dyn Leadership>, RemoteError> {
        self.replica.upgrade().ok_or(RemoteError::Closed)
    }

    /// A change wakes the tasks.
    pub(crate) fn note_progress(&self, progress: Progress) {
        if self.progress.replace(progress) != progress {
            self.wake();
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
            self.note_progress(Progress { term, ..Progress::default() });
            self.size.take();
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
        let log = self.log()?;
        let catalogue = self.catalogue.borrow();
        let end = log.log_end();
        Ok(log
            .with_epochs(|epochs| question(&catalogue, History { epochs: epochs.entries(), end })))
    }

    /// The same with all that a reconciliation needs of the log.
    pub(crate) fn with_view<T>(
        &self,
        term: Term,
        question: impl FnOnce(&Catalogue, LeaderView<'_>) -> T,
    ) -> Result<T, RemoteError> {
        let (start, local_start) =
            self.log_in(term).map(|it| (it.log_start(), it.local_start()))?;
        let uploaded_end = local_start;
        let epoch = term.led_epoch.unwrap_or(LeaderEpoch::NONE);
        let expired_before = None;
        self.ask(|it, history| {
            let log =
                LeaderView { start, local_start, uploaded_end, history, epoch, expired_before };
            question(it, log)
        })
    }

    /// Compares the known segments with the log.
    pub(crate) fn reconcile(&self, term: Term) -> Result<Reconciliation, RemoteError> {
        self.with_view(term, |it, log| it.reconcile(&log))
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

/// The same, after reading the timestamps that the answer needs.
pub(crate) async fn dated<T>(
    remote: &RemoteLog,
    question: impl Fn(&LocalSegments<'_>) -> Result<T, Undated>,
) -> Result<T, RemoteError> {
    loop {
        let log = remote.log()?;
        match local_segments(&log, &question) {
            Ok(answer) => return Ok(answer),
            Err(Undated(base)) => log.date_segment(base).await?,
        }
    }
}
