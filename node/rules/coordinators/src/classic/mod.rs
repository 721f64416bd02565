//! Classic groups: the members choose a leader, which assigns their work (KIP-62, 134, 211, 345, 394, 559, 814).
//!
//! Invariants: a group has at most one leader. Each generation has one assignment. Generations only grow.

mod group;
mod join;
mod member;
mod offsets;
mod rebalance;
mod roster;
mod session;
mod settle;
pub(crate) mod subscription;

pub(crate) use group::{CONSUMER_PROTOCOL, ClassicGroup, State};
pub(crate) use join::{ID_REQUIRED_SINCE, growth_of, kept, problem_of};
pub(crate) use member::{Member, Waiting, protocol_bytes};
