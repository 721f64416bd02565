//! A leader in doubt compares its partition with the store. `flowstone_tiering::Admission` decides what follows.

use crate::error::RemoteError;
use crate::log::{Leader, RemoteLog, Term};
use crate::tier::Tier;
use flowstone_log::{Epochs, ProducerState, RemotePart};
use flowstone_runtime::now;
use flowstone_segments::{SegmentId, names};
use flowstone_tiering::{
    Ahead, Catalogue, Conflict, Decision, Depth, History, LeaderView, Reconciliation, Stage, Wanted,
};
use flowstone_types::{Instant, Offset};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::warn;

/// A leader that refuses records compares again at each retention check, but not more often than this.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// How often a replica checks whether its broker holds the store.
const WAITING_PAUSE: Duration = Duration::from_millis(250);

/// The state of that task.
#[derive(Default)]
pub(crate) struct Reconciler {
    /// The term of the last refusal, and when to compare again in it.
    refused: Option<(Term, Instant)>,
    /// The segments whose last batch equals that of the log. They are kept while the leader refuses records.
    compared: BTreeSet<SegmentId>,
    comparing: Option<Comparing>,
}

/// Counts a leader in `Status::comparing_leaders`, so that the other shards know when to ask for [`RemoteLog::is_comparing`].
struct Comparing(Rc<Tier>);

impl Comparing {
    fn new(tier: &Rc<Tier>) -> Self {
        tier.base.node.status.comparing_leaders.fetch_add(1, Relaxed);
        Self(Rc::clone(tier))
    }
}

impl Drop for Comparing {
    fn drop(&mut self) {
        self.0.base.node.status.comparing_leaders.fetch_sub(1, Relaxed);
    }
}

impl Reconciler {
    pub async fn round(&mut self, remote: &Rc<RemoteLog>) -> Result<Instant, RemoteError> {
        let is_leader = remote.observe()?;
        let is_awaited = is_leader && !remote.is_open() && remote.conflict().is_none();
        self.comparing = is_awaited.then(|| Comparing::new(&remote.tier));
        remote.sync_doubt().await;
        let term = remote.term()?;
        let stage = remote.admission.borrow().stage().clone();
        let waits = term.is_read_only && !remote.tier.is_read_only();
        let next = if waits { now().after(WAITING_PAUSE) } else { Instant::NEVER };
        let Some(epoch) = term.led_epoch.filter(|_| is_leader && stage != Stage::Open) else {
            self.refused = None;
            self.compared = BTreeSet::new();
            return Ok(next);
        };
        if let Some((_, due)) = self.refused.filter(|it| it.0 == term && now() < it.1) {
            return Ok(next.min(due));
        }
        let leader = Leader { remote, term, epoch };
        if matches!(stage, Stage::Continuing(..)) || leader.ends_agree().await? {
            leader.agree()?;
        } else {
            // In a new term, all listings are new.
            if self.refused.is_some_and(|it| it.0 == term) {
                remote.outdate(Catalogue::outdate).await;
            }
            remote.read_all(term, Offset::ZERO).await?;
            leader.judge(&mut self.compared).await?;
        }
        let due = now().after(remote.tier.check_interval().max(PAUSE_MIN));
        self.refused = remote.conflict().map(|_| (term, due));
        Ok(now())
    }
}

impl Leader<'_> {
    /// Looks only at the objects from the log's end on, so that producers need not wait for a whole listing.
    async fn ends_agree(self) -> Result<bool, RemoteError> {
        let remote = self.remote;
        let end = self.remote.log()?.log_end();
        let is_enough = || {
            let admission = remote.admission.borrow();
            matches!(admission.stage(), Stage::Unchecked { .. }) && !admission.has_reason_to_doubt()
        };
        if !is_enough() {
            return Ok(false);
        }
        let permit = remote.permit().await;
        remote.outdate(|it| it.outdate_near(end)).await;
        remote.find(end, Wanted::AnyExcept(&[]), Depth::Near).await?;
        drop(permit);
        remote.read_all(self.term, end).await?;
        remote.observe()?;
        Ok(is_enough() && remote.reconcile(self.term)?.is_agreed())
    }

    /// Acts on a whole listing.
    async fn judge(self, compared: &mut BTreeSet<SegmentId>) -> Result<(), RemoteError> {
        let remote = self.remote;
        let found = self.remote.reconcile(self.term)?;
        if found.is_epoch_reused && remote.conflict().is_none() {
            // The batches may take long to compare.
            self.refuse(Conflict::Behind(found.ahead.map(|it| it.end)));
        }
        let from = remote.admission.borrow().compares_from(&found);
        if let Some(from) = from {
            self.compare_last_batches(from, compared).await?;
        }
        if let Some(rival) = self.preferred_end(&found).await? {
            // The log must not grow while the store's last segment is read.
            self.refuse(Conflict::Diverged(Some(rival.end)));
            return self.continue_behind(rival, true).await;
        }
        remote.observe()?;
        let image = remote.tier.base.view.image();
        let unclean_epoch = image.topics.partition(remote.id).and_then(|it| it.unclean_epoch);
        remote.change(|it| it.note_unclean_epoch(unclean_epoch));
        let found = remote.reconcile(self.term)?;
        match remote.ask(|_, log| remote.admission.borrow().judge(&found, log))? {
            Decision::Agree => self.agree()?,
            Decision::Continue(ahead) => self.continue_behind(ahead, false).await?,
            Decision::Refuse(conflict) => self.refuse(conflict),
        }
        Ok(())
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
                match remote.compare_last_batch(segment).await {
                    Ok(()) => drop(compared.insert(segment.segment_id())),
                    Err(error) if error.is_verdict() => {}
                    Err(error) => return Err(error),
                }
                remote.change(|it| it.store_answered(now()));
            }
        }
        Ok(())
    }

    /// The end of the store, if the operator has chosen its records for this leader. No offset goes back.
    async fn preferred_end(self, found: &Reconciliation) -> Result<Option<Ahead>, RemoteError> {
        let remote = self.remote;
        let Some(rival) = found.rival.filter(|_| !found.is_epoch_reused) else { return Ok(None) };
        let choice =
            remote.tier.get_if_present(&names::prefer_store(&remote.prefix, self.epoch)).await?;
        Ok((choice.is_some() && rival.end > remote.log_in(self.term)?.log_end()).then_some(rival))
    }

    /// Empties the local log and continues at the store's end, if the admission allows that.
    async fn continue_behind(self, ahead: Ahead, is_preferred: bool) -> Result<(), RemoteError> {
        let remote = self.remote;
        let (log_start, log_end) = remote.log().map(|log| (log.log_start(), log.log_end()))?;
        let log_start = remote.admission.borrow().kept_start(log_start);
        let read = async {
            let Some(last) = &ahead.segment else { return Ok(Default::default()) };
            let state = remote.read_state(log_start, last, &remote.manifest(last).await?).await?;
            Ok::<(Epochs, ProducerState), RemoteError>((state.0.epochs, state.1))
        };
        let state = read.await;
        if remote.log_in(self.term)?.log_end() != log_end {
            return Err(RemoteError::Closed); // The wait of the producers has ended.
        }
        let decision = match &state {
            Ok((epochs, _)) => {
                let history = History { epochs: epochs.entries(), end: ahead.end };
                self.judge_continuation(history, log_start, is_preferred)?
            }
            Err(error) if error.is_verdict() => {
                remote.admission.borrow().judge_unreadable(log_end, error.to_string())
            }
            Err(error) => return Err(error.clone()),
        };
        let topic = &*remote.topic;
        let partition = remote.id.index;
        let store_end = ahead.end.0;
        match decision {
            Decision::Refuse(conflict) => self.refuse(conflict),
            Decision::Agree => {
                warn!(
                    topic,
                    partition,
                    store_end,
                    "the store has records that this leader lacks and cannot continue. `flowstone tiered verify` names their segments"
                );
                self.agree()?;
            }
            Decision::Continue(start) => {
                let (epochs, producers) = state?;
                assert!(epochs.latest() < Some(self.epoch), "new records get a later epoch");
                warn!(topic, partition, %log_end, store_end, "the store is ahead of the log: the partition continues behind the store's end");
                remote.change(|it| it.decide(Decision::Continue((self.epoch, ahead.end))));
                remote
                    .replica()?
                    .continue_behind(RemotePart::new(start, ahead.end, epochs), producers);
            }
        }
        Ok(())
    }

    /// `history` is the store's own.
    fn judge_continuation(
        self,
        history: History<'_>,
        log_start: Offset,
        is_preferred: bool,
    ) -> Result<Decision<Offset>, RemoteError> {
        let remote = self.remote;
        // No segment differs from that history.
        remote.catalogue.borrow_mut().forget_differences();
        remote.with_view(self.term, |catalogue, log| {
            let start = history.epochs.first().map_or(history.end, |it| it.1).max(log_start);
            let stored = catalogue.reconcile(&LeaderView {
                start,
                local_start: history.end,
                history,
                ..log
            });
            remote.admission.borrow().judge_continuation(&log, (history, &stored), is_preferred)
        })
    }

    /// Lets producers in. If the log ends where a remote segment ends, the markers of its open transactions are lost, and its
    /// producer ids may be those of another cluster.
    fn agree(self) -> Result<(), RemoteError> {
        let remote = self.remote;
        let log = remote.log_in(self.term)?;
        if log.has_remote_part() && log.local_start() == log.log_end() {
            let has_continued = matches!(remote.admission.borrow().stage(), Stage::Continuing(..));
            let is_lost =
                log.producers().iter().any(|it| has_continued || it.transaction_start.is_some());
            // A mirror brings the markers itself.
            if is_lost && remote.settings()?.mirror_state.is_writable() {
                let forgotten = remote.replica()?.forget_producers();
                forgotten.map_err(|why| RemoteError::Local(why.to_string()))?;
            }
        }
        remote.change(|it| it.decide(Decision::Agree));
        Ok(())
    }

    fn refuse(self, conflict: Conflict) {
        self.remote.change(|it| it.decide(Decision::Refuse(conflict)));
    }
}
