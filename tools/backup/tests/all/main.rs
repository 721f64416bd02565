//! Backups in a store in memory, which fails on command.

mod acls;
mod common;
mod damage;
mod history;
mod merge;
mod restore;
mod run;
mod selection;
mod tombstones;
