//! What a leader deletes in the store. Total retention and DeleteRecords only raise the log start, and the objects follow.

use crate::error::RemoteError;
use crate::log::{Progress, RemoteLog, Term, local_segments};
use crate::peers::{Peers, Question};
use flowstone_base::remote_counters::RemoteWork;
use flowstone_runtime::local::Permit;
use flowstone_runtime::{guarded_clock, now, sleep, yield_now};
use flowstone_segments::{Part, SegmentId, StartMarker};
use flowstone_store::gather;
use flowstone_tiering::{Catalogue, Extent, Retention};
use flowstone_types::{Instant, LeaderEpoch, Offset, Timestamp};
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// How long the in-sync replicas have to confirm the leadership.
const CONFIRMATION_MAX: Duration = Duration::from_secs(2);
/// How long the followers have to turn tiered storage off, and the pause between two questions.
const FOLLOWERS_OFF_MAX: Duration = Duration::from_secs(2);
const FOLLOWERS_OFF_PAUSE: Duration = Duration::from_millis(100);
/// The pause until the high watermark is compared with a start marker again.
const MARKER_PAUSE: Duration = Duration::from_millis(100);
/// The pause until a leader checks again whether its broker holds the store.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);
/// Foreign and unreadable segments that are deleted at a time.
const LEFTOVERS_AT_ONCE: usize = 16;
/// After a deletion, the store is listed once more after this time. A listing may be late, and so may a former leader's upload.
const SECOND_LISTING: Duration = Duration::from_secs(30);

/// The state of that task.
#[derive(Default)]
pub(crate) struct Expiry {
    /// A retention check has come, and is not finished.
    is_check_due: bool,
    /// The offset below which segments were last looked for.
    deleting_below: Offset,
    second_listing: Option<Instant>,
}

/// A replica that leads.
#[derive(Clone, Copy)]
struct Leader<'a> {
    remote: &'a RemoteLog,
    term: Term,
    epoch: LeaderEpoch,
}

impl Expiry {
    /// Takes one step of each kind. A long count or deletion takes many rounds.
    pub async fn round(
        &mut self,
        remote: &RemoteLog,
        is_check: bool,
    ) -> Result<Instant, RemoteError> {
        self.is_check_due |= is_check;
        let (term, log) = (remote.term()?, remote.log()?);
        let Some(epoch) = term.led_epoch else {
            remote.catalogue.borrow_mut().forget_below(log.log_start());
            return Ok(Instant::NEVER);
        };
        let has_work = if term.deletes_all {
            !log.has_remote_part() // The other task raises the log start first.
        } else if term.is_tiered {
            log.local_start() > Offset::ZERO || log.segment_count() > 1
        } else {
            false
        };
        drop(log);
        if !has_work {
            return Ok(Instant::NEVER);
        }
        let leader = Leader { remote, term, epoch };
        // Neither the markers nor the segments of a store in doubt are known to be this log's.
        if term.is_tiered && !remote.is_open() {
            return Ok(Instant::NEVER);
        }
        let mut permit = Some(remote.tier.chores.acquire().await);
        if !leader.adopt_marker().await? {
            return Ok(now().after(MARKER_PAUSE));
        }
        // What lies before a hole still expires.
        let counted = leader.count().await;
        let mut has_more = matches!(counted, Ok(false));
        if !term.is_read_only {
            // Records also expire while the store refuses deletions.
            let deleted = self.delete_obsolete(leader, &mut permit).await;
            has_more |= matches!(deleted, Ok(true));
            if self.is_check_due {
                has_more |= leader.retain().await?;
                has_more = has_more || leader.delete_orphans().await?;
                self.is_check_due = has_more;
            }
            deleted?;
        }
        let waits = term.is_read_only && !remote.tier.is_read_only();
        let next = if waits { now().after(CLAIM_PAUSE) } else { Instant::NEVER };
        if has_more { Ok(now()) } else { counted.map(|_| next) }
    }

    /// Deletes some segments below the log start. Returns whether there were any.
    async fn delete_obsolete(
        &mut self,
        leader: Leader<'_>,
        permit: &mut Option<Permit>,
    ) -> Result<bool, RemoteError> {
        let Leader { remote, term, epoch } = leader;
        let start = remote.log_in(term)?.log_start();
        let deletes_all = leader.may_delete_all();
        let below = if deletes_all { Offset(i64::MAX) } else { start };
        if self.second_listing.take_if(|at| *at <= now()).is_some() {
            remote.outdate(Catalogue::outdate).await;
        }
        if std::mem::replace(&mut self.deleting_below, below) != below {
            self.second_listing.get_or_insert(now().after(SECOND_LISTING));
        }
        // The segments below the log start go first, because they need no follower's consent.
        let mut ids = remote.resolve(|it, _| it.obsolete(start, epoch)).await?;
        if ids.is_empty() && remote.findings.borrow().has_leftovers {
            ids = remote.expired(start, epoch, leader.foreign_expired_before())?;
            ids.truncate(LEFTOVERS_AT_ONCE);
        }
        let are_copies = ids.is_empty() && deletes_all;
        if are_copies {
            ids = remote.resolve(|it, _| it.obsolete(below, epoch)).await?;
        }
        let marker = StartMarker { offset: start, epoch };
        if ids.is_empty() {
            // Otherwise a restore from the store would bring back the deleted records of the first segment.
            let is_cut = term.is_tiered && remote.known_at(start).is_some_and(|it| it.base < start);
            if is_cut
                && remote.ask(|it, history| it.marked_start(epoch, history))? < start
                && leader.confirm().await.is_ok()
            {
                leader.mark(marker).await?;
            }
            return Ok(false);
        }
        let is_marked = start == Offset::ZERO || remote.catalogue.borrow().has_marker(marker);
        // Segments above the log start count again if another leader has tiered storage turned on.
        if !is_marked || term.deletes_all {
            leader.confirm().await?;
        }
        if !is_marked {
            leader.mark(marker).await?;
        }
        if are_copies {
            // A follower may never answer, and other partitions need the permit.
            *permit = None;
            let are_off = leader.await_followers_off().await;
            *permit = Some(remote.tier.chores.acquire().await);
            are_off?;
        }
        let is_needed = |id: &SegmentId| remote.ask(|it, history| it.serves(*id, start, history));
        remote.log_in(term)?;
        assert!(
            are_copies || !ids.iter().any(|id| matches!(is_needed(id), Ok(true))),
            "a segment is deleted without a record of that, and the log needs it"
        );
        leader.delete(ids).await?;
        Ok(true)
    }
}

impl Leader<'_> {
    /// Whether the copies of local segments go too. That takes an answer of each replica.
    fn may_delete_all(self) -> bool {
        self.term.deletes_all
            && self.remote.replica.upgrade().is_some_and(|it| it.is_fully_replicated())
    }

    /// Segments of a lost history expire by their age, once no replica can bring that history back.
    fn foreign_expired_before(self) -> Option<Timestamp> {
        let config = self.remote.log().ok()?.config();
        let is_lost = self.remote.replica.upgrade()?.is_fully_replicated();
        let expires = is_lost && config.delete && config.retention_ms >= 0;
        expires.then(|| Timestamp(guarded_clock().0.saturating_sub(config.retention_ms)))
    }

    /// A follower may have deleted its own segments for these copies, and needs them until it has downloaded them.
    async fn await_followers_off(self) -> Result<(), RemoteError> {
        let until = now().after(FOLLOWERS_OFF_MAX);
        loop {
            self.remote.log_in(self.term)?;
            let why = match self.followers_off().await {
                Err(RemoteError::Local(why)) => why,
                done => return done,
            };
            sleep(FOLLOWERS_OFF_PAUSE).await;
            if now() >= until {
                return Err(RemoteError::Local(format!(
                    "the copies stay until all replicas have turned tiered storage off, and {why}. Check that broker's log"
                )));
            }
        }
    }

    /// Only a replica that has turned tiered storage off has neither an offset that waits for its upload, nor a remote part.
    async fn followers_off(self) -> Result<(), RemoteError> {
        let ask = |question| self.remote.ask_peers(Peers::Followers, question);
        let pending = ask(Question::PendingUpload).await?;
        let starts = ask(Question::Start).await?;
        let local_starts = ask(Question::LocalStart).await?;
        let uploading = pending.iter().find(|it| it.1 >= Offset::ZERO);
        let reading = local_starts
            .iter()
            .find(|it| !starts.iter().any(|start| start.0 == it.0 && start.1 >= it.1));
        match uploading.or(reading) {
            Some((follower, _)) => Err(RemoteError::Local(format!("broker {follower} has not"))),
            None => Ok(()),
        }
    }

    /// Raises the log start to where former leaders have deleted. Returns `false` while the high watermark is below that.
    async fn adopt_marker(self) -> Result<bool, RemoteError> {
        let marked = self
            .remote
            .resolve(|it, history| it.has_markers().map(|()| it.marked_start(self.epoch, history)));
        let marked = marked.await?;
        let log = self.remote.log_in(self.term)?;
        // Another copy of this cluster may have written the marker, and its offsets may have other records here.
        let marked = if self.term.is_read_only { marked.min(log.local_start()) } else { marked };
        Ok(marked <= log.log_start() || log.advance_log_start(marked).await? >= marked)
    }

    fn extent(self) -> Result<Extent, RemoteError> {
        let start = self.remote.log_in(self.term)?.log_start();
        Ok(self
            .remote
            .progress
            .get()
            .extent
            .filter(|it| it.start == start)
            .unwrap_or(Extent::at(start)))
    }

    /// Counts some more segments. Returns whether all are counted.
    async fn count(self) -> Result<bool, RemoteError> {
        let (remote, mut extent) = (self.remote, self.extent()?);
        for segment in remote.segments_from(extent.end).await? {
            extent.extend(&segment);
        }
        let is_complete = extent.end >= remote.log_in(self.term)?.local_start();
        while is_complete
            && self.term.is_tiered
            && let Some(segment) = remote.known_at(extent.end)
        {
            extent.extend(&segment);
        }
        remote.progress.update(|it| Progress { extent: Some(extent), ..it });
        Ok(is_complete)
    }

    /// Applies total retention to the counted segments. Returns whether the log start has risen.
    async fn retain(self) -> Result<bool, RemoteError> {
        let (remote, extent) = (self.remote, self.extent()?);
        let config = remote.log()?.config();
        let mut retention = local_segments(&*remote.log()?, |it| {
            Retention::new(&config, extent, it, guarded_clock())
        });
        while let Some(segment) = retention.next_offset().and_then(|at| remote.known_at(at)) {
            retention.judge(&segment);
            yield_now().await;
        }
        let log = remote.log_in(self.term)?;
        if retention.start <= log.log_start() || log.config() != config {
            return Ok(false);
        }
        let start = log.advance_log_start(retention.start).await?;
        info!(topic = &*remote.topic, partition = remote.id.index, %start, "retention deletes remote segments");
        Ok(true)
    }

    /// Deletes some unfinished uploads. Returns whether there were any.
    async fn delete_orphans(self) -> Result<bool, RemoteError> {
        let (remote, tier, now) = (self.remote, &self.remote.tier, guarded_clock());
        let leftovers = remote.leftovers.take();
        if !leftovers.is_empty() {
            tier.call(tier.store.delete(&leftovers)).await?;
        }
        let offsets = remote.log().map(|log| log.log_start()..log.local_start())?;
        let ids = remote.resolve(|it, history| it.orphans(&offsets, history, now)).await?;
        let is_any = !ids.is_empty();
        self.delete(ids).await.map(|()| is_any)
    }

    async fn confirm(self) -> Result<(), RemoteError> {
        let replica = self.remote.replica.upgrade().ok_or(RemoteError::Closed)?;
        let is_confirmed = replica.confirm(now().after(CONFIRMATION_MAX)).await;
        self.remote.log_in(self.term)?;
        let text = "the in-sync replicas have not confirmed that this broker leads";
        if is_confirmed { Ok(()) } else { Err(RemoteError::Local(text.to_owned())) }
    }

    /// Writes a start marker, and deletes those that it replaces.
    async fn mark(self, marker: StartMarker) -> Result<(), RemoteError> {
        let (remote, tier) = (self.remote, &self.remote.tier);
        tier.call(tier.store.put(&marker.key(&remote.prefix), bytes::Bytes::new())).await?;
        remote.catalogue.borrow_mut().marked(marker);
        let older = remote.catalogue.borrow_mut().take_markers_before(marker);
        let keys: Vec<_> = older.iter().map(|it| it.key(&remote.prefix)).collect();
        tier.call(tier.store.delete(&keys)).await
    }

    /// A manifest goes last. Only it tells the next leader that the other two objects may go.
    async fn delete(self, ids: Vec<SegmentId>) -> Result<(), RemoteError> {
        assert!(!self.term.is_read_only, "only the broker that holds the store deletes");
        let remote = self.remote;
        remote.log_in(self.term)?;
        remote.catalogue.borrow_mut().condemn(&ids);
        let delete = |id: SegmentId| {
            let (tier, keys) =
                (Rc::clone(&remote.tier), Part::ALL.map(|part| id.key(&remote.prefix, part)));
            async move { tier.call(tier.store.delete(&keys)).await.map(|()| id) }
        };
        let mut result = Ok(());
        for deleted in gather(ids, delete).await {
            match deleted {
                Ok(id) => {
                    remote.tier.counters.succeeded(&remote.topic, RemoteWork::Delete, 0);
                    remote.catalogue.borrow_mut().forget(&[id]);
                }
                Err(error) => {
                    remote.tier.counters.failed(&remote.topic, RemoteWork::Delete);
                    result = Err(error);
                }
            }
        }
        result
    }
}
