//! Fetch responses, whose records are not copied.

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_schema::Message;
use flowstone_types::Uuid;
use kafka_protocol::messages::{ApiKey, ResponseKind};

use crate::messages::fetch_response::{
    AbortedTransaction, FetchableTopicResponse, NodeEndpoint, PartitionData,
};
use crate::messages::{BrokerId, FetchResponse};
use crate::{Api, ReplyTo, StrBytes, topic_name};

#[test]
fn every_version_is_as_kafka_protocol_writes_it() {
    let row = Api::Fetch.row();
    for version in row.lowest..=row.highest {
        for response in samples(version) {
            let mut parts = Vec::new();
            let reply = ReplyTo { api: Api::Fetch, version, correlation_id: 5 };
            let bytes = reply.encode(&response.clone().into(), &mut parts).unwrap();
            let ours = parts.concat();
            assert_eq!(ours.len(), bytes);
            assert_eq!(ours[..4], i32::to_be_bytes(bytes as i32 - 4));
            let mut theirs = BytesMut::new();
            theirs.put_i32(5);
            if version >= FetchResponse::FLEXIBLE_SINCE {
                theirs.put_u8(0);
            }
            let mut body = Bytes::from(response.to_vec(version).unwrap());
            let read = ResponseKind::decode(ApiKey::Fetch, &mut body, version).unwrap();
            read.encode(&mut theirs, version).unwrap();
            assert_eq!(ours[4..], theirs, "version {version}");
        }
    }
}

#[test]
fn long_records_are_not_copied() {
    let records = Bytes::from(vec![1u8; 100_000]);
    let response = response(vec![partition(&records), partition(&records)]);
    let mut parts = Vec::new();
    let reply = ReplyTo { api: Api::Fetch, version: 12, correlation_id: 5 };
    reply.encode(&response.into(), &mut parts).unwrap();
    let shared = parts.iter().filter(|part| part.as_ptr() == records.as_ptr());
    assert_eq!(shared.count(), 3);
    assert_eq!(parts.len(), 7, "a part before, between and after each of three records");
}

#[test]
fn slices_of_the_log_are_sent_as_they_are() {
    let whole = Bytes::from((0..3000).map(|n| n as u8).collect::<Vec<_>>());
    let slices = vec![whole.slice(..1000), whole.slice(1000..1100), whole.slice(1100..)];
    let reply = ReplyTo { api: Api::Fetch, version: 17, correlation_id: 5 };
    let mut parts = Vec::new();
    let mut joined = Vec::new();
    let empty = response(vec![partition(&Bytes::new()), partition(&Bytes::new())]);
    let records = vec![slices.clone(), Vec::new(), slices];
    let positions = reply.encode_fetch(&empty.into(), records, &mut parts).unwrap();
    for at in [0, 2] {
        assert_eq!(parts.concat()[positions[at]..][..whole.len()], whole);
    }
    let mut full = response(vec![partition(&whole), partition(&Bytes::new())]);
    full.responses[1].partitions[0].records = Some(whole.clone());
    reply.encode(&full.into(), &mut joined).unwrap();
    assert_eq!(parts.concat(), joined.concat());
    assert!(parts.iter().any(|part| part.as_ptr() == whole.as_ptr()), "not copied");
}

fn samples(version: i16) -> Vec<FetchResponse> {
    let mut whole = partition(&Bytes::from(vec![9; 512]));
    whole.diverging_epoch.epoch = 3;
    whole.current_leader.leader_id = BrokerId(4);
    whole.snapshot_id.end_offset = 9;
    whole.log_start_offset = 2;
    whole.preferred_read_replica = BrokerId(if version >= 11 { 7 } else { -1 });
    let mut aborted = AbortedTransaction::default();
    aborted.first_offset = 77;
    whole.aborted_transactions = Some(vec![aborted.clone(), aborted]);
    let mut none = partition(&Bytes::new());
    none.records = None;
    none.aborted_transactions = None;
    let mut short = partition(&Bytes::from_static(b"abc"));
    short.error_code = 6;
    let mut endpoints = response(vec![whole.clone(), none, short.clone()]);
    if version >= 7 {
        endpoints.error_code = 70;
        endpoints.session_id = 5;
    }
    if version >= 16 {
        let mut endpoint = NodeEndpoint::default();
        endpoint.host = StrBytes::from_static_str("there");
        endpoint.rack = Some(StrBytes::from_static_str("r"));
        endpoints.node_endpoints = vec![endpoint.clone(), endpoint];
    }
    let long = partition(&Bytes::from(vec![1; 70_000]));
    let many = (0..200).map(|_| short.clone()).collect();
    vec![FetchResponse::default(), endpoints, response(vec![long.clone(), long]), response(many)]
}

fn response(partitions: Vec<PartitionData>) -> FetchResponse {
    let mut topic = FetchableTopicResponse::default();
    topic.topic = topic_name("a.topic");
    topic.topic_id = Uuid(77 << 70);
    topic.partitions = partitions;
    let mut response = FetchResponse::default();
    response.throttle_time_ms = 1;
    response.responses = vec![topic.clone(), topic];
    response.responses[1].partitions.truncate(1);
    response
}

fn partition(records: &Bytes) -> PartitionData {
    let mut partition = PartitionData::default();
    partition.partition_index = 3;
    partition.high_watermark = 1 << 40;
    partition.last_stable_offset = 12;
    partition.records = Some(records.clone());
    partition
}
