//! Groups that commit offsets: without members, with members, and a share group, whose start offset counts as its commit.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::{Committed, Error, check};
use flowstone_runtime::{now, sleep};
use flowstone_types::Uuid;
use flowstone_wire::messages::consumer_group_heartbeat_request::TopicPartitions;
use flowstone_wire::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use flowstone_wire::messages::share::{
    AcknowledgedPartition, AcknowledgedTopic, AcknowledgementBatch, AskedGroup,
    DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest, ShareFetchRequest,
};
use flowstone_wire::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, OffsetCommitRequest, ShareGroupHeartbeatRequest,
};
use flowstone_wire::{ErrorCode, string, topic_name};
use futures_lite::future::zip;

use super::ledger::{Acks, Receipt};
use super::run::{Client, Run};
use crate::workload::pause;

/// A group that follows the clients to another site.
pub const TRAVELLING_GROUP: &str = "billing";
/// A group of the first site, which a mirror leaves out by default.
pub const LOCAL_GROUP: &str = "connect-sink";
const CONSUMER_GROUP: &str = "consumers";
const SHARE_GROUP: &str = "workers";
/// The pause of a member between two heartbeats, at most.
const MEMBER_PAUSE_MS_MAX: u64 = 1_500;
/// The errors after which a member joins again.
const REMOVED: [ErrorCode; 3] =
    [ErrorCode::UnknownMemberId, ErrorCode::FencedMemberEpoch, ErrorCode::GroupIdNotFound];

/// The groups that use the active site.
pub fn all(run: &Run) -> Vec<&'static str> {
    let with_members = [("members", CONSUMER_GROUP), ("share-group", SHARE_GROUP)];
    let with_members = with_members.into_iter().filter(|it| run.has(it.0)).map(|it| it.1);
    without_members(run).iter().copied().filter(|_| run.has("groups")).chain(with_members).collect()
}

fn without_members(run: &Run) -> &'static [&'static str] {
    &[TRAVELLING_GROUP, LOCAL_GROUP][..if run.active.get() == 0 { 2 } else { 1 }]
}

/// The committed offset of a group.
pub async fn offset(client: &mut Client, group: &str, topic: &str) -> Result<Option<i64>, Error> {
    let coordinator = client.coordinator(group).await?;
    if group != SHARE_GROUP {
        let offsets = client.group_offsets(coordinator, group).await?;
        return Ok(offsets.get(&(topic.to_owned(), 0)).map(|it| it.offset));
    }
    let groups = vec![AskedGroup { group_id: group.to_owned(), ..AskedGroup::default() }];
    let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    let found = client.call(coordinator, |_| request).await?.groups.remove(0);
    if found.error_code == ErrorCode::GroupIdNotFound as i16 {
        return Ok(None);
    }
    check(|| group.to_owned(), found.error_code, None)?;
    let partition = found.topics.iter().find(|it| it.name == topic).map(|it| &it.partitions[0]);
    let Some(partition) = partition else { return Ok(None) };
    check(|| topic.to_owned(), partition.error_code, None)?;
    Ok(Some(partition.start_offset).filter(|it| *it >= 0))
}

fn note(run: &Run, place: (&'static str, &'static str), offset: i64, by: Option<i32>) {
    let receipt = |broker| Receipt { at: now(), acks: Acks::All, broker, offset: Some(offset) };
    run.ledger.borrow_mut().committed(place, offset, by.map(receipt));
}

/// Each group commits the offset of the newest record in each topic.
pub async fn commit_offsets(run: &Run) {
    loop {
        pause(2_000).await;
        if run.clients.is_quiet.get() {
            continue;
        }
        let commit = async {
            let mut client = run.client();
            for &group in without_members(run) {
                let Ok(broker) = client.coordinator(group).await else { return };
                for &topic in &run.topics {
                    let Some(offset) = run.ledger.borrow().last_offset(topic) else { continue };
                    let committed = Committed { offset, metadata: String::new() };
                    let offsets = [((topic.to_owned(), 0), committed)].into();
                    let result = client.commit_offsets(broker, group, &offsets).await;
                    note(run, (topic, group), offset, result.ok().map(|()| broker));
                }
            }
        };
        run.clients.turn(commit).await;
    }
}

/// Two members of a consumer group commit for the topics that they are given.
pub async fn consume(run: &Run) {
    let late = async {
        sleep(Duration::from_secs(4)).await;
        Member::new(run, "late").repeat(Member::commit).await;
    };
    zip(Member::new(run, "early").repeat(Member::commit), late).await;
}

/// The member of a share group accepts all records.
pub async fn share(run: &Run) {
    Member::new(run, "only").repeat(Member::accept).await;
}

struct Member<'a> {
    run: &'a Run,
    id: &'static str,
    epoch: i32,
    assigned: BTreeSet<Uuid>,
}

impl<'a> Member<'a> {
    const fn new(run: &'a Run, id: &'static str) -> Self {
        Self { run, id, epoch: 0, assigned: BTreeSet::new() }
    }

    async fn repeat(mut self, work: impl AsyncFn(&mut Self) -> Result<(), Error>) {
        let run = self.run;
        loop {
            pause(MEMBER_PAUSE_MS_MAX).await;
            let turn = async {
                let Err(error) = work(&mut self).await else { return };
                run.control.note(format_args!("member {}: {error}", self.id));
                if REMOVED.iter().any(|code| error.is(*code)) {
                    self = Self::new(run, self.id);
                }
            };
            run.clients.turn(turn).await;
        }
    }

    /// The assigned topics that still exist.
    fn topics(&self) -> Vec<(&'static str, Uuid)> {
        let image = self.run.site().image();
        let all = self.run.topics.iter().filter_map(|it| Some((*it, image.topics.named(it)?.id)));
        all.filter(|(_, id)| self.assigned.contains(id)).collect()
    }

    async fn commit(&mut self) -> Result<(), Error> {
        let (run, mut client) = (self.run, self.run.client());
        let coordinator = client.coordinator(CONSUMER_GROUP).await?;
        let owned =
            |id: &Uuid| TopicPartitions::default().with_topic_id(*id).with_partitions(vec![0]);
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(string(CONSUMER_GROUP)))
            .with_member_id(string(self.id))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(10_000)
            .with_subscribed_topic_names(Some(run.topics.iter().map(|it| topic_name(it)).collect()))
            .with_topic_partitions(Some(self.assigned.iter().map(owned).collect()));
        let response = client.call_in(coordinator, 1, &request).await?;
        check(|| "heartbeat".to_owned(), response.error_code, None)?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            self.assigned = assignment.topic_partitions.iter().map(|it| it.topic_id).collect();
        }
        for (topic, _) in self.topics() {
            let Some(offset) = run.ledger.borrow().last_offset(topic) else { continue };
            let partitions =
                vec![OffsetCommitRequestPartition::default().with_committed_offset(offset)];
            let committed = OffsetCommitRequestTopic::default().with_name(topic_name(topic));
            let request = OffsetCommitRequest::default()
                .with_group_id(GroupId(string(CONSUMER_GROUP)))
                .with_member_id(string(self.id))
                .with_generation_id_or_member_epoch(self.epoch)
                .with_topics(vec![committed.with_partitions(partitions)]);
            let response = client.call_in(coordinator, 9, &request).await;
            let is_done = response.is_ok_and(|it| it.topics[0].partitions[0].error_code == 0);
            note(run, (topic, CONSUMER_GROUP), offset, is_done.then_some(coordinator));
        }
        Ok(())
    }

    async fn accept(&mut self) -> Result<(), Error> {
        let (run, mut client) = (self.run, self.run.client());
        let coordinator = client.coordinator(SHARE_GROUP).await?;
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(string(SHARE_GROUP)))
            .with_member_id(string(self.id))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(Some(
                run.topics.iter().map(|it| topic_name(it)).collect(),
            ));
        let response = client.call_in(coordinator, 1, &request).await?;
        check(|| "heartbeat".to_owned(), response.error_code, None)?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            self.assigned = assignment.topic_partitions.iter().map(|it| it.topic_id).collect();
        }
        for (topic, id) in self.topics() {
            let Some(leader) = run.site().leader(topic) else { continue };
            self.share_session(&mut client, leader, id).await?;
            if let Some(start) = offset(&mut client, SHARE_GROUP, topic).await? {
                note(run, (topic, SHARE_GROUP), start, Some(coordinator));
            }
        }
        Ok(())
    }

    /// Fetches once, and accepts the records with the end of the session.
    async fn share_session(
        &self,
        client: &mut Client,
        leader: i32,
        topic_id: Uuid,
    ) -> Result<(), Error> {
        const ACCEPT: i8 = 1;
        let topics = |batches| {
            let partitions = vec![AcknowledgedPartition { batches, ..Default::default() }];
            vec![AcknowledgedTopic { topic_id, partitions, ..Default::default() }]
        };
        let request = ShareFetchRequest {
            group_id: Some(SHARE_GROUP.into()),
            member_id: Some(self.id.into()),
            session_epoch: 0,
            max_wait_ms: 200,
            max_records: 500,
            topics: topics(Vec::new()),
            ..Default::default()
        };
        let response = client.call_in(leader, 2, &request).await?;
        check(|| "share fetch".to_owned(), response.error_code, None)?;
        let mut batches = Vec::new();
        for found in response.responses.iter().flat_map(|it| &it.partitions) {
            check(|| "share fetch".to_owned(), found.error_code, None)?;
            batches.extend(found.acquired_records.iter().map(|it| AcknowledgementBatch {
                first_offset: it.first_offset,
                last_offset: it.last_offset,
                types: vec![ACCEPT],
                ..Default::default()
            }));
        }
        let request = ShareAcknowledgeRequest {
            group_id: request.group_id,
            member_id: request.member_id,
            session_epoch: -1,
            topics: topics(batches),
            ..Default::default()
        };
        client.call_in(leader, 2, &request).await.map(drop)
    }
}
