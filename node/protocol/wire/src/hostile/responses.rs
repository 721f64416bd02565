//! The same for responses, which may come from another cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_held::most_held;
use kafka_protocol::protocol::{Decodable, HeaderVersion};

use super::{HELD_ALWAYS, HELD_PER_BYTE, LIES, Random, crowd};
use crate::client::{self, Message, Request, RequestVisitor, each_request, response_shape};
use crate::messages::{ApiKey, MetadataRequest};
use crate::{ELEMENTS_MAX, shape};

const SEED: u64 = 0x5eed;

/// One version of one response.
struct Response {
    key: i16,
    version: i16,
    header: &'static [u8],
    shape: &'static str,
    /// kafka-protocol's decoder alone. It takes its bytes from the body.
    unchecked: fn(&mut Bytes, i16) -> Result<(), String>,
    /// Whether `client::decode` takes the frame.
    decodes: fn(i16, Bytes) -> bool,
}

impl RequestVisitor for Vec<Response> {
    fn visit<R: Request>(&mut self) {
        let versions = R::Response::VERSIONS;
        self.extend((versions.min..=versions.max).map(|version| Response {
            key: R::KEY,
            version,
            header: &[0, 0, 0, 7, 0][..4 + R::Response::header_version(version) as usize],
            shape: response_shape(R::KEY, version).expect("each version has a shape"),
            unchecked: |body, version| {
                R::Response::decode(body, version).map(drop).map_err(|error| format!("{error:#}"))
            },
            decodes: |version, frame| client::decode::<R>(version, frame).is_ok(),
        }));
    }
}

impl Response {
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        each_request(&mut all);
        all
    }

    fn body(&self, random: &mut Random) -> Vec<u8> {
        let mut body = Vec::new();
        random.fields(self.shape.as_bytes(), &mut body);
        body
    }

    /// Decodes a body, and compares the memory that this took with the bytes that arrived.
    fn check_bounded(&self, parts: &[&[u8]]) {
        let frame = Bytes::from([self.header, &parts.concat()].concat());
        let held = most_held(|| _ = (self.decodes)(self.version, frame.clone()));
        let allowed = HELD_PER_BYTE * frame.len() + HELD_ALWAYS;
        assert!(held <= allowed, "key {} version {}: {held} for {frame:?}", self.key, self.version);
    }
}

#[test]
fn every_api_has_response_shapes() {
    let mut keys: Vec<i16> = Response::all().iter().map(|response| response.key).collect();
    keys.dedup();
    let served = crate::Api::ALL.iter().map(|api| *api as i16);
    let all: BTreeSet<i16> = ApiKey::iter().map(|key| key as i16).chain(served).collect();
    assert_eq!(keys, Vec::from_iter(all));
}

#[test]
fn response_shapes_are_kafka_protocols() {
    let mut random = Random(flowstone_random::Random::new(SEED));
    for response in Response::all() {
        let (key, version) = (response.key, response.version);
        for _ in 0..30 {
            let body = Bytes::from(response.body(&mut random));
            assert_eq!(shape::walk(response.shape, &body), Ok(body.len()));
            let mut rest = body.clone();
            assert_eq!((response.unchecked)(&mut rest, version), Ok(()), "{key} {version}");
            assert!(rest.is_empty(), "{key} {version}: {} bytes left of {body:?}", rest.len());
            assert!((response.decodes)(version, [response.header, &body].concat().into()));
        }
    }
}

#[test]
fn false_counts_in_responses_cost_nothing() {
    /// Longer bodies repeat the same fields.
    const OFFSETS_MAX: usize = 96;
    let mut random = Random(flowstone_random::Random::new(SEED));
    for response in Response::all() {
        let body = response.body(&mut random);
        for offset in 0..body.len().min(OFFSETS_MAX) {
            for lie in LIES {
                let after = body.get(offset + lie.len()..).unwrap_or_default();
                response.check_bounded(&[&body[..offset], lie, after]);
            }
        }
    }
}

#[test]
fn many_small_elements_in_responses_cost_a_bounded_multiple() {
    for response in Response::all() {
        for (deepest, tags) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
            let mut body = Vec::new();
            crowd(response.shape.as_bytes(), 200, deepest, tags, &mut body);
            response.check_bounded(&[&body]);
        }
    }
}

#[test]
fn a_response_that_claims_two_billion_brokers_is_an_error() {
    let frame = Bytes::from_static(b"\x00\x00\x00\x07\x7f\xff\xff\xff");
    let error = client::decode::<MetadataRequest>(0, frame).unwrap_err();
    assert!(error.reason.contains("2147483647"), "{error}");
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
