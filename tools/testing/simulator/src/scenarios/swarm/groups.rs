//! Groups that commit offsets: without members, with members, and a share group, whose start offset counts as its commit.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Committed, Error, check, is_retriable};
use flowstone_runtime::{now, sleep};
use flowstone_types::{Instant, PartitionId, Uuid};
use flowstone_wire::messages::consumer_group_heartbeat_request::TopicPartitions;
use flowstone_wire::messages::share::{AskedGroup, DescribeShareGroupOffsetsRequest};
use flowstone_wire::messages::{ConsumerGroupHeartbeatRequest, GroupId};
use flowstone_wire::{ErrorCode, string, topic_name};
use futures_lite::future::zip;

use super::audit::audit;
use super::history::Step;
use super::ledger::{ANY_OFFSET, Acks, Excuse, Receipt, TopicPartition};
use super::run::{Client, Run};
use crate::client::commit_request;
use crate::share_requests::{ACCEPT, Sharer};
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

/// The offsets of a group.
pub type Offsets = BTreeMap<TopicPartition, i64>;

/// The groups that use the active site.
pub fn all(run: &Run) -> Vec<&'static str> {
    let with_members = [("members", CONSUMER_GROUP), ("share-group", SHARE_GROUP)];
    let with_members = with_members.into_iter().filter(|it| run.has(it.0)).map(|it| it.1);
    without_members(run).iter().copied().filter(|_| run.has("groups")).chain(with_members).collect()
}

fn without_members(run: &Run) -> &'static [&'static str] {
    &[TRAVELLING_GROUP, LOCAL_GROUP][..if run.active.get() == 0 { 2 } else { 1 }]
}

/// Allows the loss of what all groups have committed for a partition in these times. Their earlier commits must stay.
pub fn excuse(run: &Run, partition: TopicPartition, name: &'static str, times: Range<Instant>) {
    for group in all(run) {
        run.excuse(Excuse::of_commits((partition, group), name, ANY_OFFSET, times.clone()));
    }
}

/// The committed offsets of a group, from its coordinator.
pub async fn offsets(
    run: &Run,
    client: &mut Client,
    coordinator: i32,
    group: &str,
) -> Result<Offsets, Error> {
    let mut all = BTreeMap::new();
    if group == SHARE_GROUP {
        let groups = vec![AskedGroup { group_id: group.to_owned(), ..AskedGroup::default() }];
        let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
        let found = client.call(coordinator, |_| request).await?.groups.remove(0);
        if found.error_code != ErrorCode::GroupIdNotFound as i16 {
            check(|| group.to_owned(), found.error_code, None)?;
        }
        for topic in found.topics {
            for it in topic.partitions {
                check(|| topic.name.clone(), it.error_code, None)?;
                all.insert((topic.name.clone(), it.index), it.start_offset);
            }
        }
    } else {
        let found = client.group_offsets(coordinator, group).await?;
        all.extend(found.into_iter().map(|(key, it)| (key, it.offset)));
    }
    let offset = |it: TopicPartition| Some((it, *all.get(&(it.topic.to_owned(), it.index))?));
    Ok(run.partitions().into_iter().filter_map(offset).filter(|it| it.1 >= 0).collect())
}

/// Judges the offsets of a group in a calm cluster.
pub async fn judge(run: &Run, group: &'static str) {
    judge_offsets(run, group, &calm_offsets(run, group).await);
}

/// Judges that each group is yet to get the record at `offset`, which has arrived while the clients were held.
pub async fn judge_not_beyond(run: &Run, partition: TopicPartition, offset: i64) {
    for group in all(run) {
        let found = calm_offsets(run, group).await.get(&partition).copied();
        assert!(
            found <= Some(offset),
            "Kept: a committed offset skips records: {group} has {found:?} in {partition}, and {offset} is new"
        );
    }
}

async fn calm_offsets(run: &Run, group: &'static str) -> Offsets {
    let found = run.insist("OffsetFetch", async |client| {
        let coordinator = client.coordinator(group).await?;
        offsets(run, client, coordinator, group).await
    });
    found.await
}

fn judge_offsets(run: &Run, group: &'static str, found: &Offsets) {
    for partition in run.partitions() {
        let place = (partition, group);
        let found = found.get(&partition).copied();
        // The broker also raises the start offset of a share group, past markers and deleted records.
        let highest =
            if group == SHARE_GROUP { run.ledger.borrow().last_commit(place) } else { found };
        run.judge(|ledger| ledger.judge_offset(place, found.min(highest)));
    }
}

fn note(run: &Run, place: (TopicPartition, &'static str), offset: i64, by: Option<i32>) {
    let receipt = |broker| Receipt { at: now(), acks: Acks::All, broker, offset: Some(offset) };
    run.ledger.borrow_mut().committed(place, offset, by.map(receipt));
}

/// Each group commits the offset of the newest record in each partition.
pub async fn commit_offsets(run: &Run) {
    loop {
        pause(2_000).await;
        if run.clients.is_quiet.get() {
            continue;
        }
        let commit = async {
            let mut client = run.client();
            for &group in without_members(run) {
                let newest = |it| Some((it, run.ledger.borrow().last_offset(it)?));
                let newest: Offsets = run.partitions().into_iter().filter_map(newest).collect();
                if newest.is_empty()
                    || replace_offsets(run, &mut client, group, &newest).await.is_err()
                {
                    return;
                }
            }
        };
        run.clients.turn(commit).await;
    }
}

/// Commits offsets, and judges those that they replace. Only its acknowledgement shows that a broker is still the coordinator.
async fn replace_offsets(
    run: &Run,
    client: &mut Client,
    group: &'static str,
    new: &Offsets,
) -> Result<(), Error> {
    let broker = client.coordinator(group).await?;
    let old = offsets(run, client, broker, group).await?;
    let committed = |offset| Committed { offset, metadata: String::new() };
    let request =
        new.iter().map(|(it, offset)| ((it.topic.to_owned(), it.index), committed(*offset)));
    let result = client.commit_offsets(broker, group, &request.collect()).await;
    if result.is_ok() {
        judge_offsets(run, group, &old);
    }
    for (partition, offset) in new {
        note(run, (*partition, group), *offset, result.is_ok().then_some(broker));
    }
    result
}

/// Moves a group back to the middle of a topic, as `flowstone groups reset-offsets` does.
pub async fn reset_offsets(run: &Run, step: Step) -> Option<()> {
    let half = |it| Some((it, run.ledger.borrow().last_commit((it, TRAVELLING_GROUP))? / 2));
    let new = Some(run.partitions_of(step.topic).filter_map(half).collect::<Offsets>())
        .filter(|it| !it.is_empty())?;
    run.tell(format_args!("reset the offsets in {}", step.topic));
    run.clients.hold().await;
    run.insist("a reset of offsets", async |it| {
        replace_offsets(run, it, TRAVELLING_GROUP, &new).await
    })
    .await;
    audit(run).await;
    Some(())
}

/// Two members of a consumer group commit for the partitions that they are given.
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
    assigned: BTreeSet<PartitionId>,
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

    /// The assigned partitions that still exist.
    fn partitions(&self) -> Vec<(TopicPartition, PartitionId)> {
        let all =
            self.run.partitions().into_iter().filter_map(|it| Some((it, self.run.site().id(it)?)));
        all.filter(|(_, id)| self.assigned.contains(id)).collect()
    }

    fn assign<T>(&mut self, epoch: i32, topics: Option<Vec<T>>, split: fn(T) -> (Uuid, Vec<i32>)) {
        self.epoch = epoch;
        let Some(topics) = topics else { return };
        let pairs = topics.into_iter().map(split).flat_map(|(topic, all)| repeat(topic).zip(all));
        self.assigned = pairs.map(|(topic, index)| PartitionId { topic, index }).collect();
    }

    async fn commit(&mut self) -> Result<(), Error> {
        let run = self.run;
        let mut client = self.run.client();
        let coordinator = client.coordinator(CONSUMER_GROUP).await?;
        let owned = |id: &PartitionId| {
            TopicPartitions::default().with_topic_id(id.topic).with_partitions(vec![id.index])
        };
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(string(CONSUMER_GROUP)))
            .with_member_id(string(self.id))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(10_000)
            .with_subscribed_topic_names(Some(run.topics.iter().map(|it| topic_name(it)).collect()))
            .with_topic_partitions(Some(self.assigned.iter().map(owned).collect()));
        let response = client.call_in(coordinator, 1, &request).await?;
        check(|| "heartbeat".to_owned(), response.error_code, None)?;
        let topics = response.assignment.map(|it| it.topic_partitions);
        self.assign(response.member_epoch, topics, |it| (it.topic_id, it.partitions));
        for (partition, _) in self.partitions() {
            let Some(offset) = run.ledger.borrow().last_offset(partition) else { continue };
            let request = commit_request(CONSUMER_GROUP, partition.topic, partition.index, offset)
                .with_member_id(string(self.id))
                .with_generation_id_or_member_epoch(self.epoch);
            let response = client.call_in(coordinator, 9, &request).await;
            let code = response.ok().map(|it| it.topics[0].partitions[0].error_code);
            // Any other error says that nothing was written.
            if code.is_none_or(|code| code == 0 || is_retriable(code)) {
                note(
                    run,
                    (partition, CONSUMER_GROUP),
                    offset,
                    (code == Some(0)).then_some(coordinator),
                );
            }
        }
        Ok(())
    }

    async fn accept(&mut self) -> Result<(), Error> {
        let run = self.run;
        let mut client = self.run.client();
        let coordinator = client.coordinator(SHARE_GROUP).await?;
        let request = Sharer(SHARE_GROUP, self.id).heartbeat(self.epoch, &run.topics);
        let response = client.call_in(coordinator, 1, &request).await?;
        check(|| "heartbeat".to_owned(), response.error_code, None)?;
        let topics = response.assignment.map(|it| it.topic_partitions);
        self.assign(response.member_epoch, topics, |it| (it.topic_id, it.partitions));
        for (partition, id) in self.partitions() {
            let Some(leader) = run.site().leader(partition) else { continue };
            self.share_session(&mut client, leader, id).await?;
        }
        for (partition, start) in offsets(run, &mut client, coordinator, SHARE_GROUP).await? {
            note(run, (partition, SHARE_GROUP), start, Some(coordinator));
        }
        Ok(())
    }

    /// Fetches once, and accepts the records with the end of the session.
    async fn share_session(
        &self,
        client: &mut Client,
        leader: i32,
        id: PartitionId,
    ) -> Result<(), Error> {
        let sharer = Sharer(SHARE_GROUP, self.id);
        let response = client.call_in(leader, 2, &sharer.fetch(0, id, 200, 500)).await?;
        check(|| "share fetch".to_owned(), response.error_code, None)?;
        let mut batches = Vec::new();
        for found in response.responses.iter().flat_map(|it| &it.partitions) {
            check(|| "share fetch".to_owned(), found.error_code, None)?;
            let acquired = found.acquired_records.iter();
            batches.extend(acquired.map(|it| (it.first_offset..=it.last_offset, ACCEPT)));
        }
        client.call_in(leader, 2, &sharer.acknowledge(-1, id, batches)).await.map(drop)
    }
}
