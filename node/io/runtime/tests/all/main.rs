//! Both back ends of the runtime.

mod common;
mod connections;
mod files;
mod shards;
mod sim_disk;
mod sim_net;
mod sim_world;
mod zero_copy;
