//! What a leader does with the listing of its partition: it reports holes, applies total retention, and deletes segments.
//! Retention and DeleteRecords only raise the log start, and the objects follow.
//!
//! The leader lists its partition after its election, and then once a day.

use crate::error::RemoteError;
use crate::log::{Leader, Progress, RemoteLog, Term, local_segments};
use crate::peers::{Peers, Question};
use flowstone_base::remote_counters::RemoteWork;
use flowstone_runtime::{guarded_clock, now, random_u64};
use flowstone_segments::{Part, SegmentId, StartMarker};
use flowstone_store::gather;
use flowstone_tiering::{Admission, Catalogue, LeaderView, Reconciliation, retained_start};
use flowstone_types::{Instant, Offset, Timestamp};
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// The time between two listings of an idle partition.
const LISTING_INTERVAL: Duration = Duration::from_hours(24);
/// After a deletion, the store is listed once more after this time. A listing may be late, and so may a former leader's upload.
const SECOND_LISTING: Duration = Duration::from_secs(30);
/// A hole counts as lost if a listing still shows it after this time. The pause then doubles with each listing.
const HOLE_LISTING: Duration = Duration::from_secs(5);
/// How long the in-sync replicas have to confirm the leadership.
const CONFIRMATION_MAX: Duration = Duration::from_secs(2);
/// The pause until the high watermark is compared with a start marker again.
const MARKER_PAUSE: Duration = Duration::from_millis(100);
/// The segments that one round deletes, and how many of them at a time.
const DELETIONS_MAX: usize = 256;
const DELETIONS_AT_ONCE: usize = 16;

/// The state of that task.
#[derive(Default)]
pub(crate) struct Expiry {
    /// A retention check has come, and is not finished.
    is_check_due: bool,
    /// The progress, the log start and the local start of the last round that has left nothing to do.
    done: Option<(Progress, Offset, Offset)>,
    daily_listing: Option<Instant>,
    second_listing: Option<Instant>,
    /// When all was last listed again.
    listed: Instant,
    /// The end of the first hole, and when it was first seen.
    hole: Option<(Offset, Instant)>,
}

impl Expiry {
    pub async fn round(
        &mut self,
        remote: &Rc<RemoteLog>,
        is_check: bool,
    ) -> Result<Instant, RemoteError> {
        self.is_check_due |= is_check;
        let term = remote.term()?;
        let log = remote.log()?;
        let progress = remote.progress.get();
        let start = log.log_start();
        let local_start = log.local_start();
        // Neither the markers nor the segments of a store in doubt are known to be this log's.
        let has_segments =
            (local_start > Offset::ZERO || log.segment_count() > 1) && remote.is_open();
        let has_work = progress.is_off || (term.is_tiered && has_segments);
        drop(log);
        let Some(epoch) = term.led_epoch.filter(|_| has_work) else {
            self.hole = None;
            self.done = None;
            remote.hole.take();
            if term.led_epoch.is_none() {
                remote.catalogue.borrow_mut().forget_below(start);
                if is_check {
                    learn_largest_timestamp(remote, term).await?;
                }
            }
            return Ok(Instant::NEVER);
        };
        let situation = (progress, start, local_start);
        if self.done.is_none_or(|it| (it.0.term, it.1) != (term, start))
            && (start > Offset::ZERO || term.deletes_all)
        {
            self.second_listing = Some(now().after(SECOND_LISTING));
        }
        if now() >= self.next_listing() {
            remote.outdate(Catalogue::outdate).await;
            self.second_listing.take_if(|at| *at <= now());
            self.listed = now();
            self.daily_listing = Some(now().after(LISTING_INTERVAL));
        } else if self.done == Some(situation) && !self.is_check_due {
            return Ok(self.next_listing());
        }
        remote.tier.check().await?;
        let leader = Leader { remote, term, epoch };
        if !leader.adopt_marker().await? {
            return Ok(now().after(MARKER_PAUSE));
        }
        remote.read_all(term, Offset::ZERO).await?;
        learn_largest_timestamp(remote, term).await?;
        let expired_before = leader.foreign_expired_before();
        let found = remote
            .with_view(term, |it, log| it.reconcile(&LeaderView { expired_before, ..log }))?;
        if found.is_contested() && term.is_tiered {
            remote.change(Admission::suspect);
            return Ok(Instant::NEVER);
        }
        let lost_end = self.note(remote, &found)?;
        // Records also expire while the store refuses deletions.
        if !term.is_read_only
            && ((self.is_check_due && leader.retain(&found, lost_end).await?)
                || leader.delete_expired(found).await?)
        {
            return Ok(now());
        }
        self.is_check_due = false;
        self.done = Some(situation);
        Ok(self.next_listing())
    }

    fn next_listing(&mut self) -> Instant {
        // The partitions of a broker must not list at the same time.
        let any_time =
            || now().after(Duration::from_secs(random_u64() % LISTING_INTERVAL.as_secs()));
        let daily = *self.daily_listing.get_or_insert_with(any_time);
        let for_hole = self.hole.map(|(_, since)| {
            since.max(self.listed).after(self.listed.since(since).max(HOLE_LISTING))
        });
        [self.second_listing, for_hole].into_iter().flatten().fold(daily, Instant::min)
    }

    /// Keeps the size and the first hole for the status. Returns the end of that hole once it counts as lost.
    fn note(&mut self, remote: &RemoteLog, found: &Reconciliation) -> Result<Offset, RemoteError> {
        let hole = found.hole_in(&(Offset::ZERO..remote.log()?.local_start()));
        remote.size.set(Some((found.bytes(), found.described.len() as u64)));
        let why = hole.as_ref().map(|it| {
            format!(
                "the store has no usable segment with the offsets {} to {}, so consumers stop there. `flowstone tiered verify` shows the remedy",
                it.start,
                it.end.plus(-1)
            )
        });
        remote.hole.replace(why.clone());
        self.hole.take_if(|it| Some(it.0) != hole.as_ref().map(|hole| hole.end));
        let Some((hole, why)) = hole.zip(why) else { return Ok(Offset::ZERO) };
        let (_, since) = *self.hole.get_or_insert_with(|| {
            let (topic, partition) = (&*remote.topic, remote.id.index);
            remote.tier.lines.line(|left_out| warn!(topic, partition, left_out, "{why}"));
            (hole.end, now())
        });
        Ok(if self.listed >= since.after(HOLE_LISTING) { hole.end } else { Offset::ZERO })
    }
}

/// A replica that has skipped the remote records reads their manifests once, so that a search for a newer record needs no store.
async fn learn_largest_timestamp(remote: &RemoteLog, term: Term) -> Result<(), RemoteError> {
    if term.is_tiered && remote.remote_time_bound().await.is_none() {
        remote.read_all(term, Offset::ZERO).await?;
        let found = remote.reconcile(term)?;
        let local_start = remote.log()?.local_start();
        let below = found.counted.iter().filter(|it| it.base < local_start);
        if found.hole_in(&(Offset::ZERO..local_start)).is_none()
            && let Some(largest) = below.map(|it| it.largest_timestamp).max()
        {
            remote.note_largest_timestamp(local_start, largest).await;
        }
    }
    Ok(())
}

impl Leader<'_> {
    /// Segments of a lost history expire by their age, once no replica can bring that history back.
    fn foreign_expired_before(self) -> Option<Timestamp> {
        let config = self.remote.log().ok()?.config();
        let is_lost = self.remote.replica().ok()?.is_fully_replicated();
        let expires = is_lost && config.delete && config.retention_ms >= 0;
        expires.then(|| Timestamp(guarded_clock().0.saturating_sub(config.retention_ms)))
    }

    fn marked_start(self) -> Result<Offset, RemoteError> {
        self.remote.ask(|it, history| it.marked_start(self.epoch, history))
    }

    /// Raises the log start to where former leaders have deleted. Returns `false` while the high watermark is below that.
    async fn adopt_marker(self) -> Result<bool, RemoteError> {
        // A listing has the markers after all segments.
        self.remote.read_all(self.term, Offset(i64::MAX - 1)).await?;
        let log = self.remote.log_in(self.term)?;
        let marked = self.marked_start()?;
        // Another copy of this cluster may have written the marker, and its offsets may have other records here.
        let marked = if self.term.is_read_only { marked.min(log.local_start()) } else { marked };
        Ok(marked <= log.log_start() || log.advance_log_start(marked).await? >= marked)
    }

    /// Applies total retention. Returns whether the log start has risen.
    async fn retain(self, found: &Reconciliation, lost_end: Offset) -> Result<bool, RemoteError> {
        let remote = self.remote;
        let log = self.remote.log_in(self.term)?;
        let config = log.config();
        let before = found.start;
        let start = local_segments(&log, |it| {
            retained_start(&config, (found, it), lost_end, guarded_clock())
        });
        if start <= before || log.advance_log_start(start).await? <= before {
            return Ok(false);
        }
        info!(topic = &*remote.topic, partition = remote.id.index, %start, "retention deletes remote segments");
        Ok(true)
    }

    /// Deletes some segments that the log does not need. Returns whether there were any.
    async fn delete_expired(self, found: Reconciliation) -> Result<bool, RemoteError> {
        let remote = self.remote;
        let mut ids = found.expired;
        let start = remote.log_in(self.term)?.log_start();
        assert!(
            found.described.iter().all(|it| ids.binary_search(&it.segment_id()).is_err()),
            "a segment is deleted without a record of that, and the log needs it"
        );
        // Without a marker, a restore from the store would bring back the deleted records of the first segment.
        let is_cut =
            self.term.is_tiered && found.described.first().is_some_and(|it| it.base < start);
        if (is_cut || !ids.is_empty()) && self.marked_start()? < start {
            self.confirm().await?;
            let marked = self.mark(StartMarker { offset: start, epoch: self.epoch }).await;
            if matches!(marked, Err(RemoteError::Full(_))) {
                self.make_room(&ids).await?;
            }
            marked?;
        }
        // The segments below the log start go first, because they need no follower's consent.
        if ids.is_empty() && self.term.deletes_all && remote.replica()?.is_fully_replicated() {
            ids = remote.catalogue.borrow().all_until(self.epoch);
            if !ids.is_empty() {
                // They count again if another leader has tiered storage turned on.
                self.confirm().await?;
                self.require_followers_off().await?;
            }
        }
        for some in ids.chunks(DELETIONS_AT_ONCE).take(DELETIONS_MAX / DELETIONS_AT_ONCE) {
            self.delete(some).await?;
        }
        remote.tier.delete(&remote.leftovers.take()).await?;
        Ok(!ids.is_empty())
    }

    /// A follower may have deleted its own segments for the copies, and needs them until it has downloaded them. Only a replica
    /// that has turned tiered storage off has neither an offset that waits for its upload, nor a remote part.
    async fn require_followers_off(self) -> Result<(), RemoteError> {
        let ask = |question| self.remote.ask_peers(Peers::Followers, question);
        let pending = ask(Question::PendingUpload).await?;
        let starts = ask(Question::Start).await?;
        let local_starts = ask(Question::LocalStart).await?;
        let uploading = pending.iter().find(|it| it.1 >= Offset::ZERO);
        let reading = local_starts
            .iter()
            .find(|it| !starts.iter().any(|start| start.0 == it.0 && start.1 >= it.1));
        match uploading.or(reading) {
            Some((follower, _)) => Err(RemoteError::Local(format!(
                "the copies stay until all replicas have turned tiered storage off, and broker {follower} has not. Check that broker's log"
            ))),
            None => Ok(()),
        }
    }

    async fn confirm(self) -> Result<(), RemoteError> {
        let is_confirmed = self.remote.replica()?.confirm(now().after(CONFIRMATION_MAX)).await;
        self.remote.log_in(self.term)?;
        let text = "the in-sync replicas have not confirmed that this broker leads";
        if is_confirmed { Ok(()) } else { Err(RemoteError::Local(text.to_owned())) }
    }

    /// Writes a start marker, and deletes those that it replaces.
    async fn mark(self, marker: StartMarker) -> Result<(), RemoteError> {
        let remote = self.remote;
        remote.tier.put_marker(&marker.key(&remote.prefix)).await?;
        remote.catalogue.borrow_mut().marked(marker);
        let older = remote.catalogue.borrow_mut().take_markers_before(marker);
        let keys: Vec<_> = older.iter().map(|it| it.key(&remote.prefix)).collect();
        remote.tier.delete(&keys).await
    }

    /// Only deletions free a full store for the marker. The manifests stay until then, so that any leader sees what is left to do.
    async fn make_room(self, ids: &[SegmentId]) -> Result<(), RemoteError> {
        let remote = self.remote;
        let is_whole = |id: &&SegmentId| !remote.catalogue.borrow().is_condemned(**id);
        for id in ids.iter().filter(is_whole) {
            remote.log_in(self.term)?;
            remote.tier.delete(&[id.key(&remote.prefix, Part::Log)]).await?;
            remote.catalogue.borrow_mut().condemn(&[*id]);
        }
        Ok(())
    }

    /// A manifest goes last. Only it tells the next leader that the other two objects may go.
    async fn delete(self, ids: &[SegmentId]) -> Result<(), RemoteError> {
        assert!(!self.term.is_read_only, "only a broker that holds the store deletes");
        let remote = self.remote;
        let _permit = self.remote.tier.chores.acquire().await;
        remote.log_in(self.term)?;
        remote.catalogue.borrow_mut().condemn(ids);
        let delete = |id: SegmentId| {
            let tier = Rc::clone(&remote.tier);
            let keys = Part::ALL.map(|part| id.key(&remote.prefix, part));
            async move { tier.delete(&keys).await.map(|()| id) }
        };
        let mut result = Ok(());
        for deleted in gather(ids.to_vec(), delete).await {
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
