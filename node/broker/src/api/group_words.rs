//! Converts between Kafka's group messages and the types of node/rules/coordinators.

use crate::coordinator::group_calls::partition_of;
use flowstone_base::cluster_view::ClusterView;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{Commit, CommitTopic, Error, PartitionResult, Text, wire_code};
use flowstone_metadata::{Image, Topic};
use flowstone_types::{PartitionId, Uuid};
use flowstone_wire::messages::GroupId;
use flowstone_wire::{ErrorCode, StrBytes, string};
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

/// A text of a request. It is copied, because a slice would keep the whole frame in memory.
pub fn text(text: &StrBytes) -> Text {
    Text::from(&**text)
}

/// The same for an optional text.
pub fn optional(text: Option<&StrBytes>) -> Option<Text> {
    text.map(self::text)
}

/// A text of a response.
pub fn wire(text: &Text) -> StrBytes {
    string(&**text)
}

/// The group id of a response.
pub fn group_id(group: &Text) -> GroupId {
    GroupId(wire(group))
}

/// The error code; 0 for no error.
pub fn code(error: Option<Error>) -> i16 {
    error.map_or(ErrorCode::None as i16, wire_code)
}

/// A client's address, formatted like Java's unresolved `InetAddress`: with a leading slash, and no
/// abbreviation of zeros.
pub fn host(address: IpAddr) -> Text {
    match address.to_canonical() {
        IpAddr::V4(address) => Text::from(format!("/{address}")),
        IpAddr::V6(address) => {
            let parts = address.segments().map(|part| format!("{part:x}"));
            Text::from(format!("/{}", parts.join(":")))
        }
    }
}

/// Refuses the APIs of a group protocol if the cluster or this broker has turned it off.
pub fn check_protocol(view: &ClusterView, protocol: &str, feature: &str) -> Result<(), Refusal> {
    let message = if view.image().feature(feature) < 1 {
        format!(
            "The {protocol} protocol needs the feature {feature}=1. Set it with kafka-features upgrade."
        )
    } else if !view.config().settings.group_protocols.0.iter().any(|it| it == protocol) {
        format!(
            "The {protocol} protocol is not in group.coordinator.rebalance.protocols of this broker."
        )
    } else {
        return Ok(());
    };
    Err(Refusal::new(ErrorCode::UnsupportedVersion, message))
}

/// The groups of a request, by their partition of `__consumer_offsets`, without duplicates. Until that topic
/// exists, returns `Err` with all groups.
pub fn by_partition(
    image: &Image,
    groups: &[GroupId],
) -> Result<BTreeMap<PartitionId, Vec<Text>>, Vec<Text>> {
    let mut seen = HashSet::new();
    let groups = groups.iter().map(|group| text(group));
    let groups: Vec<Text> = groups.filter(|group| seen.insert(Text::clone(group))).collect();
    let mut by_partition: BTreeMap<_, Vec<Text>> = BTreeMap::new();
    for group in &groups {
        let Some(id) = partition_of(image, group) else { return Err(groups) };
        by_partition.entry(id).or_default().push(Text::clone(group));
    }
    Ok(by_partition)
}

/// The topic that a commit names by its `id`, or else by its `name`. `may` checks the client's permission.
pub fn committed_topic<'a>(
    image: &'a Image,
    may: &impl Fn(&str) -> Result<(), Refusal>,
    name: &str,
    id: Option<Uuid>,
) -> Result<&'a Topic, ErrorCode> {
    if let Some(id) = id {
        let topic = image.topics.with_id(id).ok_or(ErrorCode::UnknownTopicId)?;
        may(&topic.name).map_err(|refusal| refusal.code)?;
        return Ok(topic);
    }
    may(name).map_err(|refusal| refusal.code)?;
    image.topics.named(name).map(|topic| &**topic).ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// The offsets for those partitions of `topic` that exist. `None` if none exist. An offset is a partition's index, the
/// offset, the leader epoch and the metadata.
pub fn existing_offsets<'a>(
    topic: &Topic,
    offsets: impl Iterator<Item = (i32, i64, i32, Option<&'a str>)>,
) -> Option<CommitTopic> {
    let existing = offsets.filter(|(index, ..)| topic.partition(*index).is_some());
    let commits = existing.map(|(partition, offset, leader_epoch, metadata)| Commit {
        partition,
        offset,
        leader_epoch,
        in_epoch: None,
        metadata: metadata.map(str::to_owned),
    });
    let partitions: Vec<Commit> = commits.collect();
    let name = topic.name.clone();
    (!partitions.is_empty()).then_some(CommitTopic { name, id: topic.id, partitions })
}

/// The error code of each partition that a request names, in the order of the request. `results` has one result
/// for each partition that exists, because the coordinator was asked only for these.
pub fn partition_codes(
    topic: Result<&Topic, ErrorCode>,
    indexes: impl Iterator<Item = i32>,
    results: &mut impl Iterator<Item = PartitionResult>,
) -> Vec<(i32, i16)> {
    let codes = indexes.map(|index| {
        let code = match topic.map(|topic| topic.partition(index)) {
            Ok(Some(_)) => code(results.next().expect("one result for each that exists").error),
            Ok(None) => ErrorCode::UnknownTopicOrPartition as i16,
            Err(unknown) => unknown as i16,
        };
        (index, code)
    });
    codes.collect()
}

/// A cluster with one topic, for tests of the APIs that check whether a topic exists.
#[cfg(test)]
pub fn image_with(name: &str, partitions: i32) -> Image {
    use flowstone_metadata::records::TopicRecord;
    use flowstone_metadata::{Delta, MetadataRecord, MetadataVersion, Partition};
    use flowstone_types::NodeId;
    let topic = Uuid(7);
    let record = TopicRecord { name: name.to_owned(), topic_id: topic, ..TopicRecord::default() };
    let mut records: Vec<MetadataRecord> = vec![record.into()];
    for index in 0..partitions {
        let partition = Partition::new(vec![NodeId(1)], vec![Uuid(1)], vec![NodeId(1)]);
        let id = PartitionId { topic, index };
        records.push(partition.to_record(id, MetadataVersion::LATEST).into());
    }
    let mut image = Image::default();
    for record in records {
        image.apply(record, &mut Delta::default()).expect("the records are right");
    }
    image
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_printed_as_java_does() {
        for (address, want) in [
            ("192.0.2.7", "/192.0.2.7"),
            ("::1", "/0:0:0:0:0:0:0:1"),
            ("2001:db8::a", "/2001:db8:0:0:0:0:0:a"),
            ("::ffff:192.0.2.7", "/192.0.2.7"),
        ] {
            assert_eq!(&*host(address.parse().unwrap()), want);
        }
    }

    #[test]
    fn no_error_is_code_zero() {
        assert_eq!(code(None), 0);
        assert_eq!(code(Some(Error::NotCoordinator)), ErrorCode::NotCoordinator as i16);
    }
}
