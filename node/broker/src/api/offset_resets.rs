//! Writes a reset of a group's offsets to the audit log, with the old and the new offsets.
//!
//! A reset is an OffsetCommit from outside the group. The commits of members never come here.

use super::handler::Call;
use crate::broker::Broker;
use crate::coordinator::group_calls::{begin_commit, fetch_offsets, partition_of};
use flowstone_coordinators::{
    Answer, CommitTopic, FetchTopic, FetchedTopic, OffsetCommit, OffsetFetch, Text, TopicResult,
};
use flowstone_security::audit::changes::moved_offset;
use std::rc::Rc;

/// Whether this commit belongs in the audit log.
pub fn is_audited(commit: &OffsetCommit, Call { shard, client, began, .. }: Call<'_>) -> bool {
    commit.generation < 0 && shard.security.audit.is_reset(client, &commit.group, began)
}

/// Reads the old offsets, stores the new ones, and logs those that have changed. Returns the coordinator's answer.
pub async fn commit(commit: OffsetCommit, Call { broker, client, .. }: Call<'_>) -> Answer {
    let old = old_offsets(broker, &commit).await;
    let answer = begin_commit(broker, client.as_owner(), commit.clone(), false).await.await;
    let Answer::Commit(results) = &answer else { unreachable!("a commit's answer") };
    if results.iter().flat_map(|topic| &topic.partitions).any(|it| it.error.is_none()) {
        let moves = moves(&commit.topics, old.as_deref(), results);
        broker.security.audit.offsets_reset(client, &commit.group, moves);
    }
    answer
}

/// The stored offsets of the commit's partitions, in the same order. `None` if the coordinator does not tell them.
async fn old_offsets(broker: &Rc<Broker>, commit: &OffsetCommit) -> Option<Vec<FetchedTopic>> {
    let topics = commit.topics.iter().map(|topic| FetchTopic {
        name: topic.name.clone(),
        id: topic.id,
        partitions: topic.partitions.iter().map(|it| it.partition).collect(),
    });
    let fetch = OffsetFetch {
        group: commit.group.clone(),
        member: Text::from(""),
        member_epoch: -1,
        topics: Some(topics.collect()),
        require_stable: false,
    };
    let id = partition_of(&broker.view.image(), &commit.group)?;
    let ask = move |owner: &Rc<Broker>| fetch_offsets(Rc::clone(owner), id, vec![fetch]);
    let answer = broker.call(broker.owners.of(id), ask).await.pop()?;
    let Answer::Fetch(fetched) = answer else { unreachable!("a fetch's answer") };
    fetched.ok()
}

/// A text for each stored offset that differs from the old one. All three lists have the same order.
fn moves(
    new: &[CommitTopic],
    old: Option<&[FetchedTopic]>,
    results: &[TopicResult],
) -> Vec<String> {
    let mut old = old.into_iter().flatten().flat_map(|topic| &topic.partitions);
    let mut moves = Vec::new();
    for (topic, results) in new.iter().zip(results) {
        for (new, result) in topic.partitions.iter().zip(&results.partitions) {
            let old = old.next().map(|it| it.offset);
            if result.error.is_none() && old != Some(new.offset) {
                moves.push(moved_offset(&topic.name, new.partition, old, new.offset));
            }
        }
    }
    moves
}
