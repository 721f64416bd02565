//! The command `flowstone` as a process.

mod bench;
mod cluster;
mod daemon;
mod format;
mod host;
mod released;
mod secrets;
mod sink;
