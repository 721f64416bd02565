//! Moves records off the local disk: the leader uploads segments, and each replica applies local retention.

use crate::error::RemoteError;
use crate::log::{Progress, RemoteLog, Term, first_base, local_segments};
use crate::upload::upload;
use flowstone_config::TopicTiering;
use flowstone_runtime::{guarded_clock, now, wall_clock};
use flowstone_tiering::{Depth, LocalSegments, Undated, Wanted};
use flowstone_types::{Instant, Offset};
use std::time::Duration;

/// How often a sealed segment is looked at until it is decided.
const UNDECIDED_PAUSE: Duration = Duration::from_millis(250);
/// A backlog is uploaded for this long before local retention has a turn.
const UPLOADS_IN_A_ROW: Duration = Duration::from_secs(1);
/// A replica lists for copies at most this often. While one is missing, the pause is half of the wait so far.
/// So a quiet follower whose leader has not rolled yet makes ever fewer calls.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(500);
const LOOK_PAUSE_MAX: Duration = Duration::from_hours(1);

/// The state of that task.
#[derive(Default)]
pub(crate) struct Offload {
    looked: Instant,
    /// Whether the log start was raised for the end of tiered storage, and may not be on the disk yet.
    is_start_unstored: bool,
    /// Since when local retention waits for a copy, and what was true then.
    waiting: Option<(Instant, Situation)>,
}

/// If any of this changes, a missing copy may soon exist.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Situation {
    term: Term,
    local_start: Offset,
    expired_end: Offset,
    tiered_end: Option<Offset>,
}

impl Offload {
    pub async fn round(
        &mut self,
        remote: &RemoteLog,
        is_check: bool,
    ) -> Result<Instant, RemoteError> {
        let term = remote.term()?;
        let log = remote.log()?;
        if term.deletes_all && (log.has_remote_part() || self.is_start_unstored) {
            self.is_start_unstored = true;
            log.advance_log_start(log.local_start()).await?;
            self.is_start_unstored = false;
        } else if term.is_tiered && !log.has_remote_part() && first_base(&log) > log.log_start() {
            // No segment has these offsets, so they would be a hole in the store.
            log.advance_log_start(first_base(&log)).await?;
        }
        drop(log);
        remote.progress.update(|it| Progress { is_off: term.deletes_all && it.term == term, ..it });
        let config = remote.settings()?.tiering;
        let Some(config) = config.filter(|it| !it.is_copy_disabled && !term.is_read_only) else {
            return Ok(Instant::NEVER);
        };
        // A segment that cannot be uploaded does not keep earlier ones on the disk.
        let uploads = upload_due(remote, term).await;
        let retention = self.retain(remote, term, &config, is_check).await;
        let next = uploads?.min(retention?);
        let soon = next.min(now().after(UNDECIDED_PAUSE));
        Ok(local_segments(&*remote.log()?, |it| if it.has_undecided() { soon } else { next }))
    }

    /// Applies local retention.
    async fn retain(
        &mut self,
        remote: &RemoteLog,
        term: Term,
        config: &TopicTiering,
        is_check: bool,
    ) -> Result<Instant, RemoteError> {
        let Some(expired_end) = dated(remote, |it| it.expired_end(config, guarded_clock())).await?
        else {
            return Ok(Instant::NEVER);
        };
        let log = remote.log_in(term)?;
        let (sealed_end, count) =
            local_segments(&log, |it| (it.sealed_end(expired_end), it.segments.len()));
        let Some(sealed_end) = sealed_end else {
            // Only at a check: old records may arrive as fast as they are uploaded.
            if is_check && count == 1 {
                log.roll_for_upload(wall_clock()).await;
            }
            return Ok(Instant::NEVER);
        };
        let (local_start, tiered_end) = (log.local_start(), remote.progress.get().tiered_end);
        drop(log);
        let situation = Situation { term, local_start, expired_end, tiered_end };
        let since = self.waiting.take().filter(|it| it.1 == situation).map_or_else(now, |it| it.0);
        let pause = (self.looked.since(since) / 2).clamp(LOOK_PAUSE_MIN, LOOK_PAUSE_MAX);
        let mut next = self.looked.after(pause);
        if now() >= next {
            let seen_end = seen_end(remote, local_start, sealed_end).await?;
            let log = remote.log_in(term)?;
            if let Some(base) = local_segments(&log, |it| it.sealed_end(seen_end.min(sealed_end))) {
                log.advance_local_start(base).await?;
            }
            (self.looked, next) = (now(), now());
        }
        self.waiting = Some((since, situation));
        Ok(next)
    }
}

/// Uploads the segments that are due, if this broker leads.
async fn upload_due(remote: &RemoteLog, term: Term) -> Result<Instant, RemoteError> {
    let mut until = Instant::NEVER;
    while term.led_epoch.is_some() && remote.log()?.segment_count() > 1 {
        let turn = remote.tier.chores.acquire().await;
        let end = remote.find_tiered_end(term).await?;
        drop(turn);
        let Some(config) = remote.settings()?.tiering else { break };
        let Some(base) = dated(remote, |it| it.to_upload(end, &config, guarded_clock())).await?
        else {
            break;
        };
        if now() >= until {
            return Ok(now());
        }
        until = until.min(now().after(UPLOADS_IN_A_ROW));
        Box::pin(upload(remote, term, base)).await?;
    }
    Ok(Instant::NEVER)
}

/// How far a new listing shows copies from `start` on that this broker can decrypt. It does not look beyond `end`.
async fn seen_end(remote: &RemoteLog, start: Offset, end: Offset) -> Result<Offset, RemoteError> {
    let _turn = remote.tier.chores.acquire().await;
    remote.outdate(|it| it.outdate_near(start)).await;
    let mut at = start;
    while at < end {
        let mut copy = remote.find(at, Wanted::SeenCopy, Depth::Near).await?;
        if copy.is_none()
            && at == start
            && remote.ask(|it, history| it.continues_after(at, history))?
        {
            copy = remote.search(at, Wanted::SeenCopy).await.ok();
        }
        let Some(copy) = copy else { break };
        // If only the broker that uploaded it has the key pair, the records would be lost with that broker.
        let opened = async { remote.decoder(&*remote.manifest(&copy).await?).await };
        match opened.await {
            Ok(_) => at = copy.end,
            Err(error) if at == start => return Err(error),
            Err(_) => break,
        }
    }
    // The log may have been truncated and filled again meanwhile.
    let seen = |at: &Offset| {
        remote.ask(|it, history| it.find(*at, Wanted::SeenCopy, Depth::Near, history)).ok()?.ok()?
    };
    let start = remote.log()?.local_start();
    Ok(std::iter::successors(Some(start), |at| Some(seen(at)?.end)).last().unwrap_or(start).min(at))
}

/// Asks about the local segments, after reading the timestamps that the answer needs.
async fn dated<T>(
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
