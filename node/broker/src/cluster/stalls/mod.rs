//! Ends stalls before Kafka's timeouts do. `flowstone_partition::stalls` has the rules, and `flowstone.silence.ms=0` turns them off.

pub mod cut_off;
pub mod damaged_leaders;
mod probe;
pub mod silent_followers;
pub mod slow_disks;
pub mod slow_replicas;
pub mod timing;
