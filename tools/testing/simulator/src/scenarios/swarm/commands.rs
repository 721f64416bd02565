//! The operator's changes of topics. Faults go on meanwhile, and each request is repeated until it succeeds.

use flowstone_client::{Configs, Error, NewTopic, check};
use flowstone_metadata::{Image, ResourceKind, raw};
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::{Instant, NodeId, Uuid};
use flowstone_wire::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use flowstone_wire::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::messages::elect_leaders_request::TopicPartitions;
use flowstone_wire::messages::{
    AlterReplicaLogDirsRequest, DeleteRecordsRequest, DeleteTopicsRequest, ElectLeadersRequest,
};
use flowstone_wire::{ErrorCode, string, topic_name};

use super::copies;
use super::history::Step;
use super::ledger::Excuse;
use super::report::{Irreversible, reached};
use super::run::{Client, Run};
use super::site::SECOND_DISK;
use super::table::{Kind, Row};
use crate::scenarios::cluster::races::alteration;
use crate::scenarios::cluster::{DATA, reassignment};

/// The topic of a flood.
pub const BULK: &str = "bulk";
const TIMEOUT_MS: i32 = 1_000;
/// The timestamp with which ListOffsets asks for the first offset on the leader's disk.
const LOCAL_START: i64 = -4;

pub async fn create_topics(run: &Run) {
    run.faults.watch_store(run);
    let began = now();
    while let Err(why) = run.site().check_settled(&[]) {
        run.wait_again(began, why).await;
    }
    for topic in &run.topics {
        create(run, topic).await;
    }
    if run.has("little-memory") && !run.has("second-site") {
        let partitions = if run.has("many-partitions") { 600 } else { 3 };
        let replication_factor = run.site().brokers().count().min(2) as i16;
        let (name, configs) = (BULK.to_owned(), Configs::new());
        create_as(run, NewTopic { name, partitions, replication_factor, configs }).await;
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
    let for_mirror = run.has("second-site").then_some(("delete.retention.ms", "3600000"));
    let all: Vec<_> = own
        .iter()
        .copied()
        .chain(unclean)
        .chain(for_mirror)
        .chain([("retention.ms", "-1")])
        .collect();
    let (name, replication_factor) = (name.to_owned(), run.site().brokers().count() as i16);
    create_as(run, NewTopic { name, partitions: 1, replication_factor, configs: configs(&all) })
        .await;
}

async fn create_as(run: &Run, topic: NewTopic) {
    run.insist("CreateTopics", async |client| {
        or_done(client.create_topic(&topic).await, ErrorCode::TopicAlreadyExists)
    })
    .await;
}

pub async fn move_leader(run: &Run, step: Step) -> Option<()> {
    run.tell(format_args!("move the leader of {}", step.topic));
    rotate_leader(run, step.topic).await
}

/// Makes the replica after the leader the preferred one, and asks once for its election.
pub async fn rotate_leader(run: &Run, topic: &str) -> Option<()> {
    let told = run.site().partition(topic).filter(|it| it.replicas.len() > 1)?;
    let mut replicas = raw(&told.replicas);
    replicas.rotate_left(told.replicas.iter().position(|id| *id == told.leader)? + 1);
    assign(run, topic, replicas).await;
    run.clients.hurry();
    elect(run, topic, 0).await.ok()
}

/// Asks for an election of Kafka's type 0, which is preferred, or 1, which is unclean.
pub async fn elect(run: &Run, topic: &str, kind: i8) -> Result<(), Error> {
    let wanted = TopicPartitions::default().with_topic(topic_name(topic)).with_partitions(vec![0]);
    let request = ElectLeadersRequest::default().with_topic_partitions(Some(vec![wanted]));
    let request = request.with_election_type(kind).with_timeout_ms(TIMEOUT_MS);
    run.client().call_any(|_| request).await.map(drop)
}

/// Takes a replica from its broker, and gives the broker a new one. That keeps two copies.
pub async fn replace_replica(run: &Run, step: Step) -> Option<()> {
    let (topic, broker) = (step.topic, run.site().find(step.target, step.topic)?.id);
    let all = raw(&run.site().partition(topic)?.replicas);
    let others: Vec<i32> = all.iter().copied().filter(|id| *id != broker).collect();
    if others.len() == all.len() || others.len() < 2 {
        return None;
    }
    run.tell(format_args!("replace the replica of {topic} on node {broker}"));
    assign(run, topic, others).await;
    let began = now();
    while run.site().partition(topic)?.replicas.contains(&NodeId(broker)) {
        run.wait_again(began, format!("a reassignment does not end: {topic}")).await;
    }
    reached(Irreversible::ReplicaRemoval);
    assign(run, topic, all).await;
    Some(())
}

/// Drains a broker, and undoes that after the step's length.
pub async fn drain(run: &Run, step: Step) -> Option<()> {
    let broker = run.site().find(step.target, step.topic).filter(|it| it.is_broker())?.id;
    let name = broker.to_string();
    let set = async |value: Option<&str>| {
        let request = alteration((ResourceKind::Broker, &name), Image::DRAINED, value);
        run.insist("a drain", async |client| {
            run.moves_leaders.set(true);
            run.clients.hurry();
            let code = client.call(broker, |_| request.clone()).await?.responses[0].error_code;
            check(|| format!("broker {broker}"), code, None)
        })
        .await;
    };
    run.tell(format_args!("drain node {broker}"));
    set(Some("true")).await;
    sleep(step.length.min(run.history.session())).await;
    run.tell(format_args!("undo the drain of node {broker}"));
    set(None).await;
    Some(())
}

/// Asks a broker once to move its replica to one of its disks.
pub async fn change_disk(run: &Run, step: Step) -> Option<()> {
    let broker = run.site().find(step.target, step.topic).filter(|it| it.is_broker())?.id;
    let path = [DATA, SECOND_DISK][random_u64() as usize % 2];
    run.tell(format_args!("move the replica of {} on node {broker} to {path}", step.topic));
    let topic = AlterReplicaLogDirTopic::default().with_name(topic_name(step.topic));
    let directory = AlterReplicaLogDir::default().with_path(string(path));
    let directory = directory.with_topics(vec![topic.with_partitions(vec![0])]);
    let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![directory]);
    let response = run.client().call(broker, |_| request).await.ok()?;
    (response.results[0].partitions[0].error_code == 0).then_some(())
}

async fn assign(run: &Run, topic: &str, replicas: Vec<i32>) {
    let request = reassignment(topic, 0, Some(replicas)).with_timeout_ms(TIMEOUT_MS);
    run.insist("a reassignment", async |client| {
        run.moves_leaders.set(true);
        let it = client.call_any(|_| request.clone()).await?;
        check(|| topic.to_owned(), it.error_code, None)?;
        check(|| topic.to_owned(), it.responses[0].partitions[0].error_code, None)
    })
    .await;
}

/// Deletes the older half of the records.
pub async fn trim(run: &Run, step: Step) -> Option<()> {
    let topic = Some(step.topic).filter(|it| *it != "compacted")?;
    copies::catch_up(run).await;
    let scope = run.insist("DeleteRecords", async |client| {
        let start = client.offsets(topic, &[0], -2).await?[&0];
        let offset = start.midpoint(client.offsets(topic, &[0], -1).await?[&0]);
        let scope = Excuse { offsets: 0..offset, ..Excuse::of(topic, "a trim") };
        run.excuse(scope.clone());
        let partitions = vec![DeleteRecordsPartition::default().with_offset(offset)];
        let topics = vec![
            DeleteRecordsTopic::default().with_name(topic_name(topic)).with_partitions(partitions),
        ];
        let request =
            DeleteRecordsRequest::default().with_timeout_ms(TIMEOUT_MS).with_topics(topics);
        let leader = client.topic(topic).await?.partitions[0].leader;
        let it = client.call(leader, |_| request).await?;
        check(|| topic.to_owned(), it.topics[0].partitions[0].error_code, None).map(|()| scope)
    });
    let scope = scope.await;
    run.tell(format_args!("trim {topic} below {}", scope.offsets.end));
    run.ledger.borrow_mut().removed(&scope);
    // DeleteRecords does not wait for a fenced broker, and an eligible replica may lead before it has fetched again (KIP-966).
    if run.site().partition(topic).is_some_and(|it| !it.eligible.is_empty()) {
        run.ledger.borrow_mut().excuse_revival(topic, "an eligible replica has missed a trim");
    }
    Some(())
}

pub async fn shorten_retention(run: &Run, step: Step) -> Option<()> {
    let topic = Some(step.topic).filter(|it| *it != "compacted")?;
    run.tell(format_args!("shorten the retention of {topic}"));
    configure(run, topic, &[("retention.ms", "2000")]).await;
    // A broker with a fault may still send the first request to the controller.
    run.until_calm().await;
    configure(run, topic, &[("retention.ms", "-1")]).await;
    run.excuse(Excuse::of(topic, "retention"));
    Some(())
}

/// Deletes a topic, and creates another one with its name.
pub async fn create_again(run: &Run, step: Step) -> Option<()> {
    let (topic, id) = (step.topic, run.site().image().topics.named(step.topic)?.id);
    run.tell(format_args!("delete {topic}, and create it again"));
    let scope =
        Excuse { times: Instant(0)..now(), ..Excuse::of(topic, "the deletion of its topic") };
    run.clients.hold().await;
    run.insist("DeleteTopics", async |client| delete_topic(client, topic, id).await).await;
    reached(Irreversible::TopicDeletion);
    create(run, topic).await;
    run.excuse(Excuse::of(topic, scope.name));
    run.ledger.borrow_mut().removed(&scope);
    run.kafka.take();
    run.clients.release();
    Some(())
}

/// One attempt to delete a topic. It may be gone already.
pub async fn delete_topic(client: &mut Client, name: &str, id: Uuid) -> Result<(), Error> {
    let topics = vec![DeleteTopicState::default().with_name(None).with_topic_id(id)];
    let request = DeleteTopicsRequest::default().with_topics(topics).with_timeout_ms(TIMEOUT_MS);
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
        run.until_calm().await;
        sleep(super::UNDISTURBED).await;
        let present = local_start(run, topic).await;
        // A former leader may have raised its log start while the present one did not hear it.
        let leaders = run.untiered_leaders.take();
        let replicas = leaders.iter().filter_map(|id| run.site().replica(topic, *id));
        let offsets = 0..replicas.map(|it| it.local_start.0).fold(present, i64::max);
        run.excuse(Excuse { offsets, ..Excuse::of(topic, "the end of tiering") });
        reached(Irreversible::EndOfTiering);
    }
    Some(())
}

pub async fn local_start(run: &Run, topic: &str) -> i64 {
    run.insist("ListOffsets", async |it| it.offsets(topic, &[0], LOCAL_START).await).await[&0]
}

pub async fn configure(run: &Run, topic: &str, pairs: &[(&str, &str)]) {
    let configs = configs(pairs);
    run.insist("a change of configs", async |it| {
        it.alter_topic_configs(topic, &configs, &[]).await
    })
    .await;
}

fn configs(pairs: &[(&str, &str)]) -> Configs {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The error `done` shows that an earlier attempt has succeeded.
fn or_done(result: Result<(), Error>, done: ErrorCode) -> Result<(), Error> {
    result.or_else(|error| if error.is(done) { Ok(()) } else { Err(error) })
}
