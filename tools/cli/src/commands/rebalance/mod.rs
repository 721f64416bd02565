//! `flowstone cluster balance`, `drain` and `decommission`.
//!
//! Each reads the cluster (`state`), has `flowstone_balance` plan, and makes the moves (`mover`). The cluster holds all
//! progress, so a command that was interrupted continues when it is repeated.

mod balance;
mod drain;
mod mover;
mod state;

pub use balance::Balance;
pub use drain::{Decommission, Drain, is_due};
pub use mover::prefer;
pub use state::is_cordoned;
