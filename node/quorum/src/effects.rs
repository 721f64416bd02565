//! The task that performs Raft's effects in order, and runs the timers of Raft and of the
//! controller.

use crate::quorum::MetadataQuorum;
use anyhow::bail;
use flowstone_raft::{Effect, Fault, Input, QuorumState, Response};
use flowstone_runtime::{deadline, now, yield_now};
use flowstone_store::{AppendError, ReadError};
use flowstone_types::{Instant, NodeId, Offset};
use std::time::Duration;
use tracing::{error, info, warn};

/// A timer that is late by this much shows that the process was paused, or waited for a disk.
const STOOD_STILL: Duration = Duration::from_millis(100);
/// While the disk is full, the controller's timers and failed snapshots are retried at this
/// interval.
const FULL_RETRY: Duration = Duration::from_millis(500);
/// After a pause, the timers wait this long, so that the requests that arrived meanwhile are
/// handled first. Otherwise the controller would fence brokers because of its own pause.
const HEAR_FIRST: Duration = Duration::from_millis(100);

/// Kafka's error code for a fault that has no code of its own.
const UNKNOWN_SERVER_ERROR: i16 = -1;

impl MetadataQuorum {
    /// Performs Raft's effects in order, and runs the timers, until the node stops.
    pub(crate) async fn drive(self) {
        let mut due = Instant::NEVER;
        let mut hears_until = None;
        while !self.is_stopping() {
            let woken = self.0.wake.notified();
            let next = self.0.effects.borrow_mut().pop_front();
            if let Some(effect) = next {
                self.0.performing_since.set(Some(now()));
                if let Err(why) = self.perform(effect).await {
                    return self.fail(why);
                }
                self.0.performing_since.set(None);
                self.0.performed.notify_all();
                continue;
            }
            if now() >= due {
                if hears_until.is_none() && now().since(due) >= STOOD_STILL {
                    hears_until = Some(now().after(HEAR_FIRST));
                }
                if let Some(until) = hears_until.filter(|until| now() < *until) {
                    deadline(until, woken).await;
                    continue;
                }
                hears_until = None;
                if let Some(id) = self.0.retry_snapshot.take() {
                    self.tell(Input::SnapshotNotTaken(id));
                }
                self.tell(Input::Tick);
                self.update_idle_interval();
                self.tick_controller();
                yield_now().await;
            }
            self.hand_over_if_full();
            self.update_idle_interval();
            due = self.next_deadline();
            if self.0.effects.borrow().is_empty() {
                deadline(due, woken).await;
            }
        }
    }

    /// Resigns as the leader if the disk of the metadata log is full, so that another voter leads.
    fn hand_over_if_full(&self) {
        let leads = || self.0.raft.borrow().leading().is_some();
        if self.is_only_voter() {
            return; // No other voter could lead.
        }
        if leads() && matches!(self.0.files.log.takes(), Err(AppendError::DiskFull)) {
            self.tell(Input::LogFull);
            if !leads() {
                warn!(
                    "the metadata log cannot be written: resigning, so that another controller becomes active"
                );
            }
        }
    }

    fn next_deadline(&self) -> Instant {
        let raft = self.0.raft.borrow().next_deadline().unwrap_or(Instant::NEVER);
        let retry = self.0.retry_snapshot.get().map_or(Instant::NEVER, |_| now().after(FULL_RETRY));
        let controller = match self.0.files.log.takes() {
            Ok(()) => self.controller_deadline(),
            Err(_) => now().after(FULL_RETRY),
        };
        raft.min(controller).min(retry)
    }

    async fn perform(&self, effect: Effect) -> anyhow::Result<()> {
        let files = &self.0.files;
        match effect {
            Effect::SaveState(state) => {
                self.save_state(&state).await?;
                self.tell(Input::StateSaved);
            }
            Effect::Append { batches, end } => {
                let is_leader = self.0.raft.borrow().leading().is_some();
                let counts = &self.0.counts;
                let window = if is_leader { &counts.appended } else { &counts.fetched };
                window.add(now(), (end.0 - files.log.log_end().0) as f64);
                files.append(batches, end).await?;
            }
            Effect::Truncate { end } => {
                self.keeps_committed(end)?;
                info!(%end, "truncating the metadata log where it diverges from the leader's log");
                files.log.truncate(end).await?;
                self.tell(Input::Truncated);
                // Raft ignores the flushes that are reported during a truncation, so report the
                // durable end again.
                self.tell(Input::Flushed { end: files.log.durable_end() });
            }
            Effect::Send { id, to, request } => self.send(id, &to, request),
            Effect::Respond { token, response } => self.answer(token, response),
            Effect::ReadAndRespond { token, from, bytes_max, mut response } => {
                let end = files.log.log_end();
                match files.log.read(from, end, bytes_max as usize, true).await {
                    Ok(read) => response.responses[0].partitions[0].records = Some(read.joined()),
                    // A temporary read error must not stop the quorum. The other node asks again.
                    Err(ReadError::Storage(why)) if why.may_pass() => {
                        if self.0.troubles.borrow_mut().may_warn_of_read(now()) {
                            error!("cannot send records of the metadata log: {why}");
                        }
                        response.error_code = UNKNOWN_SERVER_ERROR;
                    }
                    Err(why) => return Err(why.into()),
                }
                self.answer(token, Response::Fetch(response));
            }
            Effect::ReadPieceAndRespond { token, id, position, bytes_max, mut response } => {
                match files.read_piece(id, position, bytes_max as usize).await {
                    Ok(piece) => response.topics[0].partitions[0].unaligned_records = piece,
                    // The node may lack file descriptors for a while. The other node asks again.
                    Err(why) => {
                        if self.0.troubles.borrow_mut().may_warn_of_read(now()) {
                            error!("cannot send a snapshot of the metadata log: {why:#}");
                        }
                        response.error_code = UNKNOWN_SERVER_ERROR;
                    }
                }
                self.answer(token, Response::FetchSnapshot(response));
            }
            Effect::WritePiece { id, position, bytes } => {
                files.write_piece(id, position, &bytes).await?;
                self.tell(Input::PieceWritten { id, end: position + bytes.len() as u64 });
            }
            Effect::InstallSnapshot { id } => match files.check(id).await? {
                Some(taken) => {
                    self.keeps_committed(id.end)?;
                    self.check_snapshot(&taken.image).await?;
                    files.install(id).await?;
                    let last = self.0.last_committed.get();
                    self.0.last_committed.set(last.filter(|it| it.base_offset >= id.end));
                    *self.0.installed.borrow_mut() = Some((taken.image, id.end));
                    self.tell(Input::SnapshotInstalled { file: taken.file, quorum: taken.quorum });
                    self.0.committed_changed.notify_all();
                }
                None => self.tell(Input::SnapshotRefused(id)),
            },
            Effect::TakeSnapshot { id, last_timestamp } => {
                self.0.wanted.set(Some((id, last_timestamp)));
                self.0.committed_changed.notify_all();
            }
            Effect::DropBefore(id) => {
                // Files that cannot be deleted now are deleted after a later snapshot.
                if let Err(why) = files.drop_before(id).await {
                    error!("cannot delete old snapshots of the metadata log: {why:#}");
                }
                self.tell(Input::Dropped { log_bytes: files.log.size() });
            }
            Effect::Committed(offset) => {
                files.log.set_high_watermark(offset);
                self.0.committed.set(offset);
                if self.0.behind_since.get().is_none() && offset > self.0.followed.get() {
                    self.0.behind_since.set(Some(now()));
                }
                self.0.committed_changed.notify_all();
                self.decisions_committed(offset);
            }
            Effect::LeaderChanged { epoch, leader } => {
                info!(epoch = epoch.0, leader = leader.map(|leader| leader.0), "metadata quorum");
                self.0.counts.leader_changed(now(), leader.is_some());
                self.deactivate();
                self.0.leader_changed.notify_all();
                self.0.committed_changed.notify_all();
            }
            Effect::Fault(fault) => bail!(fault),
        }
        Ok(())
    }

    /// Refuses to cut the log at `end` if that would remove records that were committed before this
    /// start. Raft cannot check that, because after a start it knows only that its snapshot is
    /// committed. If the controllers were formatted again, this log may be the last copy of the
    /// metadata.
    fn keeps_committed(&self, end: Offset) -> Result<(), Fault> {
        let high_watermark = self.0.committed_before;
        if end >= high_watermark {
            return Ok(());
        }
        let epoch = self.0.raft.borrow().epoch();
        Err(Fault::TruncationOfCommitted { epoch, to: end, high_watermark })
    }

    async fn save_state(&self, state: &QuorumState) -> anyhow::Result<()> {
        let (kraft_version, voters) = {
            let raft = self.0.raft.borrow();
            let quorum = raft.quorum();
            let voters: Vec<NodeId> = quorum.keys().map(|voter| voter.id).collect();
            (quorum.kraft_version, voters)
        };
        self.0.files.save_state(state, kraft_version, &voters).await
    }
}
