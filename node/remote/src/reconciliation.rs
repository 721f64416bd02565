//! The leader compares its partition with the store: after its election, and then periodically.
//!
//! | the store | the leader |
//! |---|---|
//! | lacks a copy of local records | uploads them again |
//! | lacks other records, or does not list an upload | deletes no further local segment, and reports it |
//! | is ahead of the log | continues behind the store's end |
//! | has used the leader's epoch, or has other records than the log | refuses records, and names the command that resolves it |
//!
//! An unclean election also leaves other records in the store. They count only with a lasting reason for doubt: the store is
//! newer than the cluster, or the log has taken records before a comparison.

use crate::admission::{Admission, Comparing};
use crate::error::RemoteError;
use crate::log::{RemoteLog, Term, first_base};
use crate::unconfirmed::CONFIRMED;
use flowstone_log::{Epochs, ProducerState, RemotePart};
use flowstone_objects::ObjectError;
use flowstone_runtime::local::Permit;
use flowstone_runtime::{now, yield_now};
use flowstone_segments::{SegmentId, names};
use flowstone_tiering::{Ahead, Catalogue, Depth, History, LeaderView, Reconciliation, Wanted};
use flowstone_types::{Instant, LeaderEpoch, Offset, Timestamp};
use futures_lite::future::or;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// The pause between two comparisons, and after one that has found a mismatch.
const PAUSE: Duration = Duration::from_secs(45);
const MISMATCH_PAUSE: Duration = Duration::from_secs(2);
/// A partition with many segments pauses for this multiple of the time that its listing took, up to [`PAUSE_MAX`].
const PAUSE_PER_LISTING: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// An upload that no listing shows after this time is a mismatch.
const LISTED_WITHIN: Duration = Duration::from_secs(15);

/// The state of that task, for one leader epoch.
#[derive(Default)]
pub(crate) struct Reconciler {
    epoch: Option<LeaderEpoch>,
    /// When the last comparison began, and when the next one is due.
    last: Option<(Instant, Instant)>,
    /// The segments whose last batch equals that of the log. It is kept while the leader refuses records.
    compared: BTreeSet<SegmentId>,
    /// Whether the broker was shut out at the last comparison.
    was_shut_out: bool,
    comparing: Option<Comparing>,
}

/// What the last comparison has found.
#[derive(Default)]
pub(crate) struct Findings {
    /// Why local retention must wait.
    pub mismatch: Option<String>,
    /// Whether segments may expire that do not end below the log start.
    pub has_leftovers: bool,
    /// The segments that have other batches than the log.
    pub different: Vec<SegmentId>,
}

/// One comparison.
#[derive(Clone, Copy)]
struct Pass<'a> {
    remote: &'a Rc<RemoteLog>,
    term: Term,
    epoch: LeaderEpoch,
    /// Both are from before the listing.
    local_start: Offset,
    uploaded_end: Offset,
}

impl Reconciler {
    pub async fn round(&mut self, remote: &Rc<RemoteLog>) -> Result<Instant, RemoteError> {
        self.count_if_comparing(remote)?;
        remote.sync_unconfirmed().await;
        let (term, log_end) = (remote.term()?, remote.log()?.log_end());
        let led_epoch = term.led_epoch.filter(|_| term.is_tiered);
        if led_epoch != self.epoch {
            // A restore raises the epoch of a partition that it has just added.
            if self.epoch.and(led_epoch).is_some() && log_end == Offset::ZERO && remote.is_open() {
                remote.opened(log_end);
            }
            *self = Self { epoch: led_epoch, comparing: self.comparing.take(), ..Self::default() };
            remote.findings.take();
        }
        let Some(epoch) = led_epoch else {
            remote.unlisted.take();
            if term.led_epoch.is_none() {
                remote.stand_by(log_end);
            }
            return Ok(Instant::NEVER);
        };
        remote.open_if_current(epoch, log_end);
        self.count_if_comparing(remote)?;
        let unlisted = remote.unlisted_upload();
        let overdue = unlisted.map(|(end, at)| (end, at.after(LISTED_WITHIN)));
        let local_start = remote.log()?.local_start();
        let uploaded_end = overdue.filter(|it| it.1 <= now()).map_or(local_start, |it| it.0);
        let pass = Pass { remote, term, epoch, local_start, uploaded_end };
        if remote.continued_in.get() == Some(epoch) {
            pass.agree()?;
        }
        if log_end == Offset::ZERO && remote.is_open() {
            return Ok(Instant::NEVER);
        }
        let is_unchecked = remote.is_unchecked();
        let is_shut_out = remote.tier.is_shut_out();
        let has_news = remote.is_suspect.get() || is_shut_out != self.was_shut_out;
        if let Some((began, mut due)) = self.last.filter(|_| !is_unchecked && !has_news) {
            due = due.min(overdue.map(|it| it.1).filter(|at| *at > began).unwrap_or(due));
            if now() < due {
                return Ok(due);
            }
        }
        remote.is_suspect.set(false);
        let (began, is_first) = (now(), self.last.is_none());
        if is_unchecked && !pass.has_reason_to_doubt() && pass.ends_agree().await? {
            pass.agree()?;
        }
        // After an election, all listings are new.
        if !is_first {
            remote.outdate(Catalogue::outdate).await;
        }
        let listing = now();
        pass.read_from(Offset::ZERO).await?;
        let pause = (now().since(listing) * PAUSE_PER_LISTING).min(PAUSE_MAX);
        // The first pass also reads all manifests.
        let pause = if is_first { Duration::ZERO } else { pause };
        let is_sound = pass.judge(&mut self.compared).await?;
        let due = now().after(pause.max(if is_sound { PAUSE } else { MISMATCH_PAUSE }));
        (self.last, self.was_shut_out) = (Some((began, due)), is_shut_out);
        Ok(now())
    }

    fn count_if_comparing(&mut self, remote: &RemoteLog) -> Result<(), RemoteError> {
        let term = remote.term()?;
        let is_comparing = term.is_tiered && term.led_epoch.is_some() && remote.is_unchecked();
        self.comparing = is_comparing.then(|| Comparing::new(&remote.tier));
        Ok(())
    }
}

impl RemoteLog {
    /// The segments that may be deleted if the log starts at `start`, by what is known without a call.
    pub(crate) fn expired(
        &self,
        start: Offset,
        epoch: LeaderEpoch,
        expired_before: Option<Timestamp>,
    ) -> Result<Vec<SegmentId>, RemoteError> {
        let local_start = self.log()?.local_start();
        self.ask(|it, history| {
            let uploaded_end = local_start;
            it.reconcile(&LeaderView {
                start,
                local_start,
                uploaded_end,
                history,
                epoch,
                expired_before,
            })
            .expired
        })
    }

    /// The end and the time of the oldest upload that no listing has shown.
    fn unlisted_upload(&self) -> Option<(Offset, Instant)> {
        let (end, _) = self.unlisted.get()?;
        let listed = self.ask(|it, history| it.known_at(end.plus(-1), Wanted::SeenCopy, history));
        if end <= self.log().ok()?.local_start() || listed.is_ok_and(|it| it.is_some()) {
            self.unlisted.take();
        }
        self.unlisted.get()
    }
}

impl Pass<'_> {
    /// Whether other records in the store may be more than the loss of an unclean election.
    fn has_reason_to_doubt(self) -> bool {
        let remote = self.remote;
        !remote.is_loss_accepted.get()
            && (remote.tier.is_shut_out() || remote.unconfirmed_from.get() != CONFIRMED)
    }

    /// Whether the log has gone on without the newest records of the store, and no election explains that.
    fn has_left_store(self, found: &Reconciliation) -> Result<bool, RemoteError> {
        let (remote, from) = (self.remote, self.remote.unconfirmed_from.get());
        let is_replaced = remote.ask(|_, log| found.is_replaced_from(from, log))?;
        Ok(found.ahead.is_none()
            && self.has_reason_to_doubt()
            && (is_replaced || (found.rival.is_some() && remote.tier.is_shut_out())))
    }

    /// The end of the store, if the operator has chosen its records for this leader.
    async fn preferred_end(self, found: &Reconciliation) -> Result<Option<Ahead>, RemoteError> {
        let (remote, tier) = (self.remote, &self.remote.tier);
        let Some(rival) = found.rival.filter(|_| !found.is_epoch_reused) else { return Ok(None) };
        match tier
            .call(tier.store.get(&names::prefer_store(&remote.prefix, self.epoch), None))
            .await
        {
            Ok(_) => Ok((rival.end > remote.log()?.log_end()).then_some(rival)),
            Err(RemoteError::Store(ObjectError::NotFound(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Looks only at the objects from the log's end on, so that producers need not wait for a whole listing.
    async fn ends_agree(self) -> Result<bool, RemoteError> {
        let (remote, end) = (self.remote, self.remote.log()?.log_end());
        let permit = self.permit().await;
        remote.outdate(|it| it.outdate_near(end)).await;
        remote.find(end, Wanted::AnyExcept(&[]), Depth::Near).await?;
        remote.extend_wait();
        drop(permit);
        self.read_from(end).await?;
        Ok(remote.is_unchecked() && self.reconcile()?.is_agreed())
    }

    /// Lists the segments from this base offset on, and reads their manifests.
    async fn read_from(self, mut from: Offset) -> Result<(), RemoteError> {
        while from < Offset(i64::MAX) {
            let _permit = self.permit().await;
            self.remote.log_in(self.term)?;
            from = self.remote.resolve(|it, _| it.known_from(from)).await?;
            self.remote.extend_wait();
            yield_now().await;
        }
        Ok(())
    }

    /// A partition whose producers wait needs no permit.
    async fn permit(self) -> Option<Permit> {
        let awaited = async {
            while !self.remote.is_awaited() {
                self.remote.changed.notified().await;
            }
            None
        };
        or(awaited, async { Some(self.remote.tier.chores.acquire().await) }).await
    }

    fn reconcile(self) -> Result<Reconciliation, RemoteError> {
        let log = self.remote.log_in(self.term)?;
        // No segment has the offsets that a mirror or a restore has skipped at the log start.
        let start = if log.has_remote_part() {
            log.log_start()
        } else {
            log.log_start().max(first_base(&log))
        };
        let Self { local_start, uploaded_end, epoch, .. } = self;
        self.remote.ask(|it, history| {
            it.reconcile(&LeaderView {
                start,
                local_start,
                uploaded_end,
                history,
                epoch,
                expired_before: None,
            })
        })
    }

    /// Acts on a whole listing. Returns whether nothing is wrong.
    async fn judge(self, compared: &mut BTreeSet<SegmentId>) -> Result<bool, RemoteError> {
        let remote = self.remote;
        let mut found = self.reconcile()?;
        let doubted_end = remote.admission.borrow().end();
        let is_suspect = found.is_epoch_reused
            || found.has_different
            || (doubted_end.is_some() && (found.ahead.is_some() || !found.foreign.is_empty()));
        if found.is_epoch_reused && remote.conflict().is_none() {
            self.refuse(self.behind(&found))?;
        }
        // A leader in doubt uploads nothing, so a segment with its new offsets is another's.
        if let Some(from) = is_suspect.then_some(Offset::ZERO).or(doubted_end) {
            self.compare_last_batches(from, compared).await?;
            found = self.reconcile()?;
        }
        self.note(&found).await?;
        let preferred = self.preferred_end(&found).await?;
        let has_diverged = found.has_different || self.has_left_store(&found)?;
        let doubted_end = remote.admission.borrow().end();
        if let Some(rival) = preferred {
            // The log must not grow while the store's last segment is read.
            self.refuse_as_diverged(found.rival)?;
            self.replace_log(rival, true).await?;
        } else {
            match found.ahead.filter(|_| doubted_end.is_some()) {
                _ if has_diverged => self.refuse_as_diverged(found.rival)?,
                _ if found.is_epoch_reused => self.refuse(self.behind(&found))?,
                Some(ahead) => self.continue_behind(ahead).await?,
                None => self.agree()?,
            }
        }
        if remote.is_open() {
            compared.clear();
            remote.unconfirmed_from.set(CONFIRMED);
        }
        Ok(remote.is_open() && remote.findings.borrow().mismatch.is_none())
    }

    /// Two logs that have diverged never become equal again, so the last common batch of each segment decides.
    async fn compare_last_batches(
        self,
        from: Offset,
        compared: &mut BTreeSet<SegmentId>,
    ) -> Result<(), RemoteError> {
        let remote = self.remote;
        let local = remote.log().map(|log| from.max(log.local_start())..log.log_end())?;
        let segments = remote.ask(|it, history| it.overlapping(&local, history))?;
        for segment in segments.into_iter().filter(|_| !local.is_empty()) {
            if !compared.contains(&segment.segment_id()) {
                match remote.compare(segment, segment.end.plus(-1)..segment.end).await {
                    Ok(()) => drop(compared.insert(segment.segment_id())),
                    Err(error) if error.is_verdict() => {}
                    Err(error) => return Err(error),
                }
                remote.extend_wait();
            }
        }
        Ok(())
    }

    /// Keeps the findings for the status, for retention, and for searches by time.
    async fn note(self, found: &Reconciliation) -> Result<(), RemoteError> {
        let (remote, local_start) = (self.remote, self.local_start);
        let lost = found.hole_in(&(Offset::ZERO..local_start));
        let unlisted = found
            .hole_in(&(local_start..self.uploaded_end))
            .filter(|it| it.end == self.uploaded_end);
        let mismatch = match (&lost, unlisted) {
            (Some(hole), _) => Some(format!(
                "the store has no usable segment with the offsets {} to {}, so local retention waits. `flowstone tiered verify` shows the remedy",
                hole.start,
                hole.end.plus(-1)
            )),
            (None, Some(_)) => Some(format!(
                "the listings of {} lack the segments that were uploaded, so local retention waits. Check rsm.config.key.prefix: some stores drop a leading or repeated slash",
                remote.tier.settings.location
            )),
            (None, None) => None,
        };
        if let Some(why) = mismatch.as_ref().filter(|_| remote.findings.borrow().mismatch.is_none())
        {
            let (topic, partition) = (&*remote.topic, remote.id.index);
            remote.tier.lines.line(|left_out| warn!(topic, partition, left_out, "{why}"));
        }
        let has_changed = mismatch != remote.findings.borrow().mismatch;
        let catalogue = &remote.catalogue;
        remote.findings.replace(Findings {
            mismatch,
            has_leftovers: !found.foreign.is_empty()
                || !found.expired.is_empty()
                || catalogue.borrow().has_unreadable(),
            different: found
                .foreign
                .iter()
                .copied()
                .filter(|id| catalogue.borrow().is_different(*id))
                .collect(),
        });
        // The other tasks upload what is missing, and delete what has expired.
        if has_changed || !found.holes.is_empty() || !found.expired.is_empty() {
            remote.wake();
        }
        let below = found.counted.iter().filter(|it| it.base < local_start);
        if let (None, Some(largest)) = (lost, below.map(|it| it.largest_timestamp).max())
            && remote.log_in(self.term)?.local_start() == local_start
        {
            remote.note_largest_timestamp(local_start, largest).await;
        }
        Ok(())
    }

    /// Empties the local log, and continues at the store's end. The store has all that the log has.
    async fn continue_behind(self, ahead: Ahead) -> Result<(), RemoteError> {
        self.replace_log(ahead, false).await
    }

    /// The same. If the store `is_preferred`, the log may have other records, which are lost.
    async fn replace_log(self, ahead: Ahead, is_preferred: bool) -> Result<(), RemoteError> {
        let remote = self.remote;
        let (log_start, log_end) = remote.log().map(|log| (log.log_start(), log.log_end()))?;
        let (epochs, producers) = match &ahead.segment {
            None => (Epochs::default(), ProducerState::default()),
            Some(segment) => {
                let read = async {
                    remote.read_state(log_start, segment, &*remote.manifest(segment).await?).await
                };
                match read.await {
                    Ok((part, producers)) => (part.epochs, producers),
                    Err(error) if !error.is_verdict() => return Err(error),
                    Err(_) if remote.is_loss_accepted.get() => return self.leave(ahead),
                    Err(error) => {
                        return self.refuse(format!("the store is ahead of the log, but {error}"));
                    }
                }
            }
        };
        let history = History { epochs: epochs.entries(), end: ahead.end };
        // No segment differs from the store's own history.
        remote.catalogue.borrow_mut().forget_differences();
        let stored = remote.catalogue.borrow().reconcile(&LeaderView {
            start: history.epochs.first().map_or(ahead.end, |it| it.1).max(log_start),
            local_start: ahead.end,
            uploaded_end: ahead.end,
            history,
            epoch: self.epoch,
            expired_before: None,
        });
        let log = remote.log_in(self.term)?;
        if log.log_end() != log_end {
            return Err(RemoteError::Closed); // The wait of the producers has ended.
        }
        // Apache Kafka deletes the oldest segments without a marker.
        let first = stored.counted.first().map_or(ahead.end, |it| it.base);
        let start = if log_end <= stored.start { stored.start.max(first) } else { stored.start };
        let last_epoch = remote.ask(|_, own| own.epoch_before(log_end))?;
        let has_other_epoch = start < log_end
            && last_epoch.is_some_and(|it| Some(it) != history.epoch_before(log_end));
        if has_other_epoch && !is_preferred {
            let is_explained = !self.has_reason_to_doubt();
            return if is_explained {
                self.leave(ahead)
            } else {
                self.refuse_as_diverged(Some(ahead))
            };
        }
        let local = log.local_start()..log_end;
        let is_stored = local.is_empty() || (start < log_end && stored.hole_in(&local).is_none());
        if remote.is_loss_accepted.get()
            && (!is_stored || stored.hole_in(&(start..ahead.end)).is_some())
        {
            return self.leave(ahead);
        }
        // The store's retention has passed an old copy of the disks. That does not hold for records which the copy has taken.
        let has_expired =
            stored.start >= log_end && (is_preferred || remote.unconfirmed_from.get() >= log_end);
        if !is_stored && !has_expired {
            return self.refuse_as_diverged((stored.start >= log_end).then_some(ahead));
        }
        assert!(
            epochs.latest() < Some(self.epoch),
            "new records get a later epoch than the store's"
        );
        warn!(topic = &*remote.topic, partition = remote.id.index, %log_end, store_end = %ahead.end, "the store is ahead of the log: the partition continues behind the store's end");
        remote.admission.replace(Admission::unchecked(ahead.end));
        remote.unconfirmed_from.set(CONFIRMED);
        remote.continued_in.set(Some(self.epoch));
        let replica = remote.replica.upgrade().ok_or(RemoteError::Closed)?;
        replica.continue_behind(RemotePart::new(start, ahead.end, epochs), producers);
        remote.is_suspect.set(true);
        Ok(())
    }

    /// The log cannot continue behind the store's records, and its epochs keep the two apart.
    fn leave(self, ahead: Ahead) -> Result<(), RemoteError> {
        let remote = self.remote;
        warn!(topic = &*remote.topic, partition = remote.id.index, store_end = %ahead.end, "the store has records that this leader lacks and cannot continue. `flowstone tiered verify` names their segments");
        self.agree()
    }

    /// Lets producers in. If the log ends where a remote segment ends, the markers of its open transactions are lost, and its
    /// producer ids may be those of another cluster.
    fn agree(self) -> Result<(), RemoteError> {
        let remote = self.remote;
        let log = remote.log_in(self.term)?;
        if log.has_remote_part() && log.local_start() == log.log_end() {
            let has_continued = remote.continued_in.get() == Some(self.epoch);
            let is_lost =
                log.producers().iter().any(|it| has_continued || it.transaction_start.is_some());
            // A mirror brings the markers itself.
            if is_lost && remote.settings()?.mirror_state.is_writable() {
                let replica = remote.replica.upgrade().ok_or(RemoteError::Closed)?;
                replica.forget_producers().map_err(|why| RemoteError::Local(why.to_string()))?;
            }
        }
        remote.continued_in.set(None);
        if !remote.is_open() {
            remote.open();
        }
        Ok(())
    }

    fn refuse(self, why: String) -> Result<(), RemoteError> {
        self.remote.refuse(self.remote.log_in(self.term)?.log_end(), why, false);
        Ok(())
    }

    fn behind(self, found: &Reconciliation) -> String {
        let end =
            found.ahead.map(|it| format!(", up to offset {}", it.end.plus(-1))).unwrap_or_default();
        format!(
            "tiered storage has newer records than the log{end}. The disks were restored from a copy, or a copy of this cluster \
             writes to the store. `flowstone tiered restore {}` continues behind the store's records",
            self.remote.topic
        )
    }

    /// The log can take the store's records only if their `end` is beyond its own: no offset goes back.
    fn refuse_as_diverged(self, end: Option<Ahead>) -> Result<(), RemoteError> {
        let (topic, log_end) = (&self.remote.topic, self.remote.log_in(self.term)?.log_end());
        let other_choice = if end.is_some_and(|it| it.end > log_end) {
            format!("`flowstone tiered restore {topic} --prefer-store` keeps those of the store")
        } else {
            "`flowstone log dump` reads those of the store before that".to_owned()
        };
        let why = format!(
            "tiered storage has other records than the log. `flowstone tiered discard {topic}` keeps those of the log. {other_choice}"
        );
        self.remote.refuse(log_end, why, true);
        Ok(())
    }
}
