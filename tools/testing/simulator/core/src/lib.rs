//! The pure metadata quorum under one seed: its nodes are joined by a simulated network and have simulated
//! disks, in one thread, without any runtime.
//!
//! Beside `flowstone-simulator`, which plays the daemon's shipped code: this one plays only what decides,
//! thousands of times faster, and checks what must hold after every step. It is a package of its own so
//! that it builds in seconds and joins no features with the daemon.
//!
//! [`quorum`] says what is simulated and which rules hold; [`world`], [`network`] and [`disk`]
//! are what it lives in; [`plan`] is what goes wrong, as data; [`seeds`] runs many, [`shrink`] makes what
//! fails small, and [`story`] tells it.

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
