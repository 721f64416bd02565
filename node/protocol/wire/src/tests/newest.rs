//! Versions that kafka-protocol lacks, byte by byte.

use bytes::Bytes;
use flowstone_schema::{Message, Reader};
use flowstone_types::Uuid;

use crate::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use crate::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use crate::messages::{
    AddRaftVoterRequest, DescribeLogDirsResponse, GroupId, OffsetCommitRequest, OffsetFetchRequest,
    WriteTxnMarkersRequest,
};
use crate::{Api, ReplyTo, RequestBody, string};

fn bytes(hex: &str) -> Bytes {
    let digit = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
    (0..hex.len()).step_by(2).map(digit).collect::<Vec<u8>>().into()
}

/// Written by Apache Kafka 4.3.1's own classes.
#[test]
fn kafkas_own_bytes_are_read() {
    let id = Uuid(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    let sent = bytes(
        "026700000003026d00020102030405060708090a0b0c0d0e0f100200000001000000000000002a\
         00000007026e000000",
    );
    let read = RequestBody::decode(Api::OffsetCommit, 10, &mut Reader::new(&sent)).unwrap();
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(1)
        .with_committed_offset(42)
        .with_committed_leader_epoch(7)
        .with_committed_metadata(Some(string("n")));
    let topic = OffsetCommitRequestTopic::default().with_topic_id(id);
    let want = OffsetCommitRequest::default()
        .with_group_id(GroupId(string("g")))
        .with_generation_id_or_member_epoch(3)
        .with_member_id(string("m"))
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    assert_eq!(read, RequestBody::OffsetCommit(want));

    let sent = bytes(
        "03026700ffffffff020102030405060708090a0b0c0d0e0f100300000001000000020000026800\
         ffffffff00000100",
    );
    let read = RequestBody::decode(Api::OffsetFetch, 10, &mut Reader::new(&sent)).unwrap();
    let topic =
        OffsetFetchRequestTopics::default().with_topic_id(id).with_partition_indexes(vec![1, 2]);
    let group = |name: &str, topics| {
        OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(string(name)))
            .with_member_id(None)
            .with_topics(topics)
    };
    let want = OffsetFetchRequest::default()
        .with_groups(vec![group("g", Some(vec![topic])), group("h", None)])
        .with_require_stable(true);
    assert_eq!(read, RequestBody::OffsetFetch(want));
}

/// Likewise, but for the frame's head.
#[test]
fn directories_are_told_as_kafka_tells_them() {
    let partition =
        DescribeLogDirsPartition::default().with_partition_index(1).with_partition_size(5);
    let topic = DescribeLogDirsTopic::default()
        .with_name(crate::topic_name("t"))
        .with_partitions(vec![partition]);
    let result = DescribeLogDirsResult::default()
        .with_log_dir(string("/d"))
        .with_topics(vec![topic])
        .with_total_bytes(9)
        .with_usable_bytes(8);
    let response = DescribeLogDirsResponse::default().with_results(vec![result]);
    let mut parts = Vec::new();
    let reply_to = ReplyTo { api: Api::DescribeLogDirs, version: 5, correlation_id: 1 };
    reply_to.encode(&response.into(), &mut parts).unwrap();
    let want = bytes(
        "000000000000020000032f64020274020000000100000000000000050000000000000000000000\
         00000000000000090000000000000008000000",
    );
    assert_eq!(parts[0].slice(9..), want); // Length, correlation id, no tagged fields.
}

/// As in Kafka, a flag that is off cannot be written in version 0.
#[test]
fn the_flag_is_kept_and_version_0_has_none() {
    for flag in [0, 1] {
        let fields = [&[0, 0, 0, 0, 9, 0, 0, 0, 7][..], &[3; 16], &[1]].concat();
        let sent = [&fields[..], &[flag, 0]].concat();
        let request = AddRaftVoterRequest::decode(1, &sent).unwrap();
        assert_eq!((request.voter_id, request.ack_when_committed), (7, flag == 1));
        assert_eq!(request.to_vec(1), Ok(sent));
        assert_eq!(request.to_vec(0).ok(), (flag == 1).then(|| [&fields[..], &[0]].concat()));
    }
}

#[test]
fn a_marker_keeps_its_transaction_version() {
    let marker = [&[0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 1][..], &[2, 2, b't', 2, 0, 0, 0, 4, 0]];
    let sent = [&[2][..], &marker.concat(), &[0, 0, 0, 9, 2, 0, 0]].concat();
    let request = WriteTxnMarkersRequest::decode(2, &sent).unwrap();
    let marker = &request.markers[0];
    assert_eq!((marker.producer_id.0, marker.producer_epoch), (7, 3));
    assert_eq!((marker.coordinator_epoch, marker.transaction_version), (9, 2));
    assert_eq!(request.to_vec(2), Ok(sent));
}

#[test]
fn version_1_has_no_transaction_version() {
    let marker = [0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 1, 1, 0, 0, 0, 9];
    let sent = [&[2][..], &marker, &[2, 0, 0]].concat();
    let request = WriteTxnMarkersRequest::decode(2, &sent).unwrap();
    assert_eq!(request.to_vec(1), Ok([&[2][..], &marker, &[0, 0]].concat()));
}
