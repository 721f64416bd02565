//! Simulated nodes and clusters, with fixed seeds and with scripts.

mod audit;
mod broker;
mod cluster;
mod crash_points;
mod deletions;
mod follower;
mod log_dirs;
mod replicas;
mod seeds;
mod space;
mod storage;
mod swarm;

/// The daemon's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
