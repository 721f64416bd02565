//! Tells all tasks that wait, on any shard, about SIGTERM and SIGINT.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::bell::Bell;
use super::shard::shard;

/// Whether a signal has come.
static COME: AtomicBool = AtomicBool::new(false);

/// The bells of the shards on which a task waits. It is `None` until the first task waits. Until then, signals
/// have their default effect.
static LISTENING: Mutex<Option<Vec<Arc<Bell>>>> = Mutex::new(None);

pub(super) fn has_come() -> bool {
    COME.load(SeqCst)
}

pub(crate) async fn termination() {
    let shard = shard();
    if !shard.hears_signals.replace(true) {
        let mut listening = lock();
        if listening.is_none() {
            // Without the listener, the process could not be stopped in order, so it must not start.
            listen().unwrap_or_else(|error| panic!("cannot listen for signals: {error}"));
        }
        listening.get_or_insert_default().push(Arc::clone(&shard.bell));
    }
    // The listener has the bell now, so a signal after this check rings it.
    if !has_come() {
        shard.terminated.notified().await;
    }
}

fn lock() -> MutexGuard<'static, Option<Vec<Arc<Bell>>>> {
    LISTENING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a thread that waits for signals. The second signal has its default effect: it ends a process that
/// hangs while it stops.
fn listen() -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in &mut signals {
            if COME.swap(true, SeqCst) {
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
            lock().iter().flatten().for_each(|bell| bell.ring());
        }
    })?;
    Ok(())
}
