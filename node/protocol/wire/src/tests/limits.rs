//! The limits of a request's counts and names.

use bytes::Bytes;
use flowstone_schema::{Encoding, Field, Problem, Reader, Writer, schema};

use super::header;
use crate::messages::consumer_group_heartbeat_request::TopicPartitions;
use crate::messages::fetch_request::ForgottenTopic;
use crate::messages::offset_commit_request::OffsetCommitRequestTopic;
use crate::messages::{
    ConsumerGroupHeartbeatRequest, FetchRequest, MetadataRequest, OffsetCommitRequest,
};
use crate::request::LIMITS;
use crate::{DecodeError, ELEMENTS_MAX, RequestBody, client, decode, string};

const LONG_NAMES: Problem = Problem::LongNames(64 << 20);
const TOO_MANY: Problem = Problem::TooManyElements(1 << 18);

schema! {
    struct Commit { group: String, member: String, topics: Vec<Topic> }
    struct Topic { name: String, partitions: Vec<i8> }
    struct Tagged { text: String [tag(0)], list: Vec<i8> [tag(2)] }
}

/// Version 1 is flexible. `want` has the length of the value.
#[track_caller]
fn check<T: Field>(version: i16, body: &[u8], want: Result<usize, Problem>) {
    let mut reader = Reader::new(body).within(LIMITS);
    let read = T::read(Encoding { version, flexible: version == 1 }, &mut reader);
    assert_eq!(read.map(|_| body.len() - reader.remaining()).map_err(|error| error.problem), want);
}

#[test]
fn counts_must_be_backed_by_bytes() {
    let bad = |count, remaining| Err(Problem::BadCount { count, remaining });
    check::<Vec<i32>>(0, &[0, 0, 0, 1, 9, 9, 9, 9], Ok(8));
    check::<Vec<i32>>(0, &[0, 0, 0, 2, 9, 9, 9, 9], bad(2, 4));
    check::<Option<Vec<i32>>>(0, &[0xff; 4], Ok(4));
    check::<Vec<i32>>(0, &[0x7f, 0xff, 0xff, 0xff, 9], bad(i32::MAX.into(), 1));
    check::<Vec<i32>>(0, &[0x80, 0, 0, 0], bad(i32::MIN.into(), 0));
    check::<Vec<String>>(1, &[3, 2, b'a', 1], Ok(4));
    check::<Vec<String>>(1, &[0xff, 0xff, 0xff, 0xff, 0x0f], bad((u32::MAX - 1).into(), 0));
    check::<Vec<String>>(1, &[0xff, 0xff, 0xff, 0xff, 0x1f], Err(Problem::BadVarint));
}

#[test]
fn tagged_fields_are_skipped_or_walked() {
    check::<Tagged>(1, &[1, 77, 2, 0, 0], Ok(5));
    check::<Tagged>(1, &[1, 0x90, 0x4e, 0], Ok(4));
    check::<Tagged>(1, &[1, 0, 2, 2, b'x'], Ok(5));
    check::<Tagged>(1, &[1, 0, 3, 2, b'x'], Err(Problem::EndsEarly));
    check::<Tagged>(1, &[1, 0, 3, 2, b'x', 0], Err(Problem::TagTooLong(1)));
    check::<Tagged>(1, &[1, 1, 1, 7], Ok(4));
    check::<Option<Topic>>(0, &[0xff], Ok(1));
    check::<Option<Topic>>(0, &[1, 0], Err(Problem::EndsEarly));
}

#[test]
fn elements_have_a_budget() {
    check::<Topic>(0, &named(0, ELEMENTS_MAX), Ok(6 + ELEMENTS_MAX as usize));
    check::<Topic>(0, &named(0, ELEMENTS_MAX + 1), Err(TOO_MANY));
}

#[test]
fn elements_within_tagged_fields_count_too() {
    let half = Tagged { list: vec![0; ELEMENTS_MAX as usize / 2], ..Tagged::default() };
    let mut out = Writer::default();
    vec![half; 2].write(Encoding { version: 1, flexible: true }, &mut out).unwrap();
    check::<Vec<Tagged>>(1, &out.into_vec(), Err(TOO_MANY));
}

/// The budget of elements is for a whole request, not for each of its arrays.
#[test]
fn elements_are_budgeted() {
    let half = ForgottenTopic::default().with_partitions(vec![0; ELEMENTS_MAX as usize / 2]);
    let request = FetchRequest::default().with_forgotten_topics_data(vec![half; 2]);
    assert_eq!(refusal(&RequestBody::Fetch(request), 12), Some(TOO_MANY));
}

/// A name of `name_bytes`, and an array of `count` bytes.
fn named(name_bytes: u16, count: u32) -> Vec<u8> {
    let name = vec![b'x'; name_bytes.into()];
    let elements = vec![0; count as usize];
    [&name_bytes.to_be_bytes()[..], &name, &count.to_be_bytes(), &elements].concat()
}

#[test]
fn a_name_counts_once_for_each_element_that_follows_it() {
    for (name_bytes, count) in [(256, ELEMENTS_MAX), (32_767, 2048)] {
        let body = named(name_bytes, count);
        check::<Topic>(0, &body, Ok(body.len()));
    }
    check::<Topic>(0, &named(257, ELEMENTS_MAX), Err(LONG_NAMES));
    check::<Topic>(0, &named(32_767, 2049), Err(LONG_NAMES));
}

#[test]
fn the_limit_of_names_is_for_the_whole_request() {
    let topic = named(32_767, 1025);
    check::<Vec<Topic>>(0, &[&[0, 0, 0, 1], &*topic].concat(), Ok(4 + topic.len()));
    check::<Vec<Topic>>(0, &[&[0, 0, 0, 2], &*topic, &topic].concat(), Err(LONG_NAMES));
}

/// As in OffsetCommit: the group id, the member id, a topic and its partitions.
#[test]
fn the_longest_name_around_an_array_counts() {
    let body =
        |count| [&named(32_767, 0)[..2 + 32_767], &named(0, 1)[..6], &named(1, count)].concat();
    check::<Commit>(0, &body(2047), Ok(body(2047).len()));
    check::<Commit>(0, &body(2048), Err(LONG_NAMES));
}

#[test]
fn a_name_does_not_count_for_the_next_element() {
    let body = [&[0, 0, 0, 2], &*named(32_767, 1), &named(1, 10_000)].concat();
    check::<Vec<Topic>>(0, &body, Ok(body.len()));
}

/// Why the request is refused, if it is.
fn refusal(request: &RequestBody, version: i16) -> Option<Problem> {
    let mut frame = Writer::new(header(request.api(), version));
    request.encode(version, &mut frame).unwrap();
    match decode(frame.into_vec().into()).err()? {
        DecodeError::Malformed { reason, .. } => Some(reason.problem),
        other => panic!("{other}"),
    }
}

#[test]
fn a_long_topic_name_with_many_partitions_is_refused() {
    let name = string("x".repeat(32_000)).into();
    let topic = ForgottenTopic::default().with_topic(name).with_partitions(vec![0; 3000]);
    let request = FetchRequest::default().with_forgotten_topics_data(vec![topic]);
    assert_eq!(refusal(&RequestBody::Fetch(request), 12), Some(LONG_NAMES));
}

#[test]
fn a_long_group_id_with_many_partitions_is_refused() {
    let mut topic = OffsetCommitRequestTopic::default();
    topic.partitions.resize_with(3000, Default::default);
    let group = string("x".repeat(32_000)).into();
    let request = OffsetCommitRequest::default().with_group_id(group).with_topics(vec![topic]);
    assert_eq!(refusal(&RequestBody::OffsetCommit(request), 8), Some(LONG_NAMES));
}

#[test]
fn a_long_regular_expression_with_many_partitions_is_taken() {
    let owned = TopicPartitions::default().with_partitions(vec![0; 3000]);
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_subscribed_topic_regex(Some(string("x".repeat(32_000))))
        .with_topic_partitions(Some(vec![owned]));
    assert_eq!(refusal(&RequestBody::ConsumerGroupHeartbeat(request), 1), None);
}

#[test]
fn a_response_that_claims_two_billion_brokers_is_an_error() {
    let frame = Bytes::from_static(b"\x00\x00\x00\x07\x7f\xff\xff\xff");
    let error = client::decode::<MetadataRequest>(0, frame).unwrap_err();
    assert!(error.to_string().contains("2147483647"), "{error}");
}

/// The metadata of a large cluster has more elements than any request.
#[test]
fn a_response_may_have_more_elements_than_a_request() {
    let replicas = ELEMENTS_MAX + 1;
    let topic = b"\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01";
    let ids = vec![0; 4 * replicas as usize + 4]; // The replicas, and an empty ISR.
    let frame = [&topic[..], &[0; 10], &replicas.to_be_bytes(), &ids].concat();
    let response = client::decode::<MetadataRequest>(0, frame.into()).unwrap();
    assert_eq!(response.topics[0].partitions[0].replica_nodes.len(), replicas as usize);
}
