//! A simulator of the metadata quorum alone. Its nodes, network and disks run in one thread, and a
//! seed determines the whole run.
//!
//! `flowstone-simulator` runs the whole daemon. This simulator runs only the pure code that
//! decides, thousands of times faster, and checks the invariants after every step. It is a package
//! of its own, so that it builds in seconds, and Cargo does not merge its features with the
//! daemon's.
//!
//! `quorum/` has the nodes and the invariants. `world.rs`, `network.rs` and `disk.rs` simulate their
//! environment, and `plan.rs` lists the faults of a run. [`seeds`] runs many seeds, `shrink.rs`
//! minimises a failing plan, and `story.rs` prints its events.

mod disk;
mod network;
mod plan;
mod quorum;
mod random;
pub mod run;
pub mod seeds;
mod shrink;
mod story;
mod world;

pub use plan::Keep;
