//! The daemon as a process, with clients that write the protocol by hand.

mod audit;
mod connections;
mod daemon;
mod deleted_topics;
mod dirs;
mod docs;
mod fetch_room;
mod fetching;
mod groups;
mod joining;
mod memory;
mod permissions;
mod policies;
mod quotas;
mod share_groups;
mod startup;
mod structure;
mod tls;
mod zero_copy;
