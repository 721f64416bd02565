//! DescribeLogDirs (key 35): the log directories, their free space, and the logs in them.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::{clock, health, kept_logs};
use crate::network::connected;
use crate::tiered_status;
use flowstone_base::refusal::Refusal;
use flowstone_runtime::{IoInterface, io_in_use, now};
use flowstone_shard::shard::Shard;
use flowstone_shard::stages::Times;
use flowstone_store::{Damage, Log};
use flowstone_types::{CLUSTER_METADATA, Uuid};
use flowstone_wire::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use flowstone_wire::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use flowstone_wire::symptoms::{Kind, Symptom, Symptoms};
use flowstone_wire::tiered::TieredStatus;
use flowstone_wire::traffic::{TopicTraffic, Traffic};
use flowstone_wire::undelete::Deleted;
use flowstone_wire::usage::Usage;
use flowstone_wire::{ErrorCode, connections, lag, string, topic_name};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::rc::Rc;
use std::sync::Arc;

/// From this version on, the answer has the total and usable bytes of a directory's volume (KIP-827).
const SPACE_SINCE: i16 = 4;

/// A log, as its owner reports it.
struct Held {
    directory: Uuid,
    topic: Arc<str>,
    index: i32,
    bytes: i64,
    /// Of the copy of a log that moves: the offsets that it lacks.
    future_lag: Option<i64>,
}

impl Respond for DescribeLogDirsRequest {
    /// Answers for every directory. If the request names no topics, all logs are listed.
    async fn respond(
        request: Self,
        Call { broker, shard, client, .. }: Call<'_>,
    ) -> DescribeLogDirsResponse {
        if let Some(filter) = connections::Filter::of(&request) {
            return connected::list(shard, &filter).await.as_list();
        }
        let mut response = Usage::answer(&request, |topic| shard.node.status.users.usage(topic));
        let mut broken_dirs = BTreeSet::new();
        if Symptoms::are_asked(&request) {
            let mut symptoms = symptoms(shard).await;
            broken_dirs = health::check(broker, &mut symptoms).await;
            symptoms.all.extend(saved_records(shard, &broken_dirs).await);
            symptoms.all.extend(clock::symptom(broker).await);
            response = symptoms.answer(response);
        }
        if TieredStatus::is_asked(&request)
            && let Some(status) = tiered_status::gather(shard).await
        {
            response = status.answer(response);
        }
        if Traffic::is_asked(&request) {
            response = traffic(shard).await.answer(response);
        }
        if lag::ThrottledConsumers::are_asked(&request) {
            return throttled_consumers(shard).await.answer(response);
        }
        if let Some(name) = Deleted::asked(&request) {
            return kept_logs::report(shard, name).await.add_to(response);
        }
        let wanted: Option<BTreeSet<(String, i32)>> = request.topics.map(|topics| {
            let named = topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|index| (topic.topic.to_string(), *index))
            });
            named.collect()
        });
        let held = shard.survey(|shard: Rc<Shard>| async move { held(&shard) }).await;
        let mut by_directory: BTreeMap<Uuid, BTreeMap<Arc<str>, Vec<DescribeLogDirsPartition>>> =
            BTreeMap::new();
        for log in held.into_iter().flatten() {
            let key = (log.topic.to_string(), log.index);
            if wanted.as_ref().is_some_and(|wanted| !wanted.contains(&key)) {
                continue;
            }
            let partition = DescribeLogDirsPartition::default()
                .with_partition_index(log.index)
                .with_partition_size(log.bytes)
                .with_offset_lag(log.future_lag.unwrap_or(0))
                .with_is_future_key(log.future_lag.is_some());
            let topics = by_directory.entry(log.directory).or_default();
            topics.entry(log.topic).or_default().push(partition);
        }
        let mut results = Vec::new();
        for (dir, volume) in shard.node.dirs.iter().zip(&shard.node.volumes) {
            let topics = by_directory.remove(&dir.directory_id()).unwrap_or_default();
            let topics = topics.into_iter().map(|(name, partitions)| {
                DescribeLogDirsTopic::default()
                    .with_name(topic_name(&name))
                    .with_partitions(partitions)
            });
            let mut result = DescribeLogDirsResult::default()
                .with_log_dir(string(dir.path().display().to_string()))
                .with_topics(topics.collect());
            if client.version >= SPACE_SINCE
                && !broken_dirs.contains(&dir.directory_id()) // The client has waited for it already.
                && let Some(space) = volume.space().await
            {
                result.total_bytes = i64::try_from(space.total).unwrap_or(i64::MAX);
                result.usable_bytes = i64::try_from(space.usable).unwrap_or(i64::MAX);
            }
            if dir.failure().is_some() {
                result.error_code = ErrorCode::KafkaStorageError as i16;
            }
            result.is_cordoned = dir.is_cordoned();
            results.push(result);
        }
        response.with_results(results)
    }
}

impl Handler for DescribeLogDirsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &DescribeLogDirsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code).chain(response.results.iter().map(|dir| dir.error_code))
    }
}

/// The consumers that any shard has just throttled.
async fn throttled_consumers(shard: &Rc<Shard>) -> lag::ThrottledConsumers {
    let recent = |shard: Rc<Shard>| async move { shard.quotas.throttled.borrow().recent(now()) };
    lag::ThrottledConsumers { all: shard.on_all(recent).await.concat(), ..Default::default() }
}

/// The latest symptom of each kind and subject, the stage times and the slow requests, from all shards.
async fn symptoms(shard: &Rc<Shard>) -> Symptoms {
    let recent = |shard: Rc<Shard>| async move {
        let symptoms =
            [shard.metrics.symptoms.borrow().recent(now()), damaged_segments(&shard)].concat();
        (symptoms, Box::new(shard.stages.times()), shard.stages.slow_requests())
    };
    let mut all = Vec::new();
    let mut times = Times::default();
    let mut slow = Vec::new();
    for (symptoms, of_shard, requests) in shard.on_all(recent).await {
        all.extend(symptoms);
        times.add(&of_shard);
        slow.extend(requests);
    }
    slow.sort_by_cached_key(|it| (it.request.clone(), it.waited_for.clone(), it.age_seconds));
    slow.dedup_by(|older, latest| {
        let is_same = (&older.request, &older.waited_for) == (&latest.request, &latest.waited_for);
        latest.count += if is_same { older.count } else { 0 };
        is_same
    });
    all.sort_by_key(|it| (it.kind, it.subject.clone(), it.age_seconds));
    all.dedup_by(|a, b| (a.kind, &a.subject) == (b.kind, &b.subject));
    all.push(io_choice(shard.node.id.0));
    Symptoms { all, times: times.report(), slow, ..Symptoms::default() }
}

/// One symptom for each log with damage, for as long as the damage stays.
fn damaged_segments(shard: &Shard) -> Vec<Symptom> {
    let of_log = |log: Log| {
        let Damage { path, offset } = log.damage().into_iter().next()?;
        let why = log.why_unrepaired().map(|why| format!(", and is not repaired: {why}"));
        let why = why.unwrap_or_default();
        Some(Symptom {
            kind: Kind::DamagedSegment as i8,
            subject: Symptom::replica(log.topic(), log.id().index, shard.node.id.0),
            text: format!("offset {offset} cannot be read from {}{why}", path.display()),
            ..Symptom::default()
        })
    };
    shard.store.damaged_logs().into_iter().filter_map(of_log).collect()
}

/// One symptom for each copy of truncated records, until the operator removes it. A broken directory may not answer.
async fn saved_records(shard: &Shard, broken_dirs: &BTreeSet<Uuid>) -> Vec<Symptom> {
    let mut all = Vec::new();
    for dir in shard.node.dirs.iter().filter(|it| !broken_dirs.contains(&it.directory_id())) {
        all.extend(dir.saved_copies().await.iter().map(|path| Symptom {
            kind: Kind::SavedRecords as i8,
            subject: format!("broker {} {}", shard.node.id, path.display()),
            text: "it has records that their partition has lost".to_owned(),
            ..Symptom::default()
        }));
    }
    all
}

/// The counters of all partitions, added up by topic.
async fn traffic(shard: &Rc<Shard>) -> Traffic {
    let of_shard = |shard: Rc<Shard>| async move {
        let partitions = shard.replicas.all();
        let counters = partitions.iter().map(|it| TopicTraffic {
            topic_id: it.id.topic,
            bytes_in: it.traffic.bytes_in.get().cast_signed(),
            offsets_out: it.traffic.offsets_out.get().cast_signed(),
            bytes_out: it.traffic.bytes_out.get().cast_signed(),
            ..TopicTraffic::default()
        });
        counters.filter(|it| it.bytes_in > 0 || it.bytes_out > 0).collect::<Vec<_>>()
    };
    let mut sums: BTreeMap<Uuid, TopicTraffic> = BTreeMap::new();
    for counters in shard.survey(of_shard).await.into_iter().flatten() {
        let sum = sums.entry(counters.topic_id).or_default();
        sum.topic_id = counters.topic_id;
        sum.bytes_in += counters.bytes_in;
        sum.offsets_out += counters.offsets_out;
        sum.bytes_out += counters.bytes_out;
    }
    Traffic { topics: sums.into_values().collect(), ..Traffic::default() }
}

fn io_choice(broker: i32) -> Symptom {
    let io = io_in_use();
    let (kind, text) = match (io.refusal, io.interface) {
        (Some(why), _) => (Kind::UringRefused, why.to_string()),
        (None, IoInterface::Epoll) => {
            (Kind::IoAsWanted, "epoll, because flowstone.io=epoll".to_owned())
        }
        (None, IoInterface::Uring) => (Kind::IoAsWanted, "io_uring".to_owned()),
    };
    Symptom { kind: kind as i8, subject: format!("broker {broker}"), text, ..Symptom::default() }
}

/// The shard's logs without the metadata log. Kafka leaves that out too, because it belongs to the quorum.
fn held(shard: &Shard) -> Vec<Held> {
    let logs = shard.store.logs();
    let topics = logs.iter().filter(|log| &**log.topic() != CLUSTER_METADATA);
    let held = topics.flat_map(|log| {
        let held = |directory, bytes: u64, future_lag| Held {
            directory,
            topic: Arc::clone(log.topic()),
            index: log.id().index,
            bytes: i64::try_from(bytes).unwrap_or(i64::MAX),
            future_lag,
        };
        let future = log.future().map(|it| held(it.directory_id, it.bytes, Some(it.lag)));
        [held(log.directory_id(), log.size(), None)].into_iter().chain(future)
    });
    held.collect()
}

fn refused(_: &DescribeLogDirsRequest, _: i16, refusal: &Refusal) -> DescribeLogDirsResponse {
    DescribeLogDirsResponse::default().with_error_code(refusal.code as i16)
}
