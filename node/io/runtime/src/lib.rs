//! Shards, tasks, timers, files, sockets and mailboxes, on io_uring or epoll. A simulated back end
//! has the same interface.
//!
//! This is the only crate that touches the outside world. Everything above it is the same code in production
//! and in the simulator. Two back ends have the same interface:
//!
//! - `ring`: the kernel, through an io_uring or an epoll for each shard.
//! - `sim` (feature `sim`): one thread, a seed, virtual time, simulated sockets and disks.
//!
//! Invariants of both:
//!
//! - A shard is one thread. Values leave a shard only by [`mailbox`] or [`Connection::detach`].
//! - An operation owns its buffer until the kernel is done with it, even if the future is dropped.
//! - Bytes that were sent never change, however long the kernel refers to their pages.
//! - A write that was begun is completed.
//! - A spawned task is never cancelled.

/// Runs the first expression on the real back end, and the second in a simulation.
macro_rules! world {
    ($ring:expr, $sim:expr) => {{
        #[cfg(feature = "sim")]
        if crate::sim::is_active() {
            return $sim;
        }
        $ring
    }};
}

/// Runs one expression on the back end that a value belongs to.
macro_rules! each {
    ($inner:expr, $value:ident => $body:expr) => {
        match $inner {
            Inner::Ring($value) => $body,
            #[cfg(feature = "sim")]
            Inner::Sim($value) => $body,
        }
    };
}

mod file;
mod guarded_clock;
mod histogram;
mod launch;
pub mod local;
mod mail;
mod memory;
mod net;
mod prefetch;
mod ring;
mod task;
pub mod version;
mod yielder;

#[cfg(feature = "sim")]
pub mod sim;

pub use file::{CachedWrite, DirEntry, File, OpenOptions, Space, fs, write_cached};
pub use guarded_clock::{
    ClockEvidence, JUMP_LASTS, JUMP_MS_MIN, clock_jump, guarded_clock, note_clock_evidence,
};
pub use histogram::Histogram;
pub use launch::{
    Host, Io, IoInUse, IoInterface, Limits, Plan, ProbeError, Topology, io_in_use, launch,
    launch_unpinned, probe, set_io,
};
pub use mail::{Mailbox, Mailer, mailbox};
pub use memory::{
    Buffer, Memory, PAGE_BYTES, SharedBuffer, buffers_grown, fit_buffers, memory, pinned_bytes,
    release_free_memory, set_memory_limit, set_zero_copy, shard_shares_max, touch_memory,
};
pub use net::{
    Connection, Detached, Listener, Sent, SocketOptions, Traffic, Unsent, connect, host_name,
    look_up,
};
pub use prefetch::prefetch;
pub use ring::{DiskBlocking, block_on, catch_termination, end_on_any_panic, set_disks};
pub use task::{
    Boxed, busy_nanos, deadline, give_way, hangups, loop_delays, now, offload, offload_costly,
    offload_login, offload_remote, open_files_max, random_bytes, random_u64, shard_count,
    shard_index, sleep, sleep_until, sleeps, spawn, stalled_since, termination, turn_began,
    wall_clock, watch_stalls, yield_now,
};
pub use yielder::Yielder;
