//! The controller's rules, each in a short test that names where it comes from.

mod acls;
mod active;
mod brokers;
mod client_quotas;
mod common;
mod configs;
mod delegation_tokens;
mod drain;
mod features;
mod health;
mod kafka_4_4;
mod lifecycle;
mod moves;
mod mutations;
mod node;
mod reassignments;
mod replicas;
mod scram;
mod slow_disks;
mod topic_rules;
mod topics;
mod transactions;
mod undelete;
