//! Removes a log's newest batches, or all of them, because its leader does not have them.
//!
//! Separate because everybody else who works on a log stands back for it. The steps: what stays is brought to its segments;
//! the journal lets go of the log; the recovery point is lowered; files are removed and cut, the newest first; then memory
//! follows. A crash at any moment leaves the log whole up to some offset that is not below the new end. `rest.rs` finds
//! what stays, `files.rs` changes the disk.
//!
//! Invariants: once a truncation is over, no crash brings back what it removed. From the call on, nothing above the new end
//! is served or reported. What lacks only space or file descriptors is tried until it succeeds.

mod files;
mod rest;

use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{local::oneshot, sleep, spawn, wall_clock};
use flowstone_types::{LeaderEpoch, Offset};

use crate::ends::Ends;
use crate::error::StorageError;
use crate::log::{Inner, Log, Pending, State, Writer};
use crate::tail::Tail;

/// How long until a step that found no space or no file descriptor is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// The truncations of a log that were asked for. They take turns, with each other and with the switch of a move.
#[derive(Default)]
pub(crate) struct Truncations {
    asked: u64,
    done: u64,
    /// The lowest end that was asked for.
    bound: Option<Offset>,
    /// One changes the log's files now: nobody else uses them.
    alone: bool,
    /// One failed: the files may hold less than the log knows of.
    is_unfinished: bool,
    /// The epoch that is to begin at the new end.
    epoch: Option<LeaderEpoch>,
    /// The turn is that of a switch, which changes no batch.
    is_switching: bool,
}

impl Truncations {
    /// Whether one was asked for and is not done. Appends are refused meanwhile.
    pub const fn is_cutting(&self) -> bool {
        self.asked - self.done > self.is_switching as u64
    }

    /// Gives the turn to the switch of a move, until [`Inner::end_turn`].
    pub fn begin_switch(&mut self) {
        assert!(self.are_over(), "a switch waits for truncations");
        self.asked += 1;
        (self.is_switching, self.alone) = (true, true);
    }

    /// Whether none is under way, and no switch.
    pub const fn are_over(&self) -> bool {
        self.asked == self.done
    }

    /// Whether the log knows how far its files reach.
    pub const fn know_files(&self) -> bool {
        self.are_over() && !self.is_unfinished
    }

    /// Whether nobody else may use the log's files.
    pub const fn is_alone(&self) -> bool {
        self.alone
    }

    /// As much of what is below `end` as stays.
    pub fn bound(&self, end: Offset) -> Offset {
        self.bound.map_or(end, |bound| end.min(bound))
    }
}

/// What a truncation leaves.
#[derive(Clone, Copy)]
enum Aim {
    /// What is below this offset.
    Below(Offset),
    /// Nothing. The log goes on at `base`.
    Nothing { base: Offset, log_start: Offset },
}

impl Log {
    /// Truncates the log to `to`: the batch that holds it goes, and all behind it; and every epoch that begins there or
    /// later, even if the log ends before `to` already (KAFKA-10706). Producer state becomes that of the batches that
    /// stay. Below the log's start, the log begins anew, empty.
    ///
    /// From the call on, nothing above `to` is served or reported as durable, and appends are refused as on a full disk.
    /// Once it returns, appends may follow, and nothing that was removed comes back after a crash. It goes on where the
    /// future is dropped. After an error the log is offline.
    pub fn truncate(&self, to: Offset) -> impl Future<Output = Result<(), StorageError>> + use<> {
        self.0.begin_truncation(Aim::Below(to))
    }

    /// Removes everything, and has the next batch begin at `base`. The log starts at `log_start`, which may be inside of
    /// that batch. The rest is as for [`Log::truncate`].
    pub fn start_at(
        &self,
        base: Offset,
        log_start: Offset,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        self.0.begin_truncation(Aim::Nothing { base, log_start })
    }

    /// A leader epoch begins at the log's end, though no batch is in it yet: a follower that knows it must find where to
    /// truncate (KIP-279). During a truncation it begins at the new end.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) {
        let mut state = self.0.state.borrow_mut();
        if state.truncations.is_cutting() {
            state.truncations.epoch = state.truncations.epoch.max(Some(epoch));
        } else {
            state.core.lead(epoch);
        }
    }
}

impl Inner {
    fn begin_truncation(
        self: &Rc<Self>,
        aim: Aim,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        let (done, ended) = oneshot();
        let ended = async move { ended.await.unwrap_or(Err(StorageError::Closed)) };
        if self.shard.closed.get() {
            return ended; // Logs are being closed.
        }
        let turn = {
            let mut state = self.state.borrow_mut();
            let end = match aim {
                Aim::Below(to) => to,
                Aim::Nothing { base, .. } => base,
            };
            state.cleaning.truncate(if let Aim::Below(to) = aim { to } else { Offset::ZERO });
            let truncations = &mut state.truncations;
            truncations.bound = Some(truncations.bound(end));
            truncations.asked += 1;
            truncations.asked - 1
        };
        let log = self.clone();
        spawn(async move {
            log.quiet(|state| state.truncations.done == turn).await;
            let result = log.perform(aim).await;
            if let Err(error) = &result {
                log.state.borrow_mut().truncations.is_unfinished = true;
                log.fail(error);
            }
            log.end_turn();
            let _ = done.send(result); // The caller may have gone on.
        });
        ended
    }

    /// Lets the others go on, after the last of the truncations that were asked for.
    pub fn end_turn(self: &Rc<Self>) {
        {
            let mut state = self.state.borrow_mut();
            (state.truncations.alone, state.truncations.is_switching) = (false, false);
            state.truncations.done += 1;
            if state.truncations.are_over() {
                state.truncations.bound = None;
                if let Some(epoch) = state.truncations.epoch.take() {
                    state.core.lead(epoch);
                }
                state.has_all();
            }
        }
        self.idle.notify_all();
        self.report();
        self.store_sealed();
        if self.state.borrow().truncations.are_over() {
            self.queue();
        }
    }

    async fn perform(self: &Rc<Self>, aim: Aim) -> Result<(), StorageError> {
        let (start, first, end) = {
            let mut state = self.state.borrow_mut();
            state.must_go_on()?;
            let (start, end) = (state.core.start(), state.core.end());
            if let Aim::Below(to) = aim
                && to >= end
            {
                state.core.epochs.truncate_from_end(end);
                return Ok(());
            }
            (start, state.core.locate(start).base, end)
        };
        match aim {
            Aim::Below(to) if to >= start.max(first) => {
                tracing::info!(log = %self.path().display(), from = %end, %to, "truncating the log");
                self.take_alone(to).await?;
                self.end_at(to).await
            }
            Aim::Below(base) | Aim::Nothing { base, .. } => {
                let log_start =
                    if let Aim::Nothing { log_start, .. } = aim { log_start } else { base };
                tracing::info!(log = %self.path().display(), %start, %end, %base, %log_start, "truncating the log fully and starting at a new offset");
                self.take_alone(Offset::ZERO).await?;
                self.begin_anew(base, log_start).await
            }
        }
    }

    /// Drops what waits for its write from the batch that holds `to` on, and brings the rest to its segments. Returns
    /// when nobody else works on the log, and the journal has nothing of it.
    async fn take_alone(self: &Rc<Self>, to: Offset) -> Result<(), StorageError> {
        self.state.borrow_mut().outdate_copy(to);
        self.quiet(|state| !state.busy).await;
        self.drop_waiting(to);
        self.insist(async || {
            while self.build().await?.is_some() {}
            self.write().await?;
            let needs_flush = self.state.borrow().ends.is_flush_needed();
            if needs_flush { self.flush().await } else { Ok(()) }
        })
        .await?;
        let written = {
            let mut state = self.state.borrow_mut();
            state.in_flight_bytes = 0;
            std::mem::take(&mut state.room_in_flight)
        };
        self.disk().room.give(written);
        self.committer().journal.release(self).await?;
        self.committer().journal.segments_removed();
        self.state.borrow_mut().truncations.alone = true;
        self.quiet(State::is_idle).await;
        self.state.borrow().must_go_on()
    }

    fn drop_waiting(&self, to: Offset) {
        let mut state = self.state.borrow_mut();
        let goes = |pending: &Pending| matches!(pending, Pending::Batch(batch) if batch.last >= to);
        let Some(from) = state.pending.iter().position(goes) else { return };
        let bytes = |pending: Pending| match pending {
            Pending::Batch(batch) => batch.bytes.len(),
            Pending::Seal(_) | Pending::Move(_) => 0,
        };
        let dropped: usize = state.pending.drain(from..).map(bytes).sum();
        let dropped = dropped.min(state.room_waiting); // On a full disk they are in no room.
        state.room_waiting -= dropped;
        drop(state);
        self.disk().room.give(dropped);
    }

    /// Does a step until it lacks nothing that may come back, or until the store shuts down. It may use the reserve.
    pub async fn insist<T>(
        &self,
        step: impl AsyncFn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut is_told = false;
        loop {
            match self.shard.config.dirs[self.dir()].with_reserve(&step).await {
                Err(error) if error.may_pass() && !self.shard.closed.get() => {
                    self.state.borrow().must_go_on()?;
                    if !std::mem::replace(&mut is_told, true) {
                        tracing::warn!(log = %self.path().display(), %error, "a truncation or compaction of the log cannot be finished yet: this is tried again twice a second");
                    }
                    sleep(RETRY).await;
                }
                done => return done,
            }
        }
    }

    /// Ends the log at `to`.
    async fn end_at(self: &Rc<Self>, to: Offset) -> Result<(), StorageError> {
        let rest = self.insist(async || self.rest(to).await).await?;
        if rest.end < to && rest.end <= self.state.borrow().core.start() {
            // The only batch that could be read held `to`. What is below the start must not be looked into for it.
            return self.begin_anew(to, to).await;
        }
        let base = self.insist(async || self.cut_to(&rest, to).await).await?;
        let mut state = self.state.borrow_mut();
        state.must_go_on()?;
        let segment = rest.active.base;
        self.shard.forget_segments(self.id, segment);
        state.sealing.retain(|base, _| *base < segment);
        let (bytes, is_made) = (rest.active.bytes, rest.is_made);
        state.core.truncate(to, rest.active, rest.producers);
        // An epoch of which only the batch that held `to` was here goes with it.
        state.core.epochs.truncate_from_end(rest.end);
        state.writer =
            Writer { position: bytes, allocated: bytes, created: is_made, ..Writer::new(segment) };
        if base != segment {
            let sealed = state.core.begin_segment(wall_clock());
            state.sealing.extend(sealed.map(|sealed| (sealed.segment.base, Rc::new(sealed))));
            state.writer = Writer { created: true, ..Writer::new(base) };
        }
        if !state.sealing.is_empty() {
            state.core.epochs.mark_dirty(); // With those segments, older ones are stored.
        }
        state.tail.end_at(to);
        state.ends.truncate(to);
        state.high_watermark = state.high_watermark.map(|committed| committed.min(to));
        state.is_truncated();
        let memory = state.tail.memory();
        self.count_indexes(&mut state);
        drop(state);
        self.shard.tail_used(self.id, memory);
        Ok(())
    }

    async fn begin_anew(
        self: &Rc<Self>,
        base: Offset,
        log_start: Offset,
    ) -> Result<(), StorageError> {
        self.insist(async || self.remove_all(base, log_start).await).await?;
        let mut state = self.state.borrow_mut();
        state.must_go_on()?;
        state.core.start_at(base, log_start, wall_clock());
        state.sealing.clear();
        state.writer = Writer { created: true, ..Writer::new(base) };
        state.tail = Tail::default();
        state.ends = Ends::at(base);
        state.high_watermark = state.high_watermark.map(|_| base);
        state.is_truncated();
        self.count_indexes(&mut state);
        Ok(())
    }
}

impl State {
    /// Nothing waits for its write or its flush, and the files are not those of a clean shutdown.
    fn is_truncated(&mut self) {
        assert!(self.pending.is_empty(), "what waited was written or dropped");
        self.built = self.writer.position;
        (self.barrier, self.last_barrier) = (None, None);
        (self.unflushed_records, self.unflushed_since) = (0, None);
        self.flush_now = false;
        self.touched = true;
    }
}
