//! A shard's connections: frames, the request loop, clients, their memory, and the order of responses.

pub mod backlogs;
pub mod client;
pub mod client_memory;
pub mod commit_pace;
pub mod connection;
pub mod connection_counts;
pub mod end;
pub mod frames;
pub mod last_refusal;
pub mod lost_coordinators;
pub mod open_connections;
pub mod parked_response;
pub mod parking;
pub mod partial_frames;
pub mod replies;
mod requests;
pub mod shares;
pub mod spill;
mod window;
