//! The simulated back end: one thread, a seed, virtual time, and machines whose disks and network fail.
//!
//! A test harness creates a [`World`] on its thread. From then on, the crate's functions act inside that world.
//! The harness adds machines, starts programs on them (with the closure that `launch` would get), and runs
//! client tasks on others. It can crash machines, block the network, and slow things down.
//!
//! Everything that happens follows from the seed, so a seed repeats a run: two runs with one seed have equal
//! [`Control::trace_hash`]es.
//!
//! The effects of a crash are described where they are implemented: bytes in `content`, names in `disk`,
//! operations in progress in `file`, connections in `net`, lent memory in `pages`. Nothing here uses real
//! time, threads or the kernel, and there is no unsafe code.
#![forbid(unsafe_code)]

mod content;
mod control;
mod disk;
mod executor;
mod faults;
mod file;
mod mail;
mod moment;
mod names;
mod net;
pub(crate) mod pages;
mod rng;
mod trace;
mod world;

pub use control::{Control, MachineId, World};
pub use executor::Sleep;
pub use faults::{DiskFaults, DiskOperation, NetFaults};
pub use file::{File, fs};
pub use mail::{Mailbox, Mailer, mailbox};
pub use moment::{Image, Moment};
pub use net::{Connection, Detached, Listener, connect};
pub use rng::Rng;

pub(crate) use executor::{offload, sleep_until, spawn, termination};
pub(crate) use names::look_up;
pub(crate) use world::{
    busy_nanos, fill_random, is_active, now, open_files_max, paused_since, replace_clock_guard,
    shard_count, shard_index, wall_clock,
};
