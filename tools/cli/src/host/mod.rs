//! The host under a node: what is right, what is not, and what can be set.
//!
//! `settings` is the one table of what `host tune` sets; `checks` adds what only a person can change.
//! All of /proc, /sys and /etc is read below a [`Root`], so that tests can hand in wrong hosts.

mod checks;
mod network;
mod numa;
mod settings;
mod tune;

pub use checks::{check, daemon_runs, write_cache};
pub use flowstone_host::{Root, is_dir_encrypted};
pub use settings::{check_io_uring, is_of_io_uring};
pub use tune::{Change, Failed, plan, to_keep, tune, undo};

use crate::finding::{Finding, State};

#[cfg(test)]
mod tests;
