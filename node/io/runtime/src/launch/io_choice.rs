//! Chooses between io_uring and epoll, and keeps the reason.

use std::io;
use std::sync::{Mutex, OnceLock, PoisonError};

use tracing::{info, warn};

use super::freeze;
use super::probe::{ProbeError, explain, locked_memory_max, patiently, too_little_locked};

/// Calls that a ring submits at once. More calls in one turn cost a second system call.
const ENTRIES_MAX: u64 = 1024;
/// A smaller ring takes no less memory: two pages.
const ENTRIES_MIN: u64 = 32;
/// Twice the locked memory of an entry. The other half is for the rings of a process that was just killed.
const LOCKED_BYTES_PER_ENTRY: u64 = 256;

static WANTED: Mutex<Io> = Mutex::new(Io::Auto);
/// Why a shard got no ring. The shards after it do not try.
static REFUSAL: OnceLock<ProbeError> = OnceLock::new();

/// How shards should perform I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Io {
    /// With io_uring, or with epoll where io_uring is refused. This is the default.
    Auto,
    /// With io_uring, or not at all.
    Uring,
    /// With epoll, and threads for files.
    Epoll,
}

/// The kernel interface with which a shard performs I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoInterface {
    /// io_uring.
    Uring,
    /// epoll, and threads for files.
    Epoll,
}

impl IoInterface {
    /// Its name in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uring => "uring",
            Self::Epoll => "epoll",
        }
    }
}

/// How the shards of this process perform I/O.
#[derive(Clone, Copy, Debug)]
pub struct IoInUse {
    /// It is epoll if any shard uses that.
    pub interface: IoInterface,
    /// The cause of `epoll` in one word. Empty with `uring`.
    pub cause: &'static str,
    /// Why io_uring was refused, with the remedy.
    pub refusal: Option<&'static ProbeError>,
}

/// Sets how the shards that start from now on perform I/O.
pub fn set_io(io: Io) {
    *WANTED.lock().unwrap_or_else(PoisonError::into_inner) = io;
}

fn wanted() -> Io {
    *WANTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What was chosen, once the shards have started.
pub fn io_in_use() -> IoInUse {
    use ProbeError as E;
    let refusal = REFUSAL.get();
    let cause = match refusal {
        None if wanted() == Io::Epoll => "configured",
        None => return IoInUse { interface: IoInterface::Uring, cause: "", refusal },
        Some(E::Kernel { .. } | E::IoUringMissing | E::IoUringTooOld) => "kernel",
        Some(E::IoUringDisabled { .. }) => "sysctl",
        Some(E::IoUringForbidden | E::IoUringHidden) => "seccomp",
        Some(E::IoUringDenied) => "security_module",
        Some(E::LockedMemory { .. }) => "locked_memory",
        Some(E::NoMemory | E::NoThread | E::OpenFiles { .. } | E::Other { .. }) => "other",
    };
    IoInUse { interface: IoInterface::Epoll, cause, refusal }
}

/// Opens the ring for one of `shards` shards. `open` takes its number of entries. Returns `None` if the shard is to use epoll.
pub(crate) fn ring_if_chosen<T>(
    shards: usize,
    open: fn(u32) -> io::Result<T>,
) -> Result<Option<T>, ProbeError> {
    if io_in_use().interface == IoInterface::Epoll {
        return Ok(None);
    }
    let opened = match entries_that_fit(shards) {
        // Waiting would not help. But not every kernel counts rings as locked memory.
        ..ENTRIES_MIN => open(ENTRIES_MIN as u32),
        entries => patiently(|| open(1 << entries.ilog2())),
    };
    match opened {
        Ok(ring) => Ok(Some(ring)),
        Err(error) if wanted() == Io::Uring => Err(explain(error, shards)),
        Err(error) => {
            REFUSAL.get_or_init(|| explain(error, shards));
            Ok(None)
        }
    }
}

fn entries_that_fit(shards: usize) -> u64 {
    let bytes = locked_memory_max().unwrap_or(u64::MAX) / shards as u64;
    (bytes / LOCKED_BYTES_PER_ENTRY).min(ENTRIES_MAX)
}

/// Logs the choice.
pub(super) fn announce(shards: usize) {
    let IoInUse { interface, cause, refusal } = io_in_use();
    let io = interface.name();
    if let Some(why) = refusal {
        warn!(io, cause, "using epoll, which is as durable as io_uring but slower; {why}");
    } else if wanted() == Io::Epoll {
        info!(io, cause, "using epoll, because flowstone.io=epoll; io_uring is faster");
    } else if let Some(limit) = locked_memory_max()
        && entries_that_fit(shards) < ENTRIES_MAX
    {
        let why = too_little_locked(limit, shards);
        warn!(io, "using io_uring with small rings, which are slower under load; {why}");
    } else {
        info!(io, "using io_uring");
    }
    if interface == IoInterface::Uring && freeze::blocks_submitter() {
        warn!(
            "kernel workers start all writes, which is slower: on this kernel, a freeze of the file system could otherwise \
             hang the node (CVE-2024-53052). Install Linux 6.12, 6.6.60, 6.1.119, RHEL's 5.14.0-572 or later"
        );
    }
}
