//! The mirror: copies topics, their configs, ACLs and group offsets from one cluster to another (docs/mirror.md).
//!
//! It does no I/O and reads no clock. A [`Flow`] is one future on a [`flowstone_client::Network`], so it runs in the command
//! `flowstone` and in the simulator. Its tasks share one `State`:
//!
//! | file | task |
//! |---|---|
//! | `sharing.rs` | divides the partitions among several processes; the other tasks begin again after a change |
//! | `reports.rs` | tells the commands which partitions are stopped, and other mirrors which topics are copied |
//! | `agreement.rs` | compares the field rules of this process with those that the copies were written with |
//! | `guard/` | refuses a new topic or field rule that would expose records, or give them wrong schemas |
//! | `exclusions.rs` | keeps the `topics.exclude` of earlier processes in force |
//! | `topics.rs` | finds the source's topics, prepares the target's, and gives each partition to a lane |
//! | `schemas.rs` | decides whether `_schemas` is copied, and under which name |
//! | `lane/` | one for each pair of a source broker and a target broker: fetches, applies the field rules, writes |
//! | `transaction.rs` | `mode = copy`: commits the records together with their progress |
//! | `groups/`, `acls.rs`, `heartbeats.rs` | group offsets, checkpoints, ACLs and heartbeats. `acl_steps/` decides the ACLs |
//! | `gaps.rs`, `keys.rs`, `unstable.rs` | look for lost tombstones and markers where the source has removed offsets |
//! | `lag.rs` | measures the lag, also while the target cannot be reached |
//!
//! That state begins anew with each share. `membership.rs`, `findings.rs` and `warnings.rs` hold what outlasts a share.
//!
//! The source's log is the only buffer: after any failure, a partition is read again from the position that the target has.
//!
//! `promotion.rs` makes a mirror topic writable. `failback.rs` performs a *return*: the original
//! topic becomes a mirror of the promoted one. `mark.rs` has what both store in the topic's config,
//! and `plan.rs` what the clients will find different. `return_steps.rs` decides the steps of a
//! return, and `fork.rs` performs them. `fork.rs` copies batches with `filling.rs`, and those of a
//! compacted topic with `refill.rs`.

mod acl_steps;
mod acls;
mod agreement;
mod compare;
mod config;
mod copied_acls;
mod deletion;
mod exclusions;
mod failback;
mod filling;
mod findings;
mod flow;
mod fork;
mod gaps;
mod groups;
mod guard;
mod heartbeats;
mod keys;
mod lag;
mod lane;
mod mark;
mod membership;
mod names;
pub mod operations;
mod plan;
mod progress;
mod promotion;
mod reader;
mod records;
mod refill;
mod reports;
mod return_steps;
mod rights;
mod samples;
mod schemas;
mod selection;
mod sharing;
mod state;
mod subjects;
mod survey;
mod tasks;
mod topic_configs;
mod topics;
mod transaction;
mod translation;
mod unstable;
pub mod verify;
mod warnings;

pub use config::{ClusterConfig, Config, FlowConfig, Mode};
pub use failback::{Forks, ReturnPlan};
pub use flow::{Clients, Flow, Host};
pub use guard::Danger;
pub use lag::metrics;
pub use lane::batches::{Chunk, Fetched};
pub use mark::{
    FROM_BACKUP, RENAMED_FROM, WITH_ACLS, has_passed_field_rule, restore_before_return,
};
pub use names::{HEARTBEATS, fork_topic, is_of_mirror};
pub use promotion::{Promoted, Promotion};
pub use records::Progress;
pub use samples::sample;
pub use selection::LeftOut;
pub use state::Position;
pub use subjects::Subjects;
pub use survey::{Step, Surveyed};
pub use tasks::{join_all, race};
pub use translation::Run;
