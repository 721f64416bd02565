//! The rules of a partition's leader and follower.

mod follower;
mod high_watermark;
mod isr;
mod pipelining;
mod reads;
mod rest;
mod stall_detection;
mod stalls;
mod standing;
mod step_down;
mod support;
mod throttle;
mod tombstones;
mod waits;
