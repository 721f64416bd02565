//! Backups in a store in memory, which fails on command.

mod common;
mod damage;
mod history;
mod restore;
mod s3;
mod tombstones;
