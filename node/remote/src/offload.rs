//! Each replica checks the copies of its segments once they are uploaded, and applies local retention.
//!
//! The store has verified the checksum of each upload. So a check downloads no records: a listing must show all three objects
//! with their sizes, and the manifest must be readable with this broker's keys.
//!
//! Invariant: a segment leaves the disk only after its check. A new listing must also show the copy, unless the store does not
//! answer and the disk is short of space: the copy may be lost since its check.

use crate::error::RemoteError;
use crate::log::{Progress, RemoteLog, Term, dated, first_base, local_segments};
use crate::peers::{Peers, Question};
use crate::read::Source;
use crate::upload::{until_decided, upload};
use flowstone_config::TopicTiering;
use flowstone_runtime::{fs, guarded_clock, now};
use flowstone_store::missing_bytes;
use flowstone_tiering::{Access, Depth, Wanted};
use flowstone_types::{Instant, Offset};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, warn};

/// How often a follower checks whether its leader has ended tiered storage, and a replica whether it can give up lost segments.
const WAITING_PAUSE: Duration = Duration::from_millis(250);
/// While a copy is missing, the pause between two attempts is half of the wait so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// An upload that no listing shows after this time is lost.
const LISTED_WITHIN: Duration = Duration::from_secs(15);
/// With less free space, a disk is short of it, whatever `flowstone.undelete.free.percent` says.
const FREE_PERCENT_MIN: i32 = 5;
/// The segments that one round checks, and that it deletes.
const SEGMENTS_AT_ONCE: usize = 32;

/// The state of that task.
#[derive(Default)]
pub(crate) struct Offload {
    /// When the last attempt ended.
    tried: Instant,
    /// What the attempts have had before them, and since when.
    waiting: Option<((Progress, [Offset; 3]), Instant)>,
    /// The end of uploads that a listing has lacked, and since when.
    unlisted: Option<(Offset, Instant)>,
    /// Whether the log start was raised for the end of tiered storage, and may not be on the disk yet.
    is_start_unstored: bool,
}

/// What all steps of one round go by.
#[derive(Clone, Copy)]
struct Round<'a> {
    remote: &'a Rc<RemoteLog>,
    term: Term,
    config: &'a TopicTiering,
    /// The end of the segments whose copies may be checked.
    sealed_end: Offset,
}

impl Offload {
    pub async fn round(
        &mut self,
        remote: &Rc<RemoteLog>,
        is_check: bool,
    ) -> Result<Instant, RemoteError> {
        // A store that is down must not hold up local retention.
        let lost = give_up_lost(remote).await;
        let next = self.retain(remote, is_check).await?;
        Ok(next.min(lost?))
    }

    async fn retain(
        &mut self,
        remote: &Rc<RemoteLog>,
        is_check: bool,
    ) -> Result<Instant, RemoteError> {
        let term = remote.term()?;
        let is_shut_out = remote.tier.access() == Access::ShutOut;
        pause_total_retention(remote, term.is_tiered && is_shut_out)?;
        if term.deletes_all {
            return self.end(remote, term).await;
        }
        let log = remote.log()?;
        if term.is_tiered && !log.has_remote_part() && first_base(&log) > log.log_start() {
            // No segment has these offsets, so they would be a hole in the store.
            log.advance_log_start(first_base(&log)).await?;
        }
        let is_paused = is_shut_out || remote.tier.is_read_only() || remote.conflict().is_some();
        let config = remote.settings()?.tiering.filter(|it| !it.is_copy_disabled && !is_paused);
        let Some(config) = config else { return Ok(Instant::NEVER) };
        let may_check = !term.is_read_only && (term.led_epoch.is_none() || remote.is_open());
        // Only at a check: old records may arrive as fast as they are uploaded.
        if is_check
            && may_check
            && local_segments(&log, |it| it.segments.len() == 1)
            && expired_end(remote, &config).await? > log.local_start()
        {
            log.end_active_segment().await;
        }
        let sealed_end = local_segments(&log, |it| it.sealed_end(it.end)).filter(|_| may_check);
        let decided = until_decided(remote)?;
        drop(log);
        let round =
            Round { remote, term, config: &config, sealed_end: sealed_end.unwrap_or_default() };
        Ok(self.offload(round).await?.min(decided))
    }

    /// Checks the copies up to `sealed_end`, and deletes the checked segments that have expired.
    async fn offload(&mut self, round: Round<'_>) -> Result<Instant, RemoteError> {
        let Round { remote, config, sealed_end, .. } = round;
        let checked = remote.checked_end().await?;
        let due = due_end(remote, config).await?;
        if due.is_none() && sealed_end <= checked {
            return Ok(Instant::NEVER);
        }
        let work =
            (remote.progress.get(), [checked, sealed_end, expired_end(remote, config).await?]);
        // After an error, the task's own pause counts.
        let since = self.waiting.take().filter(|it| it.0 == work).map_or_else(now, |it| it.1);
        let next = self.tried.after((self.tried.since(since) / 2).clamp(PAUSE_MIN, PAUSE_MAX));
        if now() >= next {
            self.attempt(round).await?;
        }
        self.waiting = Some((work, since));
        Ok(next)
    }

    async fn attempt(&mut self, round: Round<'_>) -> Result<(), RemoteError> {
        let Round { remote, term, config, .. } = round;
        let result = self.check(round).await;
        self.tried = now();
        // If the store answers, the segments that it has not just listed wait for the next attempt.
        let listed_end = match &result {
            Ok(listed_end) => Some(*listed_end),
            Err(error) if remote.tier.is_outage(error) && is_short_of_space(remote).await? => None,
            Err(error) => return Err(error.clone()),
        };
        if let Some(due) = due_end(remote, config).await? {
            give_up_below(remote, term, due.min(listed_end.unwrap_or(due))).await?;
        }
        result?;
        self.mend(round).await
    }

    /// Lists the copies of the segments that are due, and those that were uploaded since the last check. Returns the end of the
    /// former.
    async fn check(&mut self, round: Round<'_>) -> Result<Offset, RemoteError> {
        let Round { remote, term, config, sealed_end } = round;
        let checked = remote.checked_end().await?;
        let due = due_end(remote, config).await?;
        let (segments, local_start) =
            remote.log().map(|it| (it.local_segments(), it.local_start()))?;
        let step = |from, to: Offset| {
            let mut later = segments.iter().map(|it| it.base).filter(|base| *base > from);
            later.nth(SEGMENTS_AT_ONCE).map_or(to, |base| base.min(to))
        };
        let due = step(local_start, due.unwrap_or(local_start));
        let uploaded_end =
            if sealed_end > checked { uploaded_end(remote, term).await } else { checked };
        let new_end = step(checked, uploaded_end.min(sealed_end));
        // A follower that is behind cannot judge a copy yet.
        let has_all = uploaded_end <= remote.log()?.log_end();
        if due > local_start || new_end > checked {
            let from = if due > local_start { local_start } else { checked };
            remote.outdate(|it| it.outdate_near(from)).await;
        }
        let mut end = check_copies(remote, local_start, due, false).await?;
        if end < due {
            remote.wake(); // The leader uploads the segment again.
        } else {
            end = check_copies(remote, checked, new_end, true).await?;
            self.unlisted = self.unlisted.or((end < new_end && has_all).then(|| (new_end, now())));
        }
        remote.log_in(term)?;
        if let Err(error) = remote.note_checked(end).await {
            debug!(%error, "after the next start, the copies are checked again");
        }
        Ok(due)
    }

    /// Acts if the store keeps lacking an upload. The leader's own task uploads again what the leader still has.
    async fn mend(&mut self, round: Round<'_>) -> Result<(), RemoteError> {
        let Round { remote, term, config, .. } = round;
        let at = remote.checked_end().await?;
        self.unlisted.take_if(|it| it.0 <= at);
        if self.unlisted.is_none_or(|it| now().since(it.1) < LISTED_WITHIN) || term.is_read_only {
            return Ok(());
        }
        let store = &remote.tier.settings.location;
        if remote.ask(|it, history| it.known_at(at, Wanted::Copy, history))?.is_some() {
            return Err(RemoteError::Local(format!(
                "the listings of {store} lack the segments that were uploaded, so local retention waits. Check \
                 rsm.config.key.prefix: some stores drop a leading or repeated slash"
            )));
        }
        if term.led_epoch.is_some() || uploaded_end(remote, term).await <= at {
            self.unlisted = None;
        } else if let Some(base) =
            dated(remote, |it| it.to_upload(at, config, guarded_clock())).await?
        {
            warn!(topic = &*remote.topic, partition = remote.id.index, offset = %at, "{store} lacks a segment that the leader has uploaded, so this follower uploads it again. All brokers need the same store");
            Box::pin(upload(remote, term, base)).await?;
        }
        Ok(())
    }

    /// Makes the replica independent of the store.
    async fn end(&mut self, remote: &Rc<RemoteLog>, term: Term) -> Result<Instant, RemoteError> {
        if remote.log()?.has_remote_part() {
            self.is_start_unstored = true;
            if term.led_epoch.is_some() {
                let start = remote.start_without_store(term).await?;
                remote.log_in(term)?.advance_log_start(start).await?;
            } else if !remote.has_final_start().await? {
                return Ok(now().after(WAITING_PAUSE));
            }
        }
        if remote.log_in(term)?.has_remote_part() {
            Box::pin(remote.download(term)).await?;
        }
        if self.is_start_unstored {
            let log = remote.log_in(term)?;
            log.advance_log_start(log.log_start()).await?;
            self.is_start_unstored = false;
        }
        // The leader deletes the checked copies once all replicas are off.
        remote.note_checked(Offset::ZERO).await?;
        let is_off = !remote.log_in(term)?.has_remote_part();
        remote.note_progress(Progress { is_off, ..remote.progress.get() });
        Ok(Instant::NEVER)
    }
}

/// The retention in outdated metadata must not raise the log start: the store's segments would follow after a restore.
fn pause_total_retention(remote: &RemoteLog, is_paused: bool) -> Result<(), RemoteError> {
    let log = remote.log()?;
    let set = Arc::clone(&remote.settings()?.log);
    let limits = if is_paused { (-1, -1) } else { (set.retention_ms, set.retention_bytes) };
    let mut config = log.config();
    if (config.retention_ms, config.retention_bytes) != limits {
        let changed = Arc::make_mut(&mut config);
        (changed.retention_ms, changed.retention_bytes) = limits;
        log.reconfigure(config);
    }
    Ok(())
}

/// Whether the volume of the log has no room for data that it keeps only as a precaution.
async fn is_short_of_space(remote: &RemoteLog) -> Result<bool, RemoteError> {
    let percent = remote.tier.base.view.config().settings.undelete_free_percent;
    let path = remote.log()?.path();
    let space = fs::space(&path).await;
    Ok(space.is_ok_and(|it| missing_bytes(&it, percent.max(FREE_PERCENT_MIN)) > 0))
}

/// The end of the segments that are beyond local retention, or zero.
async fn expired_end(remote: &RemoteLog, config: &TopicTiering) -> Result<Offset, RemoteError> {
    Ok(dated(remote, |it| it.expired_end(config, guarded_clock())).await?.unwrap_or_default())
}

/// The end of those that are also checked.
async fn due_end(remote: &RemoteLog, config: &TopicTiering) -> Result<Option<Offset>, RemoteError> {
    let expired_end = expired_end(remote, config).await?;
    let end = expired_end.min(remote.checked_end().await?);
    let log = remote.log()?;
    Ok(local_segments(&log, |it| it.sealed_end(end)).filter(|it| *it > log.local_start()))
}

/// How far the leader has uploaded, or zero. The question costs a follower no call to the store.
async fn uploaded_end(remote: &RemoteLog, term: Term) -> Offset {
    if term.led_epoch.is_some() {
        return remote.progress.get().tiered_end.unwrap_or_default();
    }
    let told = remote.ask_peers(Peers::Leader, Question::LastTiered).await.unwrap_or_default();
    told.first().map_or(Offset::ZERO, |it| it.1.plus(1))
}

/// How far the newest listing shows usable copies `from` this offset on. The search ends at `to`.
async fn check_copies(
    remote: &Rc<RemoteLog>,
    from: Offset,
    to: Offset,
    is_first_check: bool,
) -> Result<Offset, RemoteError> {
    if from >= to {
        return Ok(from);
    }
    let _permit = remote.tier.chores.acquire().await;
    let mut end = from;
    while end < to
        && let Some(copy) = remote.find(end, Wanted::SeenCopy, Depth::Near).await?
    {
        end = copy.end;
    }
    // A reader may choose any segment with these offsets, so all of them are checked.
    let mut at = from;
    while at < end {
        at = remote.resolve(|it, _| it.known_from(at)).await?;
    }
    for copy in remote.ask(|it, history| it.overlapping(&(from..end), history))? {
        // Before this start, a copy of the cluster may have uploaded other records in the same epoch.
        let uploaded = Source::open(remote, copy).await?.manifest.metadata.uploaded;
        if is_first_check && uploaded < remote.tier.base.node.started {
            remote.compare_last_batch(copy).await?;
        }
    }
    // The log may have been truncated and filled again meanwhile.
    let next = |at: &Offset| {
        let copy = remote.ask(|it, history| it.known_at(*at, Wanted::SeenCopy, history));
        (*at < end).then_some(copy.ok()??.end)
    };
    Ok(std::iter::successors(Some(from), next).last().map_or(from, |it| it.min(end)))
}

/// Gives up the oldest local segments if their files have lost all records, and the store has them. Local retention has no say.
async fn give_up_lost(remote: &Rc<RemoteLog>) -> Result<Instant, RemoteError> {
    let term = remote.term()?;
    let Some(lost_end) = remote.log()?.lost_front() else { return Ok(Instant::NEVER) };
    let local_start = remote.log()?.local_start();
    // No local batch is left to compare the copies with.
    let copied_end = check_copies(remote, local_start, lost_end, false).await?.min(lost_end);
    let bases = remote.log_in(term)?.local_segments().into_iter().map(|it| it.base);
    let base = bases.filter(|base| *base <= copied_end).max().unwrap_or(local_start);
    if base > remote.checked_end().await?
        && let Err(error) = remote.note_checked(base).await
    {
        debug!(%error, "after the next start, the copies are checked again");
    }
    if base > local_start {
        give_up_below(remote, term, base).await?;
        if remote.log()?.local_start() < base {
            return Ok(now().after(WAITING_PAUSE));
        }
        warn!(topic = &*remote.topic, partition = remote.id.index, first_offset = %local_start, last_offset = %base.plus(-1), "the local segments have lost these records, so they are read from tiered storage");
    }
    remote.log()?.note_store_asked(lost_end);
    Ok(Instant::NEVER)
}

/// Gives up the local segments below `base`.
async fn give_up_below(remote: &RemoteLog, term: Term, base: Offset) -> Result<(), RemoteError> {
    if let Some(before) = remote.remote_time_bound().await {
        let largest = dated(remote, |it| it.largest_below(base)).await?;
        remote.note_largest_timestamp(base, before.max(largest)).await;
    }
    if base <= remote.checked_end().await? {
        remote.log_in(term)?.advance_local_start(base).await?;
        remote.wake();
    }
    Ok(())
}
