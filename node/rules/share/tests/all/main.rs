//! The rules of share partitions, share sessions and the share coordinator.

mod coordinator;
mod dead_letters;
mod harness;
mod partition;
mod random;
mod sessions;
