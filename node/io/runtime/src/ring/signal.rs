//! Tells all tasks that wait, on any shard, about SIGTERM and SIGINT.
//!
//! Invariant: a signal either has its default effect, or is remembered. So the handler is complete when the kernel learns of it.
//! signal-hook installs its handler first and its actions afterwards, and drops a signal that comes between.

use std::io::{self, Read};
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::{mem, ptr, thread};

use super::bell::Bell;
use super::shard::shard;

/// Whether a signal has come.
static COME: AtomicBool = AtomicBool::new(false);

/// The pipe with which the handler wakes the thread that rings the bells. It is never closed.
static PIPE: AtomicI32 = AtomicI32::new(-1);

/// The bells of the shards on which a task waits.
static BELLS: Mutex<Vec<Arc<Bell>>> = Mutex::new(Vec::new());

pub(super) fn has_come() -> bool {
    COME.load(SeqCst)
}

pub(crate) async fn termination() {
    let shard = shard();
    if !shard.hears_signals.replace(true) {
        catch_termination();
        bells().push(Arc::clone(&shard.bell));
    }
    // The bell is listed now, so a signal after this check rings it.
    if !has_come() {
        shard.terminated.notified().await;
    }
}

/// From now on, the first SIGTERM or SIGINT is kept for [`crate::termination`]. The second one has its default effect: it ends a
/// process that hangs while it stops.
pub fn catch_termination() {
    static CAUGHT: Once = Once::new();
    // Without the handler, the process could not be stopped in order, so it must not start.
    CAUGHT.call_once(|| listen().unwrap_or_else(|why| panic!("cannot listen for signals: {why}")));
}

fn bells() -> MutexGuard<'static, Vec<Arc<Bell>>> {
    BELLS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn listen() -> io::Result<()> {
    let (mut reader, writer) = io::pipe()?;
    PIPE.store(writer.into_raw_fd(), SeqCst);
    thread::Builder::new().name("signals".into()).spawn(move || {
        reader.read_exact(&mut [0]).expect("the other end stays open");
        bells().iter().for_each(|bell| bell.ring());
    })?;
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: zeros are a valid action with an empty mask. The handler calls only async-signal-safe functions.
        let result = unsafe {
            let mut action: libc::sigaction = mem::zeroed();
            action.sa_sigaction = handle as extern "C" fn(libc::c_int) as usize;
            action.sa_flags = libc::SA_RESTART;
            libc::sigaction(signal, &raw const action, ptr::null_mut())
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

extern "C" fn handle(signal: libc::c_int) {
    if COME.swap(true, SeqCst) {
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    } else {
        // SAFETY: the descriptor is open, and the byte lives during the call. The only write to an empty pipe succeeds, so
        // `errno` stays as it is.
        unsafe { libc::write(PIPE.load(SeqCst), [0_u8].as_ptr().cast(), 1) };
    }
}
