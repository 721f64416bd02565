//! The requests of a member that uses the classic protocol with a cooperative assignor.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_schema::{Message, schema};
use flowstone_wire::messages::join_group_request::JoinGroupRequestProtocol;
use flowstone_wire::messages::join_group_response::JoinGroupResponseMember;
use flowstone_wire::messages::leave_group_request::MemberIdentity;
use flowstone_wire::messages::sync_group_request::SyncGroupRequestAssignment;
use flowstone_wire::messages::{
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};
use flowstone_wire::{ErrorCode, by_topic, string};

use super::coordinator::LOST;
use super::member::{Beat, Member};
use super::topics::BY_NAME;
use super::{Partition, SESSION};

/// The version of both messages below.
const VERSION: i16 = 2;

schema! {
    /// What a consumer sends in JoinGroup.
    message Subscription = -1, versions 2..=2, flexible never {
        /// Topic names.
        topics: Vec<String>,
        /// The version of the topics. A change makes the group rebalance.
        user_data: Option<Bytes>,
        /// The partitions that the consumer keeps meanwhile.
        owned: Vec<Named>,
        /// The generation of those partitions.
        generation: i32,
    }

    /// What a consumer gets in SyncGroup.
    message Assignment = -1, versions 2..=2, flexible never {
        /// The partitions.
        assigned: Vec<Named>,
        /// Always empty, so that the group can be upgraded.
        user_data: Option<Bytes>,
    }

    /// Partitions of one topic.
    struct Named {
        /// The topic's name.
        topic: String,
        /// The partition indexes.
        partitions: Vec<i32>,
    }
}

impl Member {
    /// A heartbeat, or a JoinGroup and its SyncGroup.
    pub async fn classic_step(&mut self) -> Result<Option<Beat>, ErrorCode> {
        if self.must_join() {
            return self.rebalance().await;
        }
        let request = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(string(&*self.id))
            .with_group_instance_id(self.instance())
            .with_generation_id(self.tenure.epoch);
        match self.coordinator.ask(4, &request, |it| it.error_code).await {
            Ok(_) | Err(LOST) => Ok(None),
            Err(code) => Err(code),
        }
    }

    async fn rebalance(&mut self) -> Result<Option<Beat>, ErrorCode> {
        let version = self.run.topics.version.get();
        let generation = self.tenure.epoch;
        let subscription = Subscription {
            topics: self.subscription.1.iter().map(ToString::to_string).collect(),
            user_data: Some(vec![version].into()),
            owned: named(self.tenure.owned.keys().copied()),
            generation,
            ..Default::default()
        };
        let protocol = JoinGroupRequestProtocol::default().with_name(string("cooperative"));
        let request = JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(string(&*self.id))
            .with_group_instance_id(self.instance())
            .with_session_timeout_ms(SESSION.as_millis() as i32)
            .with_rebalance_timeout_ms(SESSION.as_millis() as i32)
            .with_protocol_type(string("consumer"))
            .with_protocols(vec![protocol.with_metadata(write(&subscription))]);
        let needs_id = ErrorCode::MemberIdRequired as i16;
        let joined = self.coordinator.ask(9, &request, |it| match it.error_code {
            code if code == needs_id => 0,
            code => code,
        });
        let joined = joined.await?;
        self.id = joined.member_id.to_string();
        if joined.error_code == needs_id {
            return Ok(None);
        }
        let assigns = joined.leader == joined.member_id && !joined.skip_assignment;
        let request = SyncGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(joined.member_id)
            .with_group_instance_id(self.instance())
            .with_generation_id(joined.generation_id)
            .with_assignments(if assigns { self.assign(&joined.members) } else { Vec::new() });
        let synced = self.coordinator.ask(4, &request, |it| it.error_code).await?;
        // A static member that restarts causes no rebalance, whatever its subscription says.
        if generation > 0 {
            self.topics_version = version;
        }
        let assigned = partitions(&read::<Assignment>(&synced.assignment).assigned);
        Ok(Some(Beat {
            epoch: joined.generation_id,
            assignment: Some((assigned, BTreeSet::new())),
        }))
    }

    /// The leader's assignments. A partition that another member owns goes to nobody in this generation.
    fn assign(&self, members: &[JoinGroupResponseMember]) -> Vec<SyncGroupRequestAssignment> {
        let mut members: Vec<_> =
            members.iter().map(|it| (&it.member_id, read::<Subscription>(&it.metadata))).collect();
        members.sort_by_key(|(id, _)| *id);
        let is_for = |id, partition: Partition| {
            let subscribes = |it: &Subscription| it.topics.iter().any(|name| name == partition.0);
            let subscribers = members.iter().filter(|(_, it)| subscribes(it));
            let chosen = subscribers.cycle().nth(partition.1 as usize).map(|(id, _)| *id);
            let mut owners =
                members.iter().filter(|(_, it)| partitions(&it.owned).contains(&partition));
            chosen == Some(id) && owners.all(|(owner, _)| *owner == id)
        };
        let assignments = members.iter().map(|(id, subscription)| {
            let names: Vec<&str> = subscription.topics.iter().map(String::as_str).collect();
            let all = self.run.topics.partitions(&names).into_iter();
            let assigned = named(all.filter(|it| is_for(*id, *it)));
            SyncGroupRequestAssignment::default()
                .with_member_id((*id).clone())
                .with_assignment(write(&Assignment { assigned, ..Default::default() }))
        });
        assignments.collect()
    }

    /// A static member never says that it leaves.
    pub async fn classic_leave(&mut self) {
        if self.instance().is_none() && !self.id.is_empty() {
            let member = MemberIdentity::default().with_member_id(string(&*self.id));
            let request = LeaveGroupRequest::default().with_group_id(self.group_id());
            _ = self
                .coordinator
                .ask(4, &request.with_members(vec![member]), |it| it.error_code)
                .await;
        }
    }
}

fn named(partitions: impl Iterator<Item = Partition>) -> Vec<Named> {
    by_topic(partitions, |name, partitions| Named {
        topic: name.to_owned(),
        partitions,
        ..Default::default()
    })
}

fn partitions(named: &[Named]) -> BTreeSet<Partition> {
    let each = named.iter().flat_map(|it| {
        let name = BY_NAME.iter().flat_map(|(_, names)| *names).find(|name| **name == it.topic);
        let name = *name.expect("a topic that classic members subscribe to");
        it.partitions.iter().map(move |index| (name, *index))
    });
    each.collect()
}

fn write(message: &impl Message) -> Bytes {
    let mut bytes = VERSION.to_be_bytes().to_vec();
    message.encode(VERSION, &mut bytes).expect("it has this version");
    bytes.into()
}

/// A member that the leader did not know has an assignment without bytes.
fn read<M: Message>(bytes: &[u8]) -> M {
    bytes.get(2..).map_or_else(M::default, |body| M::decode(VERSION, body).expect("it is valid"))
}
