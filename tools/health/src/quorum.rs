//! Reads the response to DescribeQuorum.

use flowstone_client::{Error, check};
use flowstone_types::{CLUSTER_METADATA, Uuid};
use flowstone_wire::messages::describe_quorum_request::{PartitionData, TopicData};
use flowstone_wire::messages::describe_quorum_response::ReplicaState;
use flowstone_wire::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use flowstone_wire::{ErrorCode, topic_name};

use crate::facts::{Quorum, Voter};

/// A voter that runs fetches twice a second. After this silence, it does not count for a majority.
pub const SILENCE_MS_MAX: i64 = 3_000;

/// The quorum, as its leader describes it.
pub struct Description {
    /// The node id of the active controller.
    pub leader: i32,
    /// Its epoch.
    pub epoch: i32,
    /// The end of the committed metadata.
    pub high_watermark: i64,
    /// The voters, and then the observers.
    pub replicas: Vec<Replica>,
}

/// A voter or an observer.
pub struct Replica {
    /// Its node id.
    pub id: i32,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// The id of its metadata directory.
    pub directory: Uuid,
    /// The end of its metadata log; -1 if it has not fetched from this leader.
    pub log_end: i64,
    /// The number of records that it lacks.
    pub lag: i64,
    /// Milliseconds since its last fetch, if the leader knows of one. For the leader, how long a late flush has been running.
    pub silent_ms: Option<i64>,
    /// The host and port of a voter's first listener.
    pub listener: Option<(String, u16)>,
}

impl Replica {
    /// Whether the leader has heard of it lately.
    pub fn runs(&self) -> bool {
        self.silent_ms.is_some_and(|ms| ms <= SILENCE_MS_MAX)
    }
}

impl Description {
    /// The request for it.
    pub fn request() -> DescribeQuorumRequest {
        let topic = TopicData::default()
            .with_topic_name(topic_name(CLUSTER_METADATA))
            .with_partitions(vec![PartitionData::default()]);
        DescribeQuorumRequest::default().with_topics(vec![topic])
    }

    /// Reads the response.
    pub fn of(response: &DescribeQuorumResponse) -> Result<Self, Error> {
        let what = || "metadata quorum".to_owned();
        check(what, response.error_code, response.error_message.as_deref())?;
        let Some(partition) = response.topics.iter().flat_map(|it| &it.partitions).next() else {
            let code = ErrorCode::UnknownServerError as i16;
            return Err(Error::Refused { what: what(), code, message: None });
        };
        check(what, partition.error_code, partition.error_message.as_deref())?;
        let leader =
            partition.current_voters.iter().find(|it| it.replica_id == partition.leader_id);
        // All times are by the leader's clock.
        let (end, now) = leader.map_or((-1, 0), |it| (it.log_end_offset, it.last_fetch_timestamp));
        let replica = |it: &ReplicaState, is_voter: bool| {
            let node = response.nodes.iter().find(|node| is_voter && node.node_id == it.replica_id);
            let listener = node.and_then(|node| node.listeners.first());
            // The leader shows by its flushes that it works, as the others do by their fetches.
            let is_leader =
                it.replica_id == partition.leader_id && it.last_caught_up_timestamp >= 0;
            let heard =
                if is_leader { it.last_caught_up_timestamp } else { it.last_fetch_timestamp };
            Replica {
                id: it.replica_id.0,
                is_voter,
                directory: it.replica_directory_id,
                log_end: it.log_end_offset,
                lag: end.saturating_sub(it.log_end_offset).max(0),
                silent_ms: (heard >= 0).then(|| now.saturating_sub(heard).max(0)),
                listener: listener.map(|it| (it.host.to_string(), it.port)),
            }
        };
        let voters = partition.current_voters.iter().map(|it| replica(it, true));
        let observers = partition.observers.iter().map(|it| replica(it, false));
        Ok(Self {
            leader: partition.leader_id.0,
            epoch: partition.leader_epoch,
            high_watermark: partition.high_watermark,
            replicas: voters.chain(observers).collect(),
        })
    }

    /// Its voters.
    pub fn voters(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.is_voter)
    }

    /// What the rules need. `is_only_broker` is asked about each voter but the leader.
    pub fn facts(&self, mut is_only_broker: impl FnMut(i32) -> bool) -> Quorum {
        let voters = self.voters().map(|it| Voter {
            id: it.id,
            host: it.listener.as_ref().map(|(host, _)| host.clone()),
            lag: (it.log_end >= 0).then_some(it.lag),
            silent_ms: it.silent_ms.unwrap_or_default(),
            is_only_broker: it.id != self.leader && is_only_broker(it.id),
        });
        Quorum { leader: self.leader, voters: voters.collect() }
    }
}
