//! Writes a Metadata response field by field. To build and drop the structs of its partitions would take most of its time.
//!
//! Invariant: the bytes are those of `MetadataResponse`. The test compares both, in all versions.

use bytes::Bytes;
use flowstone_schema::{self as schema, Encoding, Field, Writer};
use flowstone_types::{LeaderEpoch, NodeId, Uuid};

use crate::fetch::{put_length, put_no_tags};
use crate::messages::MetadataResponse;
use crate::{Api, EncodeError, ErrorCode, ReplyTo, frame};

/// About the bytes of a topic without its partitions.
const TOPIC_BYTES: usize = 60;
/// The bytes of a partition with three replicas.
const PARTITION_BYTES: usize = 42;
/// About the bytes of a response without topics.
const HEAD_BYTES: usize = 256;

/// About the bytes of a topic with so many partitions.
pub const fn topic_bytes(partitions: usize) -> usize {
    TOPIC_BYTES + partitions * PARTITION_BYTES
}

/// A topic of the response, without its partitions.
#[derive(Clone, Copy, Debug)]
pub struct TopicFields<'a> {
    /// Its error.
    pub error: ErrorCode,
    /// Its name. An unknown id has none.
    pub name: Option<&'a str>,
    /// Its id, or zero.
    pub id: Uuid,
    /// Whether it is internal.
    pub is_internal: bool,
    /// What the client may do with it, if the client has asked.
    pub authorized_operations: Option<i32>,
}

/// A partition of the response.
#[derive(Clone, Debug)]
pub struct PartitionFields<'a> {
    /// Its error.
    pub error: ErrorCode,
    /// Its index.
    pub index: i32,
    /// Its leader.
    pub leader: NodeId,
    /// The epoch of that leader.
    pub leader_epoch: LeaderEpoch,
    /// All its replicas.
    pub replicas: &'a [NodeId],
    /// Those that are in sync.
    pub isr: &'a [NodeId],
    /// Those that the client cannot use.
    pub offline: Vec<NodeId>,
}

/// A Metadata response that is being written.
pub struct MetadataWriter {
    out: Writer,
    reply_to: ReplyTo,
    encoding: Encoding,
    topics_left: usize,
    cluster_authorized_operations: i32,
    /// The first field that could not be written.
    failure: Option<schema::EncodeError>,
}

impl MetadataWriter {
    /// Begins a response with the fields of `head`, whose topics are ignored. It will get `topic_count` topics of about
    /// `bytes` in all.
    pub fn new(
        reply_to: ReplyTo,
        head: &MetadataResponse,
        topic_count: usize,
        bytes: usize,
    ) -> Self {
        assert_eq!(reply_to.api, Api::Metadata, "a response to another request");
        let mut writer = Self {
            out: frame::begin_with(HEAD_BYTES + bytes),
            reply_to,
            encoding: Encoding::of::<MetadataResponse>(reply_to.version),
            topics_left: topic_count,
            cluster_authorized_operations: head.cluster_authorized_operations,
            failure: None,
        };
        put_start(reply_to, 0, &mut writer.out);
        writer.field(0, &head.brokers);
        writer.field(2, &head.cluster_id);
        writer.field(1, &head.controller_id);
        put_length(topic_count, writer.encoding, &mut writer.out);
        writer
    }

    /// Appends a topic with `count` partitions.
    pub fn topic<'a>(
        &mut self,
        topic: TopicFields<'_>,
        count: usize,
        partitions: impl Iterator<Item = PartitionFields<'a>>,
    ) {
        self.topics_left -= 1;
        self.field(0, &(topic.error as i16));
        self.name(topic.name);
        self.field(10, &topic.id);
        self.field(1, &topic.is_internal);
        put_length(count, self.encoding, &mut self.out);
        let written = partitions.map(|partition| self.partition(&partition)).count();
        assert_eq!(written, count, "a topic has the partitions that it announces");
        self.field(8, &topic.authorized_operations.unwrap_or(i32::MIN));
        put_no_tags(self.encoding, &mut self.out);
    }

    /// The whole frame, with its length prefix.
    pub fn finish(mut self, throttle_time_ms: i32) -> Result<Bytes, EncodeError> {
        assert_eq!(self.topics_left, 0, "a response has the topics that it announces");
        let ReplyTo { api, version, .. } = self.reply_to;
        if (8..=10).contains(&version) {
            self.out.put(&self.cluster_authorized_operations.to_be_bytes());
        }
        self.field(13, &(ErrorCode::None as i16));
        put_no_tags(self.encoding, &mut self.out);
        if throttle_time_ms != 0 {
            let mut start = frame::begin();
            put_start(self.reply_to, throttle_time_ms, &mut start);
            self.out.set_prefix(&start.into_vec());
        }
        match self.failure.map_or_else(|| frame::finish(&mut self.out), Err) {
            Ok(_) => Ok(self.out.into_vec().into()),
            Err(reason) => Err(EncodeError { what: api.row().name, version, reason }),
        }
    }

    #[inline]
    fn partition(&mut self, partition: &PartitionFields<'_>) {
        let Self { out, encoding, .. } = self;
        out.put(&(partition.error as i16).to_be_bytes());
        out.put(&partition.index.to_be_bytes());
        out.put(&partition.leader.0.to_be_bytes());
        if encoding.version >= 7 {
            out.put(&partition.leader_epoch.0.to_be_bytes());
        }
        put_nodes(partition.replicas, *encoding, out);
        put_nodes(partition.isr, *encoding, out);
        if encoding.version >= 5 {
            put_nodes(&partition.offline, *encoding, out);
        }
        put_no_tags(*encoding, out);
    }

    /// Appends a field that exists from the version `since` on.
    fn field(&mut self, since: i16, value: &impl Field) {
        if self.encoding.version >= since
            && let Err(failure) = value.write(self.encoding, &mut self.out)
        {
            self.failure.get_or_insert(failure);
        }
    }

    fn name(&mut self, name: Option<&str>) {
        let Some(name) = name else { return self.field(0, &None::<String>) };
        match i16::try_from(name.len()) {
            Ok(_) if self.encoding.flexible => put_length(name.len(), self.encoding, &mut self.out),
            Ok(len) => self.out.put(&len.to_be_bytes()),
            Err(_) => return self.field(0, &name.to_owned()),
        }
        self.out.put(name.as_bytes());
    }
}

/// Appends the header and the throttle time, which have a fixed size.
fn put_start(reply_to: ReplyTo, throttle_time_ms: i32, out: &mut Writer) {
    out.put(&reply_to.correlation_id.to_be_bytes());
    put_no_tags(Encoding::of::<MetadataResponse>(reply_to.version), out);
    if reply_to.version >= 3 {
        out.put(&throttle_time_ms.to_be_bytes());
    }
}

#[inline]
fn put_nodes(nodes: &[NodeId], encoding: Encoding, out: &mut Writer) {
    put_length(nodes.len(), encoding, out);
    for node in nodes {
        out.put(&node.0.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::BrokerId;
    use crate::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };
    use crate::{string, topic_name};

    const NODES: [NodeId; 3] = [NodeId(3), NodeId(1), NodeId(2)];

    fn partition(index: i32) -> PartitionFields<'static> {
        PartitionFields {
            error: if index == 1 { ErrorCode::LeaderNotAvailable } else { ErrorCode::None },
            index,
            leader: NodeId(index - 2),
            leader_epoch: LeaderEpoch(index + 7),
            replicas: &NODES,
            isr: &NODES[1..],
            offline: NODES[..index as usize % 2].to_vec(),
        }
    }

    fn as_struct(topic: TopicFields<'_>, count: i32) -> MetadataResponseTopic {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| BrokerId(node.0)).collect();
        let partitions = (0..count).map(partition).map(|it| {
            MetadataResponsePartition::default()
                .with_error_code(it.error as i16)
                .with_partition_index(it.index)
                .with_leader_id(BrokerId(it.leader.0))
                .with_leader_epoch(it.leader_epoch.0)
                .with_replica_nodes(ids(it.replicas))
                .with_isr_nodes(ids(it.isr))
                .with_offline_replicas(ids(&it.offline))
        });
        MetadataResponseTopic::default()
            .with_error_code(topic.error as i16)
            .with_name(topic.name.map(topic_name))
            .with_topic_id(topic.id)
            .with_is_internal(topic.is_internal)
            .with_partitions(partitions.collect())
            .with_topic_authorized_operations(topic.authorized_operations.unwrap_or(i32::MIN))
    }

    #[test]
    fn the_bytes_are_those_of_the_structs() {
        let long = "n".repeat(200);
        for version in Api::Metadata.row().lowest..=Api::Metadata.row().highest {
            let known = TopicFields {
                error: ErrorCode::None,
                name: Some(&long),
                id: Uuid(77),
                is_internal: true,
                authorized_operations: (version >= 8).then_some(0x18),
            };
            let error = ErrorCode::UnknownTopicId;
            let unknown = TopicFields { error, name: None, authorized_operations: None, ..known };
            let topics = [(known, 130), (unknown, 0)];
            let broker = MetadataResponseBroker::default().with_host(string("host")).with_port(9);
            let mut head = MetadataResponse::default()
                .with_brokers(vec![broker.with_rack(Some(string("rack")))])
                .with_cluster_id(Some(string("cluster")))
                .with_controller_id(BrokerId(4));
            if (8..=10).contains(&version) {
                head.cluster_authorized_operations = 0x60;
            }
            for throttle_time_ms in [0, 250] {
                let reply_to = ReplyTo { api: Api::Metadata, version, correlation_id: 5 };
                let mut writer = MetadataWriter::new(reply_to, &head, topics.len(), 0);
                for (topic, count) in topics {
                    writer.topic(topic, count as usize, (0..count).map(partition));
                }
                let whole = head.clone().with_throttle_time_ms(throttle_time_ms);
                let whole = whole.with_topics(topics.map(|it| as_struct(it.0, it.1)).into());
                let mut parts = Vec::new();
                reply_to.encode(&whole.into(), &mut parts).unwrap();
                assert_eq!(writer.finish(throttle_time_ms).unwrap(), parts.concat(), "{version}");
            }
        }
    }
}
