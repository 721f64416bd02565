//! A simulator of the metadata quorum alone. Its nodes, network and disks run in one thread, and a
//! seed determines the whole run.
//!
//! `flowstone-simulator` runs the whole daemon. This simulator runs only the pure code that
//! decides, thousands of times faster, and checks the invariants after every step. It is a package
//! of its own, so that it builds in seconds, and Cargo does not merge its features with the
//! daemon's.
//!
//! [`quorum`] has the nodes and the invariants. [`world`], [`network`] and [`disk`] simulate their
//! environment, and a [`plan`] lists the faults of a run. [`seeds`] runs many seeds, [`shrink`]
//! minimises a failing plan, and [`story`] prints its events.

pub mod disk;
pub mod network;
pub mod plan;
pub mod quorum;
pub mod random;
pub mod run;
pub mod seeds;
pub mod shrink;
pub mod story;
pub mod world;
