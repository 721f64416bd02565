//! The real back end. A glommio executor only schedules tasks. An io_uring of our own does everything else:
//! sockets, files, timers, and wake-ups from other threads.
//!
//! Read `shard.rs` first: it has the main loop.

pub(crate) mod bell;
mod executor;
mod file;
pub(crate) mod fs;
mod host_name;
mod mail;
mod net;
mod offload;
mod op;
mod panic;
mod parts;
mod shard;
#[cfg(test)]
mod shim;
mod signal;
mod timer;
mod unlink;
mod uring;

pub(crate) use file::File;
pub(crate) use host_name::host_name;
pub(crate) use mail::{Mailbox, Mailer, mailbox};
pub(crate) use net::{Connection, Detached, Listener, connect, send_zc_bytes};
pub(crate) use offload::{offload, offload_costly};
pub(crate) use panic::EndOnPanic;
pub(crate) use shard::{
    Opened, busy_nanos, fill_random, now, shard_count, shard_index, spawn, turn_began, wall_clock,
};
pub(crate) use signal::termination;
pub(crate) use timer::sleep_until;
pub(crate) use uring::open_ring;
