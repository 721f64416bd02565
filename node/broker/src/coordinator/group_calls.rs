//! Sends requests to group coordinators on any shard.

use super::runtime::Coordinators;
use crate::shard::Shard;
use flowstone_coordinators::{Answer, Error, Groups, Request};
use flowstone_metadata::Image;
use flowstone_runtime::{local, spawn};
use flowstone_types::{CONSUMER_OFFSETS, PartitionId};
use std::rc::Rc;

/// Asks the coordinator of `group`.
pub async fn ask_group(shard: &Rc<Shard>, group: &str, request: Request) -> Answer {
    match partition_of(&shard.view.image(), group) {
        Some(id) => ask_partition(shard, id, request).await,
        None => request.refused(Error::NotCoordinator),
    }
}

/// Asks the coordinator of one partition of `__consumer_offsets`.
pub async fn ask_partition(shard: &Rc<Shard>, id: PartitionId, request: Request) -> Answer {
    let ask = move |shard: &Rc<Shard>| shard.coordinators.groups.ask(id, request);
    shard.call(shard.node.owner_of(id), ask).await
}

/// Asks the coordinators of several partitions at once. Returns the answers in the order of the questions.
pub async fn ask_partitions(
    shard: &Rc<Shard>,
    questions: impl IntoIterator<Item = (PartitionId, Request)>,
) -> Vec<Answer> {
    let ask = |(id, request)| {
        let (shard, (sender, answer)) = (Rc::clone(shard), local::oneshot());
        spawn(async move { drop(sender.send(ask_partition(&shard, id, request).await)) });
        answer
    };
    let coming: Vec<_> = questions.into_iter().map(ask).collect();
    let mut answers = Vec::with_capacity(coming.len());
    for answer in coming {
        answers.push(answer.await.expect("a task runs to its end"));
    }
    answers
}

/// The partition of `__consumer_offsets` that holds a group's records. `None` until that topic exists.
pub fn partition_of(image: &Image, group: &str) -> Option<PartitionId> {
    Coordinators::<Groups>::partition_of(image, group)
}

/// All partitions of `__consumer_offsets`.
pub fn partitions(image: &Image) -> Vec<PartitionId> {
    let topic = image.topics.named(CONSUMER_OFFSETS);
    let ids = topic.into_iter().flat_map(|topic| {
        topic.partitions().map(|(index, _)| PartitionId { topic: topic.id, index })
    });
    ids.collect()
}
