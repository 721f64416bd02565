//! The client against a broker that answers from a script, with a clock that moves only by `sleep`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::Codec;
use flowstone_types::Instant;
use flowstone_wire::messages::api_versions_response::ApiVersion;
use flowstone_wire::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use flowstone_wire::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use flowstone_wire::messages::{
    ApiVersionsResponse, BrokerId, FindCoordinatorResponse, InitProducerIdResponse,
    MetadataResponse, ProduceResponse, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use flowstone_wire::{Api, ErrorCode, Request, RequestBody, ResponseBody, string, topic_name};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

/// All connections of a test, to a broker without LeaveGroup. Clones are the same.
#[derive(Clone, Default)]
struct Script {
    /// The next responses, except those to ApiVersions. `None` loses the connection.
    responses: Rc<RefCell<VecDeque<Option<ResponseBody>>>>,
    requests: Rc<RefCell<Vec<Request>>>,
    now: Rc<Cell<u64>>,
}

impl Script {
    fn of(responses: impl IntoIterator<Item = Option<ResponseBody>>) -> Self {
        Self {
            responses: Rc::new(RefCell::new(responses.into_iter().collect())),
            ..Self::default()
        }
    }

    fn cluster(&self) -> Cluster<Self> {
        at_once(Cluster::connect(self.clone(), "b:1", TIMEOUT)).unwrap()
    }

    fn answer(&self, frame: &Bytes) -> Result<Bytes, String> {
        let request = flowstone_wire::decode(frame.slice(4..)).unwrap();
        let reply = request.header.reply_to();
        let response = if reply.api == Api::ApiVersions {
            let version = |api: &Api| {
                let key = ApiVersion::default().with_api_key(*api as i16);
                key.with_min_version(api.row().lowest).with_max_version(api.row().highest)
            };
            ApiVersionsResponse::default()
                .with_api_keys(
                    Api::ALL.iter().filter(|api| **api != Api::LeaveGroup).map(version).collect(),
                )
                .into()
        } else {
            self.requests.borrow_mut().push(request);
            self.responses.borrow_mut().pop_front().expect("a further response").ok_or("lost")?
        };
        let mut parts = Vec::new();
        reply.encode(&response, &mut parts).unwrap();
        Ok(Bytes::from(parts.concat()).slice(4..))
    }
}

impl Socket for Script {
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>> {
        self.requests.borrow_mut().push(flowstone_wire::decode(frame.slice(4..)).unwrap());
        ready(Ok(()))
    }

    fn exchange(&self, frame: Bytes) -> impl Future<Output = Result<Bytes, String>> {
        ready(self.answer(&frame))
    }
}

impl Network for Script {
    type Socket = Self;

    async fn connect(&self, address: &str, _: Duration) -> Result<Connection<Self>, Error> {
        Connection::new(self.clone(), address, "test", Software { name: "test", version: "1" })
            .await
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.now.set(self.now().after(duration).0);
        ready(())
    }

    fn now(&self) -> Instant {
        Instant(self.now.get())
    }
}

/// Two brokers, and the topic `t` with one partition.
fn metadata(leader: i32) -> ResponseBody {
    let broker = |id| {
        let broker = MetadataResponseBroker::default().with_node_id(BrokerId(id));
        broker.with_host(string("b")).with_port(id)
    };
    let partition = MetadataResponsePartition::default().with_leader_id(BrokerId(leader));
    let topic = MetadataResponseTopic::default().with_name(Some(topic_name("t")));
    let response = MetadataResponse::default().with_brokers(vec![broker(1), broker(2)]);
    response.with_topics(vec![topic.with_partitions(vec![partition])]).into()
}

fn produced(code: ErrorCode) -> ResponseBody {
    let partition = PartitionProduceResponse::default().with_error_code(code as i16);
    let topic = TopicProduceResponse::default().with_partition_responses(vec![partition]);
    ProduceResponse::default().with_responses(vec![topic]).into()
}

#[test]
fn the_highest_version_of_both_is_used() {
    let connection = at_once(Script::default().connect("b:1", TIMEOUT)).unwrap();
    let common = |versions| connection.highest(Api::ApiVersions as i16, versions);
    assert_eq!([common(0..=9), common(1..=2), common(6..=9)], [Some(5), Some(2), None]);
    assert_eq!(connection.highest(900, 0..=9), None);
}

#[test]
fn a_batch_is_sent_again_unchanged_to_the_new_leader() {
    let script = Script::of([
        Some(InitProducerIdResponse::default().with_producer_id(7.into()).into()),
        Some(metadata(1)),
        None,
        Some(metadata(1)),
        Some(produced(ErrorCode::NotLeaderOrFollower)),
        Some(metadata(2)),
        Some(produced(ErrorCode::DuplicateSequenceNumber)),
    ]);
    let mut cluster = script.cluster();
    let mut producer = at_once(Producer::new(&mut cluster, "t", Acks::All, Codec::None)).unwrap();
    let records = BTreeMap::from([(0, vec![Outgoing::default()])]);
    assert_eq!(at_once(producer.send(&mut cluster, &records)).unwrap().len(), 1);
    let requests = script.requests.borrow();
    let bodies = requests.iter().map(|request| &request.body);
    let sent: Vec<_> = bodies.filter(|body| matches!(body, RequestBody::Produce(_))).collect();
    assert_eq!(sent, [sent[0]; 3]);
    assert_eq!(script.now(), Instant(0).after(2 * RETRY_EVERY));
}

#[test]
fn retries_end_at_the_timeout_or_at_an_error_that_stays() {
    for (code, attempts) in
        [(ErrorCode::CoordinatorNotAvailable, 11), (ErrorCode::GroupAuthorizationFailed, 1)]
    {
        let found = flowstone_wire::messages::find_coordinator_response::Coordinator::default();
        let found = vec![found.with_error_code(code as i16)];
        let response = FindCoordinatorResponse::default().with_coordinators(found);
        let script = Script::of(vec![Some(response.into()); 20]);
        assert!(at_once(script.cluster().coordinator("g")).unwrap_err().is(code));
        assert_eq!(script.requests.borrow().len(), attempts);
    }
}

#[test]
fn authentication_tells_the_session_lifetime_or_the_refusal() {
    let authenticate = |responses: Vec<ResponseBody>| {
        let script = Script::of(responses.into_iter().map(Some));
        let connection = at_once(script.connect("b:1", TIMEOUT)).unwrap();
        let answer = async |message: Bytes| Ok((!message.is_empty()).then(|| message.to_vec()));
        at_once(connection.authenticate("PLAIN", b"first".to_vec(), answer))
    };
    let chosen = SaslHandshakeResponse::default;
    let step = SaslAuthenticateResponse::default;
    let again = step().with_auth_bytes("again".into()).into();
    let last = step().with_session_lifetime_ms(5000).into();
    assert_eq!(authenticate(vec![chosen().into(), again, last]), Ok(Some(Duration::from_secs(5))));
    assert_eq!(authenticate(vec![chosen().into(), step().into()]), Ok(None));
    let refused = step().with_error_code(58).with_error_message(Some(string("wrong")));
    let want = SaslError::Refused { code: 58, message: Some("wrong".to_owned()) };
    assert_eq!(authenticate(vec![chosen().into(), refused.into()]), Err(want));
    let other = chosen().with_error_code(33).with_mechanisms(vec![string("GSSAPI")]);
    let want = SaslError::Handshake { code: 33, enabled: vec!["GSSAPI".to_owned()] };
    assert_eq!(authenticate(vec![other.into()]), Err(want));
}

#[test]
fn versions_in_common() {
    use flowstone_wire::messages::{HeartbeatRequest, LeaveGroupRequest};
    let connection = at_once(Script::default().connect("b:1", TIMEOUT)).unwrap();
    assert_eq!(connection.version::<HeartbeatRequest>(), Ok(4));
    assert_eq!(connection.version_in::<HeartbeatRequest>(0..=2), Ok(2));
    let unsupported = Error::Unsupported { address: "b:1".to_owned(), api: "LeaveGroup" };
    assert_eq!(connection.version::<LeaveGroupRequest>(), Err(unsupported));
}
