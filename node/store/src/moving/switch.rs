//! Replaces the files of a log with its future directory.
//!
//! The log's writes and its reads from disk pause. Appends and reads from memory continue. Each
//! step is on stable storage before the next one begins. First, the remaining bytes are copied. The
//! checkpoints of the new log directory then get the log's offsets. The old directory is renamed
//! for deletion. Last, the future directory gets the partition's name. So startup finds either the
//! old directory, or only a complete future directory (`futures.rs`).
//!
//! Invariant: the journal of the old log directory has no records of the log. Otherwise a replay
//! would restore them after the log has moved back.

use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::Activity;
use flowstone_runtime::{deadline, fs, now, turn_began};
use flowstone_types::millis;
use tracing::{info, warn};

use super::mirror::{Mirror, Pace};
use super::{Round, in_dir, must_be_bound_for};
use crate::dir::Claim;
use crate::error::{Action, StorageError};
use crate::log::{LogState, OpenLog};

/// How long the log waits for the copy to be ready. After that, the log resumes in its old
/// directory, and the switch is retried later.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Switches to the future directory `name` in the log directory `to`, if the copy is near enough.
pub(super) async fn switch(
    log: &Rc<OpenLog>,
    to: usize,
    name: &str,
    mirror: &mut Mirror,
) -> Result<Round, StorageError> {
    let dirs = &log.shard.config.dirs;
    let from = log.dir();
    let index = log.partition.index;
    if dirs[to].claim(&log.topic, log.partition) != Claim::Granted {
        return Ok(Round::TooSlow); // A log of a deleted topic of this name is being deleted there.
    }
    let outcome = switch_claimed(log, to, name, mirror).await;
    let left = if log.dir() == to { from } else { to };
    // The next start may complete a switch that has failed.
    if !matches!(log.state.borrow().writer.status(), LogState::Failed(_)) {
        dirs[left].forget_offsets(&log.topic, index);
    }
    dirs[left].release(&log.topic, index);
    outcome
}

async fn switch_claimed(
    log: &Rc<OpenLog>,
    to: usize,
    name: &str,
    mirror: &mut Mirror,
) -> Result<Round, StorageError> {
    in_dir(log, to, log.shard.clear_home(to, &log.topic, log.partition).await)?;
    must_be_bound_for(log, to)?;
    if !mirror.is_near(&log.state.borrow()) {
        return Ok(Round::Behind);
    }
    let began = now();
    let old = log.path();
    let until = began.after(PAUSE_MAX);
    let tasks = &log.tasks;
    let future = mirror.path.clone();
    let pause =
        async { [tasks.begin(Activity::Suspend).await, tasks.begin(Activity::Exclusive).await] };
    let pause = deadline(until, pause).await;
    if pause.is_some() && log.state.borrow().writer.unwritten_bytes() > 0 {
        drop(pause); // A full disk has refused a write.
        log.resume();
        log.write().await.inspect_err(|error| log.trouble(error))?;
        return Ok(Round::Behind);
    }
    let is_paused = pause.is_some();
    let mut copy = pin!(async {
        mirror.pass(log, Pace::AtOnce).await?;
        let dir = &log.shard.config.dirs[to];
        {
            let state = log.state.borrow();
            let (end, start) = (state.writer.ends().written(), state.stored_start());
            dir.note(&log.topic, log.partition.index, end, start, state.high_watermark());
        }
        dir.checkpoint().await
    });
    let ready = if is_paused { deadline(until, copy.as_mut()).await } else { None };
    let Some(ready) = ready else {
        warn!(log = %old.display(), "a disk is too slow for the switch to the future replica: the log stays in its directory, and the switch will be retried");
        drop(pause);
        log.resume();
        if is_paused {
            let _ = copy.await; // Its writes must end. Its result is void, because the files may have changed.
        }
        return Ok(Round::TooSlow);
    };
    let switched = match ready.and_then(|()| must_be_bound_for(log, to)) {
        Ok(()) => change_names(log, to, name, &future).await,
        Err(error) => Err(error),
    };
    drop(pause);
    log.resume();
    switched?;
    info!(from = %old.display(), log = %log.path().display(), pause = ?now().since(began), "moved to another log directory");
    log.watcher.moved();
    Ok(Round::Switched)
}

/// Renames both directories. If it is unknown which names are on the disks, the log goes offline.
/// Both directories have the same records then, so the next start may use either.
async fn change_names(
    log: &Rc<OpenLog>,
    to: usize,
    name: &str,
    future: &Path,
) -> Result<(), StorageError> {
    let from = log.dir();
    let index = log.partition.index;
    let old_dir = &log.shard.config.dirs[from];
    let new_dir = &log.shard.config.dirs[to];
    let old = log.path();
    let new = log.shard.home(to, &log.topic, log.partition);
    let retired = old_dir.retired_path(&log.topic, index);
    let rename =
        async || fs::rename(&old, &retired).await.map_err(StorageError::io(Action::Rename, &old));
    in_dir(log, from, old_dir.with_reserve(rename).await)?;
    old_dir.sync().await.inspect_err(|error| log.fail(error))?;
    let named = fs::rename(future, &new).await.map_err(StorageError::io(Action::Rename, future));
    let is_refused = named.as_ref().is_err_and(StorageError::may_pass);
    let named = if named.is_ok() { new_dir.sync().await } else { named };
    if let Err(error) = in_dir(log, to, named) {
        if !is_refused {
            log.go_offline(&error);
            // If two directories have the partition's name, startup needs the metadata to choose.
            if let Err(error) = new_dir.rename(&new, future).await {
                warn!(%error, "the partition may be in two log directories now: both have the same records");
            }
        }
        // Restore the old name even if the log is offline. Otherwise the next start would remove
        // the old files, and the new disk may be lost.
        old_dir.rename(&retired, &old).await.inspect_err(|error| log.fail(error))?;
        return Err(error);
    }
    new_dir.forget_future(name);
    new_dir.adopt(&log.topic, index);
    old_dir.forget(&log.topic, index);
    let delay = millis(log.state.borrow().core.config().file_delete_delay_ms);
    log.disk().retired.borrow_mut().push((now().after(delay), retired));
    log.disk().checkpoint_due.set(true);
    use_files_at(log, to, &new);
    Ok(())
}

/// Makes the log use the files at `path`. They are flushed, and end with their batches.
fn use_files_at(log: &Rc<OpenLog>, to: usize, path: &Path) {
    assert!(
        !log.committer().journal.refers_to(log),
        "a log leaves the journal before it leaves its directory"
    );
    log.release_space();
    log.committer().forget(log);
    log.disk().write_back.forget(log);
    log.shard.files.borrow_mut().forget(|file| file.log == log.id);
    let waiting = {
        let mut state = log.state.borrow_mut();
        state.writer.moved(turn_began());
        state.touched = true; // The copy lacks the indexes of the active segment.
        state.room_waiting
    };
    let before = log.room(&log.state.borrow());
    log.dir.set(to);
    log.mark_changed();
    log.path.replace(path.into());
    log.room(&log.state.borrow()).take(waiting);
    before.give(waiting);
}
