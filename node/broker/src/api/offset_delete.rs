//! OffsetDelete (key 47): deletes a group's offsets for topics that its members are not subscribed to
//! (KIP-496).

use super::group_words::{code, partition_codes, text};
use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::coordinator::group_calls::ask_group;
use flowstone_audit::Change;
use flowstone_coordinators::{Answer, Error, OffsetDelete, Request, TopicResult};
use flowstone_metadata::{Image, Topic};
use flowstone_security::audit::changes::{change, listed};
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclOperation, AclResource};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::offset_delete_request::OffsetDeleteRequestTopic;
use flowstone_wire::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use flowstone_wire::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use std::collections::BTreeSet;
use std::iter::once;
use std::sync::Arc;

impl Respond for OffsetDeleteRequest {
    /// Answers for every partition, once the offsets are deleted. Partitions that do not exist get an error.
    async fn respond(
        request: Self,
        Call { broker, permissions, .. }: Call<'_>,
    ) -> OffsetDeleteResponse {
        let of_group =
            permissions.check(AclOperation::Delete, AclResource::Group, &request.group_id);
        if let Err(refusal) = of_group {
            return OffsetDeleteResponse::default().with_error_code(refusal.code as i16);
        }
        let image = broker.view.image();
        let meant: Vec<Result<&Topic, ErrorCode>> =
            request.topics.iter().map(|topic| meant(&image, permissions, &topic.name)).collect();
        let topics = meant.iter().zip(&request.topics);
        let topics = topics.filter_map(|(topic, asked)| existing((*topic).ok()?, asked)).collect();
        let delete = OffsetDelete { group: text(&request.group_id), topics };
        // The coordinator is asked even if there is nothing to delete: an error of the group takes precedence over
        // all others.
        let answer = ask_group(broker, &request.group_id, Request::DeleteOffsets(delete)).await;
        let Answer::DeleteOffsets(result) = answer else {
            unreachable!("an offset deletion's answer")
        };
        respond(&meant, request, result)
    }
}

impl Handler for OffsetDeleteRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        ask.group(AclOperation::Delete, &request.group_id);
        for topic in &request.topics {
            ask.topic(AclOperation::Read, &topic.name);
        }
    }

    fn errors(response: &OffsetDeleteResponse) -> impl Iterator<Item = i16> {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        once(response.error_code).chain(partitions.map(|partition| partition.error_code))
    }
}

/// The topic that a request names, or the error for all its partitions.
fn meant<'a>(
    image: &'a Image,
    permissions: &Permissions<'_>,
    name: &str,
) -> Result<&'a Topic, ErrorCode> {
    let allowed = permissions.check(AclOperation::Read, AclResource::Topic, name);
    allowed.map_err(|refusal| refusal.code)?;
    let topic = image.topics.named(name).map(|topic| &**topic);
    topic.ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// The existing partitions of a topic. `None` if none exist.
fn existing(topic: &Topic, asked: &OffsetDeleteRequestTopic) -> Option<(Arc<str>, Vec<i32>)> {
    let partitions = asked.partitions.iter().map(|one| one.partition_index);
    let partitions: Vec<i32> = partitions.filter(|i| topic.partition(*i).is_some()).collect();
    (!partitions.is_empty()).then(|| (Arc::clone(&topic.name), partitions))
}

/// Merges the coordinator's results with the errors of partitions that do not exist. The coordinator was not
/// asked for those.
fn respond(
    topics: &[Result<&Topic, ErrorCode>],
    request: OffsetDeleteRequest,
    result: Result<Vec<TopicResult>, Error>,
) -> OffsetDeleteResponse {
    let results = match result {
        Ok(results) => results,
        Err(error) => return OffsetDeleteResponse::default().with_error_code(code(Some(error))),
    };
    let mut results = results.into_iter().flat_map(|topic| topic.partitions);
    let topics = request.topics.into_iter().zip(topics).map(|(asked, topic)| {
        let indexes = asked.partitions.iter().map(|one| one.partition_index);
        let codes = partition_codes(*topic, indexes, &mut results).into_iter();
        let partitions = codes.map(|(index, code)| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        let partitions = partitions.collect();
        OffsetDeleteResponseTopic::default().with_name(asked.name).with_partitions(partitions)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

fn changes(request: &OffsetDeleteRequest, response: &OffsetDeleteResponse) -> Vec<Change> {
    let removal = |topics: &str, code| {
        change("GROUP", &request.group_id, Some(&format!("remove the offsets of {topics}")), code)
    };
    if response.error_code != 0 {
        let topics = listed(request.topics.iter().map(|topic| topic.name.to_string()));
        return vec![removal(&topics, response.error_code)];
    }
    let topics = response.topics.iter().flat_map(|topic| {
        let codes: BTreeSet<i16> = topic.partitions.iter().map(|it| it.error_code).collect();
        codes.into_iter().map(|code| removal(&topic.name, code))
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::topic_name;

    #[test]
    fn the_audit_log_has_the_outcome_of_each_topic() {
        let topics = [("a", ErrorCode::GroupSubscribedToTopic), ("b", ErrorCode::None)].map(
            |(name, code)| {
                let partition =
                    OffsetDeleteResponsePartition::default().with_error_code(code as i16);
                OffsetDeleteResponseTopic::default()
                    .with_name(topic_name(name))
                    .with_partitions(vec![partition; 2])
            },
        );
        let response = OffsetDeleteResponse::default().with_topics(topics.into());
        let changes = changes(&OffsetDeleteRequest::default(), &response);
        let lines: Vec<_> = changes.iter().map(|it| [&*it.details, &it.error]).collect();
        assert_eq!(
            lines,
            [
                ["remove the offsets of a", "GROUP_SUBSCRIBED_TO_TOPIC"],
                ["remove the offsets of b", ""]
            ]
        );
    }
}
