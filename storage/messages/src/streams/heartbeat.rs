//! StreamsGroupHeartbeat.

use super::{Endpoint, KeyValue, TaskIds, TaskOffset, Topology};
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_schema::schema;

schema! {
    /// A member joins, reports its tasks, or leaves. A field that is null has not changed since the last request.
    message StreamsGroupHeartbeatRequest = 88, versions 0..=1, flexible 0 {
        /// The `application.id`.
        group_id: String,
        /// The id that the member has chosen.
        member_id: String,
        /// The member's epoch; 0 to join, -1 to leave, -2 if a static member will return.
        member_epoch: i32,
        /// The version of the endpoints that the member knows.
        endpoint_information_epoch: i32,
        /// `group.instance.id`.
        instance_id: Option<String>,
        /// `client.rack`.
        rack_id: Option<String>,
        /// How long the member may take to revoke tasks, or -1.
        rebalance_timeout_ms: i32 = -1,
        /// The topology. Only a join has it.
        topology: Option<Topology>,
        /// The member's active tasks.
        active_tasks: Option<Vec<TaskIds>>,
        /// The member's standby tasks.
        standby_tasks: Option<Vec<TaskIds>>,
        /// The member's warm-up tasks.
        warmup_tasks: Option<Vec<TaskIds>>,
        /// The instance of the application. Its members share their state directory.
        process_id: Option<String>,
        /// `application.server`.
        user_endpoint: Option<Endpoint>,
        /// `client.tag.*`.
        client_tags: Option<Vec<KeyValue>>,
        /// How much state the member has.
        task_offsets: Option<Vec<TaskOffset>>,
        /// How much state there is.
        task_end_offsets: Option<Vec<TaskOffset>>,
        /// Whether all members are to stop.
        shutdown_application: bool,
    }

    /// The member's epoch and tasks. A list of tasks that is null has not changed.
    message StreamsGroupHeartbeatResponse = 88, versions 0..=1, flexible 0 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// What is wrong.
        error_message: Option<String>,
        /// The member's id.
        member_id: String,
        /// The member's epoch.
        member_epoch: i32,
        /// When the member is to send its next heartbeat.
        heartbeat_interval_ms: i32,
        /// Not used.
        acceptable_recovery_lag_legacy: i32 [until(0).ignorable()],
        /// How often the member is to report its task offsets.
        task_offset_interval_ms: i32,
        /// The lag up to which a member counts as caught up. -1 if the assignor does not use lags.
        acceptable_recovery_lag: i64 [since(1).ignorable()] = -1,
        /// What keeps the group from working.
        status: Option<Vec<Status>> = Some(Vec::new()),
        /// The member's active tasks.
        active_tasks: Option<Vec<TaskIds>>,
        /// The member's standby tasks.
        standby_tasks: Option<Vec<TaskIds>>,
        /// The member's warm-up tasks.
        warmup_tasks: Option<Vec<TaskIds>>,
        /// Whether the member is to send a description of its processors (KIP-1331).
        topology_description_required: bool [since(1)],
        /// The version of `partitions_by_user_endpoint`.
        endpoint_information_epoch: i32,
        /// Where interactive queries find each partition. Null if the member knows that.
        partitions_by_user_endpoint: Option<Vec<EndpointToPartitions>>,
    }

    /// A condition of the group or the member.
    struct Status {
        /// The number of a [`StatusCode`].
        status_code: i8,
        /// The details, for the application's log.
        status_detail: String,
    }

    /// The partitions of one member.
    struct EndpointToPartitions {
        /// The member's `application.server`.
        user_endpoint: Endpoint,
        /// The input of its active tasks.
        active_partitions: Vec<TopicPartitions>,
        /// The input of its standby tasks.
        standby_partitions: Vec<TopicPartitions>,
    }

    /// Partitions of one topic.
    struct TopicPartitions {
        /// The topic's name.
        topic: String,
        /// The indexes.
        partitions: Vec<i32>,
    }
}

impl Eq for StreamsGroupHeartbeatResponse {}

/// The conditions that a [`Status`] can tell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatusCode {
    /// The member's topology is older than the group's.
    StaleTopology = 0,
    /// A source topic does not exist.
    MissingSourceTopics = 1,
    /// Topics that need the same number of partitions differ.
    IncorrectlyPartitionedTopics = 2,
    /// An internal topic does not exist yet.
    MissingInternalTopics = 3,
    /// A member has asked all members to stop.
    ShutdownApplication = 4,
    /// The next assignment waits for a configured time.
    AssignmentDelayed = 5,
}

impl StatusCode {
    /// The status with this code.
    pub fn with(self, detail: impl Into<String>) -> Status {
        Status { status_code: self as i8, status_detail: detail.into(), ..Status::default() }
    }
}
