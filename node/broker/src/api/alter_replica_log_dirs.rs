//! AlterReplicaLogDirs (key 34): moves replicas of this broker to other log directories (KIP-113).
//!
//! The answer says that a move has begun. DescribeLogDirs shows how far it is.

use super::end_connections;
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_audit::{Change, kept};
use flowstone_base::refusal::Refusal;
use flowstone_log::names;
use flowstone_replicas::replicas::is_assigned;
use flowstone_security::audit::changes::change;
use flowstone_shard::shard::Shard;
use flowstone_store::{LogDir, MoveError};
use flowstone_types::{PartitionId, Uuid, valid_topic_name};
use flowstone_wire::connections::{Connections, EndConnections};
use flowstone_wire::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use flowstone_wire::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use flowstone_wire::{ErrorCode, topic_name};
use std::collections::BTreeMap;
use std::path::Path;

/// Something for each partition of a request, by topic and index.
type Each<'a, T> = BTreeMap<&'a str, BTreeMap<i32, T>>;

impl Respond for AlterReplicaLogDirsRequest {
    /// Answers for every partition in the request.
    async fn respond(request: Self, call: Call<'_>) -> AlterReplicaLogDirsResponse {
        if let Some(asked) = EndConnections::of(&request) {
            return end_connections::end(&asked, call).await.as_ended();
        }
        let shard = call.shard;
        let asked = asked(&request);
        let topics = asked.iter().map(|(topic, paths)| {
            let items =
                paths.iter().map(|(index, path)| match directory(shard, topic, *index, path) {
                    Ok(directory) => (replica(shard, topic, *index, directory), directory),
                    Err(refusal) => (Err(refusal), Uuid::ZERO),
                });
            ((*topic, paths), items.collect())
        });
        let moved = shard.scatter(topics, |partition, directory| {
            let begun = partition.log.move_to(directory);
            async move { begun.await.map_err(Refusal::from) }
        });
        let codes = moved.await.into_iter().map(|((topic, paths), outcomes)| {
            let code = |outcome: Result<(), Refusal>| match outcome.map_err(|refusal| refusal.code)
            {
                Ok(()) => ErrorCode::None,
                Err(ErrorCode::NotLeaderOrFollower) => ErrorCode::ReplicaNotAvailable,
                Err(code) => code,
            };
            (topic, paths.keys().copied().zip(outcomes.into_iter().map(code)).collect())
        });
        response(codes.collect(), |code| code)
    }
}

impl Handler for AlterReplicaLogDirsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &AlterReplicaLogDirsResponse) -> impl Iterator<Item = i16> {
        let partitions = response.results.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.error_code)
    }
}

/// The response to a request that is refused as a whole.
fn refused(
    request: &AlterReplicaLogDirsRequest,
    _: i16,
    refusal: &Refusal,
) -> AlterReplicaLogDirsResponse {
    if EndConnections::of(request).is_some() {
        return Connections { error_code: refusal.code as i16, ..Connections::default() }
            .as_ended();
    }
    response(asked(request), |_| refusal.code)
}

/// The path for each partition. As in Kafka, the last one counts where a partition is named twice.
fn asked(request: &AlterReplicaLogDirsRequest) -> Each<'_, &str> {
    let mut asked: Each<'_, &str> = Each::new();
    for dir in &request.dirs {
        for topic in dir.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            let paths = topic.partitions.iter().map(|index| (*index, &*dir.path));
            asked.entry(&topic.name).or_default().extend(paths);
        }
    }
    asked
}

/// The id of the log directory at `path`, if a replica of this name may move there.
fn directory(shard: &Shard, topic: &str, index: i32, path: &str) -> Result<Uuid, Refusal> {
    if names::future_dir(topic, index, 0).is_none() {
        return Err(MoveError::NameTooLong.into());
    }
    let dir = shard.node.dirs.iter().find(|dir| dir.path() == Path::new(path));
    if dir.is_some_and(LogDir::is_cordoned) {
        return Err(ErrorCode::InvalidReplicaAssignment.into());
    }
    match dir.map(|dir| (dir.directory_id(), dir.failure())) {
        None => Err(ErrorCode::LogDirNotFound.into()),
        Some((_, Some(error))) => Err(MoveError::Offline(error).into()),
        Some((id, None)) => Ok(id),
    }
}

/// The replica that is to move. The directory is remembered for it, in case that it does not exist or is not open yet.
fn replica(shard: &Shard, topic: &str, index: i32, to: Uuid) -> Result<PartitionId, Refusal> {
    let id = shard.view.resolve(topic, Uuid::ZERO, index);
    if valid_topic_name(topic)
        && let Err(error) = shard.store.wish(topic, index, to)
        && !id.as_ref().is_ok_and(|id| is_assigned(&shard.view.image(), *id, shard.node.id))
    {
        return Err(error.into());
    }
    id
}

fn response<T>(all: Each<'_, T>, code: impl Fn(T) -> ErrorCode) -> AlterReplicaLogDirsResponse {
    let topics = all.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(index, outcome)| {
            AlterReplicaLogDirPartitionResult::default()
                .with_partition_index(index)
                .with_error_code(code(outcome) as i16)
        });
        AlterReplicaLogDirTopicResult::default()
            .with_topic_name(topic_name(topic))
            .with_partitions(partitions.collect())
    });
    AlterReplicaLogDirsResponse::default().with_results(topics.collect())
}

fn changes(
    request: &AlterReplicaLogDirsRequest,
    response: &AlterReplicaLogDirsResponse,
) -> Vec<Change> {
    if let Some((asked, ended)) = EndConnections::of(request).zip(Connections::ended_in(response)) {
        return end_connections::changes(&asked, &ended);
    }
    let mut paths = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            paths
                .extend(topic.partitions.iter().map(|index| ((&**topic.name, *index), &*dir.path)));
        }
    }
    let partitions = response.results.iter().flat_map(|topic| {
        let name = &**topic.topic_name;
        topic.partitions.iter().map(move |it| (name, it.partition_index, it.error_code))
    });
    let partitions = partitions.map(|(name, index, code)| {
        let path = kept(paths.get(&(name, index)).copied().unwrap_or_default());
        change("TOPIC", name, Some(&format!("partition {index} to log directory {path}")), code)
    });
    partitions.collect()
}
