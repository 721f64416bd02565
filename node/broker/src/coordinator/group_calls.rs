//! Sends requests to group coordinators on any shard.

use super::commit_rounds::{Coming, Commit};
use super::runtime::Coordinators;
use crate::broker::Broker;
use crate::cluster::quorum_task::wait_for_metadata;
use flowstone_coordinators::{Answer, Error, Groups, OffsetCommit, OffsetFetch, Request};
use flowstone_metadata::Image;
use flowstone_runtime::{local, now, sleep, spawn};
use flowstone_state_memory::Sender;
use flowstone_types::{CONSUMER_OFFSETS, Instant, PartitionId};
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

/// Healthy followers confirm a leadership within this time.
const FOLLOWERS_LATE: Duration = Duration::from_millis(50);

/// Asks the coordinator of `group`, with a request that adds no data of a client.
pub async fn ask_group(broker: &Rc<Broker>, group: &str, request: Request) -> Answer {
    ask_group_as(broker, Sender::BROKER, group, request).await
}

/// The same for a request that may enlarge the group. The memory counts for `sender`.
pub async fn ask_group_as(
    broker: &Rc<Broker>,
    sender: Sender,
    group: &str,
    request: Request,
) -> Answer {
    match partition_of(&broker.view.image(), group) {
        Some(id) => ask_partition(broker, id, request, sender).await,
        None => request.refused(Error::NotCoordinator),
    }
}

/// Passes a commit to the coordinator of its group, and returns the future of the answer. The commits of one caller arrive there in
/// the order of the calls. `is_asynchronous` says that the client does not wait for the answer.
#[allow(
    clippy::async_yields_async,
    reason = "the caller's next commit does not wait for the answer"
)]
pub async fn begin_commit(
    broker: &Rc<Broker>,
    sender: Sender,
    commit: OffsetCommit,
    is_asynchronous: bool,
) -> Coming {
    let id = partition_of(&broker.view.image(), &commit.group);
    let request = Request::Commit(commit);
    let Some(id) = id else { return Box::pin(ready(request.refused(Error::NotCoordinator))) };
    let may_wait = is_asynchronous && broker.node.status.record_flow.is_flowing(now());
    let commit = Commit { id, request, sender, may_wait };
    let ask = move |broker: &Rc<Broker>| broker.coordinators().commit_rounds.commit(commit);
    let owner = broker.owners.of(id);
    if owner == broker.index {
        return ask(broker);
    }
    Box::pin(broker.post(owner, ask).await.get())
}

/// Asks the coordinator of one partition of `__consumer_offsets`.
async fn ask_partition(
    broker: &Rc<Broker>,
    id: PartitionId,
    request: Request,
    sender: Sender,
) -> Answer {
    let ask = move |broker: &Rc<Broker>| broker.coordinators().groups.ask(id, request, sender);
    broker.call(broker.owners.of(id), ask).await
}

/// Asks the coordinators of several partitions at once. Returns the answers in the order of the questions.
pub async fn ask_partitions(
    broker: &Rc<Broker>,
    questions: impl IntoIterator<Item = (PartitionId, Request)>,
) -> Vec<Answer> {
    let ask = |(id, request)| {
        let broker = Rc::clone(broker);
        let (sender, answer) = local::oneshot();
        spawn(async move {
            drop(sender.send(ask_partition(&broker, id, request, Sender::BROKER).await));
        });
        answer
    };
    let coming: Vec<_> = questions.into_iter().map(ask).collect();
    let mut answers = Vec::with_capacity(coming.len());
    for answer in coming {
        answers.push(answer.await.expect("a task runs to its end"));
    }
    answers
}

/// Fetches offsets of groups of one partition, on the shard that owns the partition.
pub async fn fetch_offsets(
    broker: Rc<Broker>,
    id: PartitionId,
    fetches: Vec<OffsetFetch>,
) -> Vec<Answer> {
    let by_controller = async |until: Instant| {
        sleep(FOLLOWERS_LATE).await;
        let may_be_fenced = || broker.replicas.work.stalls.verdict().fetch_timeout().is_some();
        if wait_for_metadata(&broker, until).await && !may_be_fenced() {
            let leader = broker.view.image().topics.partition(id).map(|it| it.leader);
            return if leader == Some(broker.node.id) {
                Ok(())
            } else {
                Err(Error::NotCoordinator)
            };
        }
        sleep(until.since(now())).await;
        Err(if may_be_fenced() { Error::NotCoordinator } else { Error::FETCH_LATER })
    };
    broker.coordinators().groups.fetch_offsets(id, fetches, by_controller).await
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
