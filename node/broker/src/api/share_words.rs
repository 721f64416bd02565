//! What ShareFetch and ShareAcknowledge have in common.

use super::handler::{Call, Questions};
use crate::share::groups::check_enabled;
use crate::share::sessions;
use crate::share::settings::{Delivery, GroupSettings};
use flowstone_access::Question;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::GROUP_ID_BYTES_MAX;
use flowstone_shard::leader_hints::LeaderHints;
use flowstone_share::{
    Acknowledgements, Holder, SESSION_PARTITIONS_MAX, SessionError, SessionKey, Sessions,
};
use flowstone_types::{AclOperation, AclResource, PartitionId};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::share::{AcknowledgedTopic, CurrentLeader, NodeEndpoint};
use std::collections::BTreeMap;

/// Kafka's limit for the member id of a share consumer: the length of a UUID.
const MEMBER_ID_CHARS_MAX: usize = 36;

/// Refuses the member id of a share consumer as Kafka does.
pub fn check_member(id: Option<&str>) -> Result<&str, Refusal> {
    id.filter(|id| !id.is_empty() && id.chars().count() <= MEMBER_ID_CHARS_MAX)
        .ok_or_else(|| Refusal::new(ErrorCode::InvalidRequest, "Invalid member id in the request."))
}

/// Lists the permissions for the group and the topics that a request names.
pub fn ask_for<'a>(group: Option<&'a str>, topics: &[AcknowledgedTopic], ask: &mut Questions<'a>) {
    ask.group(AclOperation::Read, group.unwrap_or_default());
    for topic in topics {
        if let Some(name) = ask.topic_name(None, topic.topic_id) {
            ask.topic(AclOperation::Read, name);
        }
    }
}

/// Kafka's error for a request that does not fit its session.
pub fn refusal_of(error: SessionError) -> Refusal {
    match error {
        SessionError::NotFound => ErrorCode::ShareSessionNotFound.into(),
        SessionError::InvalidEpoch => ErrorCode::InvalidShareSessionEpoch.into(),
        SessionError::TooManyPartitions => Refusal::new(
            ErrorCode::InvalidRequest,
            format!(
                "A share session has at most {SESSION_PARTITIONS_MAX} partitions. Start more consumers."
            ),
        ),
    }
}

/// The sender of a request, which may read its group.
pub struct Consumer {
    /// Its group and member id.
    pub key: SessionKey,
    /// The group's configs.
    pub delivery: Delivery,
}

impl Consumer {
    /// Checks the ids, and the permission on the group.
    pub fn identify(
        call: Call<'_>,
        group: Option<&str>,
        member: Option<&str>,
    ) -> Result<Self, Refusal> {
        let view = &call.shard.view;
        check_enabled(view)?;
        let group = group.filter(|id| !id.is_empty() && id.len() <= GROUP_ID_BYTES_MAX);
        let group = group.ok_or_else(|| {
            Refusal::new(ErrorCode::InvalidRequest, "Invalid group id in the request.")
        })?;
        call.permissions.check(AclOperation::Read, AclResource::Group, group)?;
        let key = SessionKey { group: group.into(), member: check_member(member)?.into() };
        Ok(Self {
            key,
            delivery: GroupSettings::of(&view.config(), &view.image(), group).delivery(),
        })
    }

    /// Has the policy answer whether the partitions of a session may be read.
    pub async fn foresee(call: Call<'_>, partitions: &[PartitionId]) {
        if call.permissions.needs_foresight() {
            let image = call.shard.view.image();
            let topics = partitions.chunk_by(|one, next| one.topic == next.topic);
            let topics = topics.filter_map(|same| image.topics.with_id(same[0].topic));
            let questions =
                topics.map(|it| Question::new(AclOperation::Read, AclResource::Topic, &it.name));
            Box::pin(call.permissions.foresee(questions)).await;
        }
    }

    /// Whether a partition exists, and the client may read it.
    pub fn may_read(call: Call<'_>, id: PartitionId) -> Result<(), Refusal> {
        if id.topic.is_zero() {
            return Err(ErrorCode::UnknownTopicId.into());
        }
        call.permissions.partition(AclOperation::Read, "", id.topic, id.index).map(drop)
    }

    /// `share.record.lock.duration.ms`.
    pub fn lock_ms(&self) -> i32 {
        self.delivery.limits.lock.as_millis() as i32
    }

    /// Reads the acknowledgements of a request. The future applies them, and has the result of each partition that has some.
    pub fn acknowledge<'a>(
        &'a self,
        call: Call<'a>,
        holder: Holder,
        topics: &[AcknowledgedTopic],
        is_renewal: bool,
    ) -> impl Future<Output = BTreeMap<PartitionId, Result<(), Refusal>>> + use<'a> {
        // A request may name a partition twice.
        let mut batches: BTreeMap<PartitionId, Vec<_>> = BTreeMap::new();
        for topic in topics {
            for partition in topic.partitions.iter().filter(|it| !it.batches.is_empty()) {
                let id = PartitionId { topic: topic.topic_id, index: partition.index };
                let each = partition
                    .batches
                    .iter()
                    .map(|it| (it.first_offset, it.last_offset, &*it.types));
                batches.entry(id).or_default().extend(each);
            }
        }
        let mut results = BTreeMap::new();
        let mut valid = Vec::new();
        for (id, batches) in batches {
            let read = || Acknowledgements::read(batches, is_renewal).map_err(sessions::refusal_of);
            match Self::may_read(call, id).and_then(|()| read()) {
                Ok(acknowledgements) => valid.push((id, acknowledgements)),
                Err(why) => _ = results.insert(id, Err(why)),
            }
        }
        async move {
            let ids: Vec<_> = valid.iter().map(|(id, _)| *id).collect();
            let applied =
                sessions::acknowledge(call.broker, &self.key.group, holder, self.delivery, valid);
            results.extend(ids.into_iter().zip(applied.await));
            results
        }
    }

    /// Ends its session.
    pub async fn close(&self, call: Call<'_>, all: &mut Sessions) {
        if let Some(session) = all.remove(&self.key) {
            sessions::close(call.broker, &self.key.group, session).await;
        }
    }
}

/// Names the leaders of partitions that this broker does not lead (KIP-951).
pub struct Leaders<'a>(LeaderHints<'a>);

impl<'a> Leaders<'a> {
    /// No hints yet.
    pub fn new(Call { shard, client, .. }: Call<'a>) -> Self {
        Self(LeaderHints::new(&shard.node, shard.view.image(), client.listener))
    }

    /// The hint for a partition with this error.
    pub fn hint(&mut self, id: PartitionId, code: i16) -> CurrentLeader {
        if ![ErrorCode::NotLeaderOrFollower as i16, ErrorCode::FencedLeaderEpoch as i16]
            .contains(&code)
        {
            return CurrentLeader::default();
        }
        let (leader, epoch) = self.0.leader_of(id);
        CurrentLeader { leader_id: leader.0, leader_epoch: epoch.0, ..CurrentLeader::default() }
    }

    /// The addresses of the leaders that were named.
    pub fn endpoints(self) -> Vec<NodeEndpoint> {
        let endpoints = self.0.leaders.into_values().map(|broker| NodeEndpoint {
            node_id: broker.id.0,
            host: broker.endpoint.host,
            port: broker.endpoint.port.into(),
            rack: broker.rack,
            ..NodeEndpoint::default()
        });
        endpoints.collect()
    }
}
