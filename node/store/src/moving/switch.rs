//! Puts the future directory of a log in the place of its files.
//!
//! The log's writes and its reads from disk pause. Appends and reads from memory go on. The steps, each on stable storage
//! before the next: the rest is copied; the checkpoints of the new log directory get the log's offsets; the old directory is
//! renamed for deletion; the future directory gets the partition's name. So a start finds the old directory, or only a future
//! one that has everything (`futures.rs`).
//!
//! Invariant: the journal of the old log directory has nothing of the log. A replay would bring it back after a move back.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{fs, now, sleep, spawn};
use tracing::{info, warn};

use super::Round;
use super::mirror::{Mirror, Pace};
use crate::dir::Claim;
use crate::error::{Action, StorageError};
use crate::log::{Health, Inner};
use crate::tick::millis;

/// How long the log waits for the copy to be ready. Then it goes on where it is, and the switch is tried later.
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl Inner {
    /// Switches to the future directory `name` in the log directory `to`, if the copy is near enough.
    pub(super) async fn switch(
        self: &Rc<Self>,
        to: usize,
        name: &str,
        mirror: &mut Mirror,
    ) -> Result<Round, StorageError> {
        let (dirs, from, index) = (&self.shard.config.dirs, self.dir(), self.partition.index);
        if dirs[to].claim(&self.topic, self.partition) != Claim::Granted {
            return Ok(Round::TooSlow); // A log of a deleted topic of this name is being deleted there.
        }
        let outcome = self.switch_claimed(to, name, mirror).await;
        let left = if self.dir() == to { from } else { to };
        // The next start may complete a switch that has failed.
        if !matches!(self.state.borrow().health, Health::Failed(_)) {
            dirs[left].forget_offsets(&self.topic, index);
        }
        dirs[left].release(&self.topic, index);
        outcome
    }

    async fn switch_claimed(
        self: &Rc<Self>,
        to: usize,
        name: &str,
        mirror: &mut Mirror,
    ) -> Result<Round, StorageError> {
        self.in_dir(to, self.shard.clear_home(to, &self.topic, self.partition).await)?;
        self.must_be_bound_for(to)?;
        if !mirror.is_near(&self.state.borrow()) {
            return Ok(Round::Behind);
        }
        let (began, old) = (now(), self.path());
        self.state.borrow_mut().truncations.begin_switch();
        let is_paused = Rc::new(Cell::new(true));
        let (log, is_still_paused) = (Rc::downgrade(self), is_paused.clone());
        spawn(async move {
            sleep(PAUSE_MAX).await;
            if let Some(log) = log.upgrade()
                && is_still_paused.replace(false)
            {
                warn!(log = %log.path().display(), "a disk is too slow for the switch to the future replica: the log stays in its directory, and \
                     the switch will be retried");
                log.end_pause();
            }
        });
        let ready = self.make_ready(to, mirror, &is_paused).await;
        if !is_paused.replace(false) {
            return Ok(Round::TooSlow); // Whatever was found: the files have changed meanwhile.
        }
        let switched = match ready.and_then(|()| self.must_be_bound_for(to)) {
            Ok(()) => self.change_names(to, name, &mirror.path).await,
            Err(error) => Err(error),
        };
        self.end_pause();
        switched?;
        info!(from = %old.display(), log = %self.path().display(), pause = ?now().since(began), "moved to another log directory");
        self.watcher.moved();
        Ok(Round::Switched)
    }

    /// Waits until nobody works on the files. Then gives the new log directory all that a start needs.
    async fn make_ready(
        self: &Rc<Self>,
        to: usize,
        mirror: &mut Mirror,
        is_paused: &Cell<bool>,
    ) -> Result<(), StorageError> {
        self.quiet(|state| !state.busy).await;
        self.write().await.inspect_err(|error| self.trouble(error))?;
        self.quiet(|state| state.is_idle() || !is_paused.get()).await;
        if !is_paused.get() {
            return Ok(());
        }
        mirror.pass(self, Pace::AtOnce).await?;
        let dir = &self.shard.config.dirs[to];
        {
            let state = self.state.borrow();
            let (end, start) = (state.ends.written(), state.stored_start());
            dir.note(&self.topic, self.partition.index, end, start, state.high_watermark());
        }
        dir.checkpoint().await
    }

    /// Renames both directories. Where it is unknown which names the disks have, the log goes offline: both are the same then,
    /// so the next start may take either.
    async fn change_names(
        self: &Rc<Self>,
        to: usize,
        name: &str,
        future: &Path,
    ) -> Result<(), StorageError> {
        let (from, index) = (self.dir(), self.partition.index);
        let (old_dir, new_dir) = (&self.shard.config.dirs[from], &self.shard.config.dirs[to]);
        let (old, new) = (self.path(), self.shard.home(to, &self.topic, self.partition));
        let retired = old_dir.retired_path(&self.topic, index);
        let rename = async || {
            fs::rename(&old, &retired).await.map_err(StorageError::io(Action::Rename, &old))
        };
        self.in_dir(from, old_dir.with_reserve(rename).await)?;
        old_dir.sync().await.inspect_err(|error| self.fail(error))?;
        let named =
            fs::rename(future, &new).await.map_err(StorageError::io(Action::Rename, future));
        let is_refused = named.as_ref().is_err_and(StorageError::may_pass);
        let named = if named.is_ok() { new_dir.sync().await } else { named };
        if let Err(error) = self.in_dir(to, named) {
            if !is_refused {
                self.go_offline(&error);
                // With two directories of the partition's name, a start needs the metadata to choose.
                if let Err(error) = new_dir.rename(&new, future).await {
                    warn!(%error, "the partition may be in two log directories now: both have the same records");
                }
            }
            // Also for a log that is offline: the next start would remove the old files, and the new disk may be lost.
            old_dir.rename(&retired, &old).await.inspect_err(|error| self.fail(error))?;
            return Err(error);
        }
        new_dir.forget_future(name);
        new_dir.adopt(&self.topic, index);
        old_dir.forget(&self.topic, index);
        let delay = millis(self.state.borrow().core.config().file_delete_delay_ms);
        self.disk().retired.borrow_mut().push((now().after(delay), retired));
        self.disk().checkpoint_due.set(true);
        self.go_on_in(to, &new);
        Ok(())
    }

    /// Has the log use its files at `path`. They are flushed, and end with their batches.
    fn go_on_in(self: &Rc<Self>, to: usize, path: &Path) {
        self.committer().forget(self);
        self.disk().write_back.forget(self);
        self.shard.files.borrow_mut().forget(|(log, _)| *log == self.id);
        let (waiting, written) = {
            let mut state = self.state.borrow_mut();
            state.writer.allocated = state.writer.position;
            state.touched = true; // The copy lacks the indexes of the active segment.
            (state.room_waiting, state.ends.written())
        };
        let before = self.disk();
        self.dir.set(to);
        self.mark_changed();
        self.path.replace(path.into());
        self.disk().room.take(waiting);
        before.room.give(waiting);
        self.flushed(written);
    }

    /// Lets the log go on, in the directory that it has now.
    fn end_pause(self: &Rc<Self>) {
        self.committer().forget(self);
        self.end_turn();
        let mut state = self.state.borrow_mut();
        if matches!(state.health, Health::Full) && !std::mem::replace(&mut state.queued, true) {
            drop(state);
            self.committer().retry(self.clone());
        }
    }
}
