//! The rules by which `flowstone cluster health`, `can-stop` and `doctor` judge a cluster, and the lag of its groups.
//!
//! The rules are a crate of their own, so that the simulator can compare their verdicts with what
//! its clients experience. Pure: the caller asks the brokers, and passes their answers as
//! [`ClusterFacts`].

mod cluster;
mod facts;
mod finding;
mod gates;
mod groups;
pub mod lag;
mod nodes;
pub mod quorum;
pub mod racks;
mod space;
mod tiered;

pub use cluster::{NO_LEADER_ADVICE, diagnose_cluster};
pub use facts::{
    Broker, ClusterFacts, Disk, Grant, Quorum, Setting, Topic, Voter, host_of, log_directories_of,
};
pub use finding::{Finding, State, by_urgency, judge, some_of};
pub use gates::{can_stop, health, health_for_maintenance, nodes_of_rack};
pub use groups::GROUPS_CHECK;
pub use space::{bytes_text, judge_space};
pub use tiered::local_setting;
