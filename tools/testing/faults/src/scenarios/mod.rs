//! The scenarios themselves: one file for each kind of fault.

pub mod answers;
pub mod bad_disk;
pub mod batches;
pub mod breadth;
mod chart;
pub mod clock;
pub mod cluster;
pub mod crowds;
pub mod damage;
pub mod deletion;
mod directory;
pub mod fetches;
pub mod frames;
pub mod hang;
pub mod kill;
mod known;
pub mod limits;
pub mod many;
pub mod paused;
pub mod power;
pub mod soak;
pub mod space;
pub mod stale_index;
pub mod swapped;
mod topics;
pub mod vanish;
pub mod weaker;
