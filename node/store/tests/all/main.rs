//! The store, on real and on simulated disks.

mod acknowledgements;
mod cache;
mod common;
mod compaction;
mod conflicts;
mod damage;
mod deletions;
mod ends;
mod epochs;
mod faults;
mod follower;
mod golden;
mod index_memory;
mod indexes;
mod journal;
mod moves;
mod open_files;
mod progress;
mod replay;
mod reserve;
mod retention;
mod routes;
mod sim;
mod stale;
mod store;
mod transactions;
