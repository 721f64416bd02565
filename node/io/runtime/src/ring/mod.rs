//! The real back end. An operation on a socket or a file (`op.rs`) is a series of calls (`call.rs`). io_uring performs them,
//! or epoll and threads where io_uring is refused.
//!
//! Read `shard.rs` first: it has the main loop.

pub(crate) mod bell;
mod block_on;
mod call;
mod delays;
mod disks;
mod epoll;
mod executor;
mod file;
pub(crate) mod fs;
mod host_name;
mod mail;
mod net;
mod offload;
mod op;
mod page_cache;
mod panic;
mod parts;
mod shard;
#[cfg(test)]
mod shim;
mod signal;
mod timer;
mod unlink;
mod uring;

pub use block_on::block_on;
pub use disks::{DiskBlocking, set_disks};
pub(crate) use file::File;
pub(crate) use host_name::host_name;
pub(crate) use mail::{Mailbox, Mailer, mailbox};
pub(crate) use net::{Connection, Detached, Listener, connect, send_zc_bytes};
pub(crate) use offload::{
    offload, offload_costly, offload_login, offload_lookup, offload_remote, size_pools,
};
pub(crate) use page_cache::write_cached;
pub(crate) use panic::EndOnPanic;
pub use panic::end_on_any_panic;
pub(crate) use shard::{
    Opened, busy_nanos, fill_random, give_way, loop_delays, now, shard_count, shard_index, sleeps,
    spawn, stalled_since, turn_began, wall_clock, watch_stalls,
};
pub use signal::catch_termination;
pub(crate) use signal::termination;
pub(crate) use timer::sleep_until;
