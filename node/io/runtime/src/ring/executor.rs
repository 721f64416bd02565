//! Creates glommio's executor with few resources. It only schedules tasks; its rings are not used.
//!
//! Separate because the kernel counts the memory of all rings of a user against RLIMIT_MEMLOCK, by default 8
//! MiB. glommio 0.9.0 panics if that is not enough, and takes much more than it needs.

use std::fs;
use std::io;
use std::os::fd::RawFd;
use std::ptr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use glommio::{GlommioError, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::uring::Uring;
use crate::launch::patiently;

/// Locked memory for glommio's three rings, two pages each, and for a fourth that the first executor of a
/// process opens briefly. glommio panics if there is none for the fourth.
const GLOMMIO_RINGS_BYTES: u64 = 64 << 10;

const IORING_UNREGISTER_BUFFERS: u32 = 1;

/// Opens the rings of this thread's shard, and creates its executor with glommio's rings.
pub(super) fn open_rings(preempt_timer: Duration) -> io::Result<(Uring, LocalExecutor)> {
    // Only one thread at a time, because `leaving_room` briefly changes a limit of the process.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let uring = patiently(|| leaving_room(Uring::new))?;
    Ok((uring, make_executor(preempt_timer)?))
}

/// Runs `open` with a lower limit, so that it fails if it would leave no locked memory for [`make_executor`].
fn leaving_room<T>(open: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let limit = getrlimit(Resource::Memlock);
    let Some(bytes) = limit.current else { return open() };
    let lower = Rlimit { current: Some(bytes.saturating_sub(GLOMMIO_RINGS_BYTES)), ..limit };
    setrlimit(Resource::Memlock, lower)?;
    let opened = open();
    setrlimit(Resource::Memlock, limit)?;
    opened
}

fn make_executor(preempt_timer: Duration) -> io::Result<LocalExecutor> {
    let executor = LocalExecutorBuilder::new(Placement::Unbound)
        .name("flowstone")
        // 0 gives the minimum, which is 64 KiB.
        .io_memory(0)
        // No threads for blocking work.
        .blocking_thread_pool_placement(PoolPlacement::Custom(Vec::new()))
        .ring_depth(8)
        .preempt_timer(preempt_timer)
        .make()
        .map_err(|error| match error {
            GlommioError::IoError(error) => error,
            other => io::Error::other(format!("glommio: {other}")),
        })?;
    unregister_buffers();
    Ok(executor)
}

/// Unlocks the buffers that glommio registers with each of its rings. Only glommio's own I/O would use them.
/// They take 64 KiB each, or 2 MiB in a large page.
fn unregister_buffers() {
    // Without /proc, they stay locked, and the limit must be higher.
    let Ok(descriptors) = fs::read_dir("/proc/self/fd") else { return };
    for entry in descriptors.flatten() {
        let is_ring = fs::read_link(entry.path())
            .is_ok_and(|target| target.as_os_str() == "anon_inode:[io_uring]");
        let number = entry.file_name().to_str().and_then(|name| name.parse::<RawFd>().ok());
        if let Some(fd) = number.filter(|_| is_ring) {
            let (buffers, count) = (ptr::null::<libc::iovec>(), 0);
            // SAFETY: no argument is passed. For our own rings, which have no buffers, the kernel returns an
            // error and does nothing.
            unsafe {
                libc::syscall(
                    libc::SYS_io_uring_register,
                    fd,
                    IORING_UNREGISTER_BUFFERS,
                    buffers,
                    count,
                )
            };
        }
    }
}
