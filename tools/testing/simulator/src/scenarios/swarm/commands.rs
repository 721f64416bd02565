//! The operator's changes of topics. Faults go on meanwhile, and each request is repeated until it succeeds.

use std::time::Duration;

use flowstone_client::{Configs, Error, NewTopic, check};
use flowstone_metadata::{Image, ResourceKind, raw};
use flowstone_runtime::{now, random_u64, sleep, wall_clock};
use flowstone_types::{Instant, NodeId, Offset, Timestamp, Uuid};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{CreateTopicsRequest, ElectLeadersRequest};
use flowstone_wire::undelete::{BrokerLogs, Deleted, Undelete};

use super::audit::{audit, audit_before_removal};
use super::consumers::EARLIEST;
use super::history::Step;
use super::ledger::{ANY_OFFSET, Excuse, TopicPartition};
use super::report::{Irreversible, reached};
use super::run::{Client, Run};
use super::site::SECOND_DISK;
use super::table::{Kind, Row};
use super::{copies, groups, registry};
use crate::client::{
    alteration, delete_by_id_request, delete_records_request, elect_request, move_request,
    reassignment,
};
use crate::scenarios::cluster::DATA;

/// The topic of a flood.
pub const BULK: &str = "bulk";
const DURABILITY: &str = "flowstone.durability";
const TIMEOUT_MS: i32 = 1_000;
/// Longer than a hand-over to followers that lag, and shorter than a client waits.
const ELECTION_TIMEOUT_MS: i32 = 1_400;
/// The timestamp with which ListOffsets asks for the first offset on the leader's disk.
const LOCAL_START: i64 = -4;
/// The `retention.ms` with which records expire.
const SHORT_RETENTION_MS: i64 = 2_000;
/// All brokers of a calm cluster apply a config this soon after the controller's response.
const CONFIG_APPLIED_MS: i64 = 500;

pub async fn create_topics(run: &Run) {
    run.faults.watch_store(run);
    let began = now();
    while let Err(why) = run.site().check_settled(&[]) {
        run.wait_again(began, why).await;
    }
    for topic in &run.topics {
        let count = if run.has("two-partitions") { 2 } else { 1 };
        run.partition_counts.borrow_mut().insert(topic, count);
        create(run, topic).await;
    }
    if run.has("little-memory") && !run.has("second-site") {
        let partitions = if run.has("many-partitions") { 600 } else { 3 };
        create_unjudged(run, BULK, partitions, 2).await;
    }
    if run.has(registry::ROW) {
        registry::prepare(run).await;
    }
    run.until_calm().await;
}

async fn create(run: &Run, name: &str) {
    let Some(Kind::Topic(own)) = Row::named(name).map(|row| row.kind) else {
        unreachable!("{name} is the row of a topic")
    };
    let unclean =
        run.has("unclean-elections").then_some(("unclean.leader.election.enable", "true"));
    // A mirror stops, and asks the operator, if tombstones have expired before it read them.
    let is_mirrored = run.has("second-site") && !run.has("short-tombstones");
    let for_mirror = is_mirrored.then_some(("delete.retention.ms", "3600000"));
    // Otherwise the topic inherits it, and a restore must not fall back to the default of another cluster.
    let retention = (!run.has("live-backup")).then_some(("retention.ms", "-1"));
    let written = run.has("written").then_some((DURABILITY, "written"));
    let chosen = [unclean, for_mirror, retention, written].into_iter().flatten();
    let all: Vec<_> = own.iter().copied().chain(chosen).collect();
    let partitions = run.partition_counts.borrow()[name];
    let replicas = run.site().brokers().count() - usize::from(run.has("spare-broker"));
    let name = name.to_owned();
    let replication_factor = replicas as i16;
    create_as(run, NewTopic { name, partitions, replication_factor, configs: configs(&all) }).await;
}

/// Creates a topic of which the ledger does not hear.
pub async fn create_unjudged(run: &Run, name: &str, partitions: i32, replicas_max: usize) {
    let replication_factor = run.site().brokers().count().min(replicas_max) as i16;
    let name = name.to_owned();
    let configs = Configs::new();
    create_as(run, NewTopic { name, partitions, replication_factor, configs }).await;
}

async fn create_as(run: &Run, topic: NewTopic) {
    run.insist("CreateTopics", async |client| {
        or_done(client.create_topic(&topic).await, ErrorCode::TopicAlreadyExists)
    })
    .await;
}

/// Gives a topic one more partition.
pub async fn add_partition(run: &Run, step: Step) -> Option<()> {
    let topic = (!copies::may_stop(run)).then_some(step.topic)?;
    let count = run.partition_counts.borrow()[topic] + 1;
    run.tell(format_args!("give {topic} {count} partitions"));
    run.insist("CreatePartitions", async |client| {
        let result = client.create_partitions(topic, count).await;
        or_done(result, ErrorCode::InvalidPartitions)
    })
    .await;
    run.partition_counts.borrow_mut().insert(topic, count);
    run.until_calm().await;
    copies::catch_up(run).await;
    Some(())
}

/// With `eager-balance`, the controller elects the preferred replica by itself.
pub async fn move_leader(run: &Run, step: Step) -> Option<()> {
    let partition = step.partition();
    let must_move = run.is_untouched();
    run.tell(format_args!("move the leader of {}", step.topic));
    let former = prefer_next(run, partition).await?;
    let is_elected = !run.has("eager-balance") && elect(run, Some(partition)).await;
    if must_move {
        assert!(
            !is_elected || run.site().leader(partition) != Some(former),
            "Honest: an election is answered before its leader has moved: {partition}"
        );
        run.until_moved(partition, former).await;
    }
    if run.has(registry::ROW) {
        registry::move_leader(run).await;
    }
    Some(())
}

/// Makes the replica after the leader the preferred one. Returns the leader.
pub async fn prefer_next(run: &Run, partition: TopicPartition) -> Option<i32> {
    let told = run.site().partition(partition).filter(|it| it.replicas.len() > 1)?;
    let mut replicas = raw(&told.replicas);
    replicas.rotate_left(told.replicas.iter().position(|id| *id == told.leader)? + 1);
    assign(run, (partition.topic, partition.index), replicas).await;
    Some(told.leader.0)
}

/// Asks once for the election of the preferred replica, in one partition or in all. Returns whether the response has no error.
pub async fn elect(run: &Run, partition: Option<TopicPartition>) -> bool {
    run.clients.hurry(Duration::ZERO);
    let all = ElectLeadersRequest::default().with_topic_partitions(None);
    let request = partition.map_or(all, |it| elect_request(it.topic, it.index));
    let response = run.client().call_any(|_| request.with_timeout_ms(ELECTION_TIMEOUT_MS)).await;
    response.is_ok_and(|it| {
        let mut results = it.replica_election_results.iter().flat_map(|it| &it.partition_result);
        it.error_code == 0 && results.all(|it| it.error_code == 0)
    })
}

/// Moves a replica to the spare broker or removes it, and gives its broker a new one. That keeps two copies.
pub async fn replace_replica(run: &Run, step: Step) -> Option<()> {
    let partition = step.partition();
    let broker = run.site().find(step)?.id;
    let all = raw(&run.site().partition(partition)?.replicas);
    let spares = run.site().brokers().map(|it| it.id).filter(|id| !all.contains(id));
    let others: Vec<i32> = all.iter().copied().filter(|id| *id != broker).chain(spares).collect();
    if !all.contains(&broker) || others.len() < 2 {
        return None;
    }
    run.tell(format_args!("replace the replica of {partition} on node {broker}"));
    let must_move = run.is_untouched();
    assign(run, (partition.topic, partition.index), others).await;
    if must_move {
        run.until_moved(partition, broker).await;
    }
    let began = now();
    while run.site().partition(partition)?.replicas.contains(&NodeId(broker)) {
        run.wait_again(began, format!("a reassignment does not end: {partition}")).await;
    }
    reached(Irreversible::ReplicaRemoval);
    run.replica_replaced_at.set(Instant::NEVER);
    assign(run, (partition.topic, partition.index), all).await;
    run.replica_replaced_at.set(now());
    Some(())
}

/// Drains a broker, and undoes that after the step's length.
pub async fn drain(run: &Run, step: Step) -> Option<()> {
    let broker = run.site().find(step).filter(|it| it.is_broker())?.id;
    let name = broker.to_string();
    let set = async |value: Option<&str>| {
        let request = alteration((ResourceKind::Broker, &name), Image::DRAINED, value);
        run.insist("a drain", async |client| {
            run.begin_move().await;
            let code = client.call(broker, |_| request.clone()).await?.responses[0].error_code;
            check(|| format!("broker {broker}"), code, None)
        })
        .await;
    };
    run.tell(format_args!("drain node {broker}"));
    let must_move = run.is_untouched() && run.site().members.len() > 1;
    set(Some("true")).await;
    if must_move {
        run.until_moved(step.partition(), broker).await;
    }
    sleep(step.length.min(run.history.session())).await;
    run.tell(format_args!("undo the drain of node {broker}"));
    set(None).await;
    Some(())
}

/// Asks a broker once to move its replica to one of its disks.
pub async fn change_disk(run: &Run, step: Step) -> Option<()> {
    let broker = run.site().find(step).filter(|it| it.is_broker())?.id;
    let path = [DATA, SECOND_DISK][random_u64() as usize % 2];
    run.tell(format_args!("move the replica of {} on node {broker} to {path}", step.topic));
    let request = move_request(step.topic, vec![0], path);
    let response = run.client().call(broker, |_| request).await.ok()?;
    (response.results[0].partitions[0].error_code == 0).then_some(())
}

pub async fn assign(run: &Run, (topic, index): (&str, i32), replicas: Vec<i32>) {
    let request = reassignment(topic, index, Some(replicas)).with_timeout_ms(TIMEOUT_MS);
    run.insist("a reassignment", async |client| {
        run.begin_move().await;
        let it = client.call_any(|_| request.clone()).await?;
        check(|| topic.to_owned(), it.error_code, None)?;
        check(|| topic.to_owned(), it.responses[0].partitions[0].error_code, None)
    })
    .await;
}

/// Deletes the older half of the records of a partition.
pub async fn trim(run: &Run, step: Step) -> Option<()> {
    let topic = Some(step.topic).filter(|it| *it != "compacted" && !copies::may_stop(run))?;
    // A request that has timed out may still take effect, so no later attempt may ask for less.
    let partition = step.partition();
    let asked = std::cell::OnceCell::new();
    copies::catch_up(run).await;
    let scope = run.insist("DeleteRecords", async |client| {
        let start = client.offsets(topic, &[0], EARLIEST).await?[&0];
        let end = client.offsets(topic, &[0], -1).await?[&0];
        let offset = end.min(*asked.get_or_init(|| start.midpoint(end)));
        // Consumers may get these records until each replica has heard of the trim.
        let scope = Excuse::of(partition, "a trim", 0..offset, Instant(0)..Instant::NEVER);
        run.excuse(scope.clone());
        let request = delete_records_request(topic, 0, offset).with_timeout_ms(TIMEOUT_MS);
        let leader = client.topic(topic).await?.partitions[0].leader;
        let it = client.call(leader, |_| request).await?;
        let answer = &it.topics[0].partitions[0];
        check(|| topic.to_owned(), answer.error_code, None)?;
        assert!(answer.low_watermark >= offset, "Honest: a trim below {offset} gets {answer:?}");
        Ok(scope)
    });
    let scope = scope.await;
    run.tell(format_args!("trim {partition} below {}", scope.offsets.end));
    run.ledger.borrow_mut().removed(&scope, now());
    // DeleteRecords does not wait for a fenced broker, and an eligible replica may lead before it has fetched again (KIP-966).
    if run.had_fault() && run.site().partition(partition).is_some_and(|it| !it.eligible.is_empty())
    {
        let name = "an eligible replica has missed a trim";
        let times = run.replicated_until()..Instant::NEVER;
        run.ledger.borrow_mut().excuse_revival(&Excuse { name, times, ..scope });
    }
    Some(())
}

pub async fn shorten_retention(run: &Run, step: Step) -> Option<()> {
    let topic = Some(step.topic).filter(|it| *it != "compacted")?;
    audit_before_removal(run).await;
    expire(run, topic, Offset::ZERO).await;
    Some(())
}

/// Shortens the retention of a topic for a while, and at least until its first partition has lost the records below `end`.
/// The caller must have audited the topic.
pub async fn expire(run: &Run, topic: &'static str, end: Offset) {
    run.tell(format_args!("shorten the retention of {topic}"));
    configure(run, topic, &[("retention.ms", &SHORT_RETENTION_MS.to_string())]).await;
    // A broker with a fault may still send the first request to the controller.
    run.until_calm().await;
    let began = now();
    let first = TopicPartition::first(topic);
    while run.site().leading_replica(first).is_none_or(|it| it.start < end) {
        run.wait_again(began, format!("expired records stay: {first}")).await;
    }
    configure(run, topic, &[("retention.ms", "-1")]).await;
    let expired_before = Timestamp(wall_clock().0 + CONFIG_APPLIED_MS - SHORT_RETENTION_MS);
    run.until_calm().await;
    for partition in run.partitions_of(topic) {
        let first_young = run.ledger.borrow().first_offset_since(partition, expired_before);
        // Each replica applies the retention by itself.
        let start = run.site().replicas(partition).map(|it| it.start.0).max().unwrap_or(0);
        let offsets = 0..first_young.map_or(start, |it| it.min(start));
        let excuse = Excuse::of(partition, "retention", offsets, Instant(0)..now());
        run.ledger.borrow_mut().expired(excuse.clone());
        run.excuse(excuse);
    }
}

/// Deletes a topic, and creates another one with its name.
pub async fn create_again(run: &Run, step: Step) -> Option<()> {
    let topic = step.topic;
    let id = run.site().image().topics.named(step.topic)?.id;
    audit_before_removal(run).await;
    run.tell(format_args!("delete {topic}, and create it again"));
    let asked_at = now();
    run.clients.hold().await;
    run.insist("DeleteTopics", async |client| delete_topic(client, topic, id).await).await;
    reached(Irreversible::TopicDeletion);
    create(run, topic).await;
    // A broker that has not heard of the deletion would acknowledge records and commits for the deleted topic.
    let began = now();
    while run.site().has_broker_that_knows(id) {
        run.wait_again(began, format!("a broker keeps the deleted topic {topic}")).await;
    }
    for partition in run.partitions_of(topic) {
        let name = "the deletion of its topic";
        let before = |end| Excuse::of(partition, name, ANY_OFFSET, Instant(0)..end);
        // A record with `acks=0` that was sent while the clients stopped may be in the new topic.
        run.ledger.borrow_mut().removed(&before(asked_at), now());
        run.excuse(before(now()));
        groups::excuse(run, partition, name, Instant(0)..now());
    }
    run.kafka.take();
    run.clients.release();
    Some(())
}

/// Deletes a topic in a calm cluster, and brings it back as `flowstone topics undelete` does. That may lose nothing.
pub async fn undelete(run: &Run, step: Step) -> Option<()> {
    let topic = step.topic;
    let topic_id = run.site().id(step.partition())?.topic;
    run.clients.hold().await;
    run.disturbed_at.set(now());
    run.until_calm().await;
    run.tell(format_args!("delete {topic}, and undelete it"));
    run.insist("DeleteTopics", async |client| delete_topic(client, topic, topic_id).await).await;
    run.insist("an undelete", async |client| {
        let mut field = Undelete { topic_id, ..Undelete::default() };
        for broker_id in run.site().brokers().map(|it| it.id) {
            let response = client.call(broker_id, |_| Deleted::request(Some(topic))).await?;
            let Deleted { broker_epoch, topics, .. } = Deleted::of(&response).unwrap_or_default();
            let found = topics.into_iter().find(|it| it.topic_id == topic_id && !it.is_closing);
            let found = found.ok_or_else(|| {
                Error::Invalid(format!("broker {broker_id} has no logs of {topic}"))
            })?;
            field.deleted_ms = found.deleted_ms;
            field.brokers.push(BrokerLogs {
                broker_id,
                broker_epoch,
                logs: found.logs,
                ..BrokerLogs::default()
            });
        }
        let request = CreateTopicsRequest::default().with_topics(vec![field.to_topic(topic)]);
        let it = client.call_any(|_| request.with_timeout_ms(TIMEOUT_MS)).await?.topics.remove(0);
        check(|| topic.to_owned(), it.error_code, it.error_message.as_deref())
    })
    .await;
    run.kafka.take();
    audit(run).await;
    Some(())
}

/// One attempt to delete a topic. It may be gone already.
pub async fn delete_topic(client: &mut Client, name: &str, id: Uuid) -> Result<(), Error> {
    let request = delete_by_id_request(id).with_timeout_ms(TIMEOUT_MS);
    let code = client.call_any(|_| request.clone()).await?.responses[0].error_code;
    or_done(check(|| name.to_owned(), code, None), ErrorCode::UnknownTopicId)
}

/// Turns tiering off, which gives up the records that the leader lacks, or on again.
pub async fn switch_tiering(run: &Run, _: Step) -> Option<()> {
    let topic = "tiered";
    let is_on = run.site().is_tiered(topic);
    run.tell(format_args!("turn tiering {}", if is_on { "off" } else { "on" }));
    run.untiered_leaders.borrow_mut().clear();
    configure(run, topic, &[("remote.storage.enable", if is_on { "false" } else { "true" })]).await;
    if is_on {
        // A broker with a fault may hear of the change late.
        if run.had_fault() {
            run.until_calm().await;
        }
        let ends: Vec<_> =
            run.partitions_of(topic).map(|it| (it, run.site().leading_replica(it))).collect();
        run.until_calm().await;
        sleep(super::UNDISTURBED).await;
        for (partition, before) in ends {
            let present = local_start(run, partition).await;
            // A former leader may have raised its log start while the present one did not hear it.
            let leaders =
                run.untiered_leaders.borrow().clone().into_iter().filter(|it| it.0 == partition);
            let replicas = leaders.filter_map(|(_, id)| run.site().replica(partition, id));
            let start = replicas.map(|it| it.local_start.0).fold(present, i64::max);
            let offsets = 0..before.map_or(start, |it| start.min(it.high_watermark.0));
            run.excuse(Excuse::of(partition, "the end of tiering", offsets, Instant(0)..now()));
        }
        reached(Irreversible::EndOfTiering);
    }
    Some(())
}

/// Changes a topic from `written` to `flushed`, or back.
pub async fn switch_durability(run: &Run, step: Step) -> Option<()> {
    let mode = if is_written(run, step.topic) { "flushed" } else { "written" };
    run.tell(format_args!("make {} {mode}", step.topic));
    configure(run, step.topic, &[(DURABILITY, mode)]).await;
    Some(())
}

pub fn is_written(run: &Run, topic: &str) -> bool {
    let resource = flowstone_metadata::ConfigResource::topic(topic);
    run.site().image().config(&resource, DURABILITY) == Some("written")
}

pub async fn local_start(run: &Run, TopicPartition { topic, index }: TopicPartition) -> i64 {
    run.insist("ListOffsets", async |it| it.offsets(topic, &[index], LOCAL_START).await).await
        [&index]
}

pub async fn configure(run: &Run, topic: &str, pairs: &[(&str, &str)]) {
    let configs = configs(pairs);
    run.insist("a change of configs", async |it| {
        it.alter_topic_configs(topic, &configs, &[]).await
    })
    .await;
}

pub fn configs(pairs: &[(&str, &str)]) -> Configs {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The error `done` shows that an earlier attempt has succeeded.
pub fn or_done(result: Result<(), Error>, done: ErrorCode) -> Result<(), Error> {
    result.or_else(|error| if error.is(done) { Ok(()) } else { Err(error) })
}
