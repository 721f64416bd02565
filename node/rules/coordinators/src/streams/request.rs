//! The heartbeat of a streams group, its answer, and the group's configs.

use super::task::{Task, from_lists};
use super::topology::{self, SUBTOPOLOGY_ID_BYTES_MAX};
use crate::config::{JOIN_BYTES_MAX, MEMBER_TEXT_BYTES_MAX};
use crate::consumer::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::error::{Error, Failure};
use crate::request::Text;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_messages::streams::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TaskIds, TopicInfo,
};

/// The configs of one streams group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamsConfig {
    /// `streams.session.timeout.ms`.
    pub session_timeout_ms: i32,
    /// `streams.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: i32,
    /// `streams.assignment.interval.ms`: the least time between two target assignments.
    pub assignment_interval_ms: i32,
    /// `streams.initial.rebalance.delay.ms`: how long an empty group waits for more members.
    pub initial_rebalance_delay_ms: i32,
    /// `streams.num.standby.replicas`.
    pub standby_replicas: i32,
    /// `group.streams.max.size`; never more than [`GROUP_MEMBERS_MAX`](crate::GROUP_MEMBERS_MAX).
    pub group_size_max: i32,
}

impl Default for StreamsConfig {
    /// Kafka 4.3's defaults.
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            initial_rebalance_delay_ms: 3_000,
            standby_replicas: 0,
            group_size_max: i32::MAX,
        }
    }
}

/// StreamsGroupHeartbeat, with its sender.
#[derive(Clone, Debug)]
pub struct StreamsHeartbeat {
    /// The request.
    pub request: StreamsGroupHeartbeatRequest,
    /// The client id of the request.
    pub client_id: Text,
    /// The peer's address, formatted as in Kafka.
    pub client_host: Text,
}

/// The answer to an accepted StreamsGroupHeartbeat.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamsBeat {
    /// The response.
    pub response: StreamsGroupHeartbeatResponse,
    /// The internal topics that the shell must create. Only the shell knows the member's permissions.
    pub missing_topics: Vec<TopicInfo>,
}

impl StreamsHeartbeat {
    /// Makes Kafka's checks that do not depend on the group, and checks our limits.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if let Some(message) = self.problem() {
            return Err(Failure::new(Error::InvalidRequest, message));
        }
        self.request.topology.as_ref().map_or(Ok(()), topology::check)
    }

    fn problem(&self) -> Option<&'static str> {
        let request = &self.request;
        let is_blank = |text: &str| text.trim().is_empty();
        let joins = request.member_epoch == JOIN_EPOCH;
        let lists = self.task_lists();
        let has_tasks = |list: Option<&[TaskIds]>| list.is_none_or(|list| !list.is_empty());
        let mut subtopologies = request.topology.iter().flat_map(|it| &it.subtopologies);
        let mut owned = lists.into_iter().flatten().flatten();
        Some(if subtopologies.any(|it| !it.source_topic_regex.is_empty()) {
            "Regular expressions for source topics are not supported yet."
        } else if is_blank(&request.member_id) {
            "MemberId can't be empty."
        } else if is_blank(&request.group_id) {
            "GroupId can't be empty."
        } else if request.instance_id.as_deref().is_some_and(is_blank) {
            "InstanceId can't be empty."
        } else if request.rack_id.as_deref().is_some_and(is_blank) {
            "RackId can't be empty."
        } else if joins && request.rebalance_timeout_ms == -1 {
            "RebalanceTimeoutMs must be provided in first request."
        } else if joins && has_tasks(lists[0]) {
            "ActiveTasks must be empty when (re-)joining."
        } else if joins && has_tasks(lists[1]) {
            "StandbyTasks must be empty when (re-)joining."
        } else if joins && has_tasks(lists[2]) {
            "WarmupTasks must be empty when (re-)joining."
        } else if joins && request.topology.is_none() {
            "Topology must be non-null when (re-)joining."
        } else if request.member_epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none() {
            "InstanceId can't be null."
        } else if request.member_epoch < STATIC_LEAVE_EPOCH {
            "MemberEpoch must be greater than or equal to -2."
        } else if lists.iter().any(|list| list.is_some() != lists[0].is_some()) {
            "If one task-type is non-null, all must be non-null."
        } else if !joins && request.topology.is_some() {
            "Topology can only be provided when (re-)joining."
        } else if self.texts().any(|text| text.len() > MEMBER_TEXT_BYTES_MAX)
            || owned.any(|it| it.subtopology_id.len() > SUBTOPOLOGY_ID_BYTES_MAX)
        {
            "An id, a host name or a client tag is too long for a record."
        } else if self.bytes() > JOIN_BYTES_MAX {
            "The client tags are too large for a record."
        } else {
            return None;
        })
    }

    /// The tasks that the member has. `None` if it does not tell.
    pub(super) fn owned(&self) -> Option<Vec<Task>> {
        let [active, standby, warmup] = self.task_lists();
        Some(from_lists([active?, standby?, warmup?]).collect())
    }

    fn task_lists(&self) -> [Option<&[TaskIds]>; 3] {
        let request = &self.request;
        [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks].map(Option::as_deref)
    }

    /// A text takes at least the two bytes of its length and of the tagged fields after it.
    fn bytes(&self) -> usize {
        self.texts().map(|text| text.len() + 2).sum()
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        let request = &self.request;
        let optional = [&request.instance_id, &request.rack_id, &request.process_id];
        let tags = request.client_tags.iter().flatten().flat_map(|it| [&it.key, &it.value]);
        let texts = [&request.group_id, &request.member_id].into_iter();
        (texts.chain(optional.into_iter().flatten()).chain(tags))
            .chain(request.user_endpoint.iter().map(|it| &it.host))
            .map(String::as_str)
            .chain([&*self.client_id, &*self.client_host])
    }
}
