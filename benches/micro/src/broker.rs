//! A connection to a broker.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flowstone_wire::client::{self, Request};
use flowstone_wire::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use flowstone_wire::messages::{
    BrokerId, CreateTopicsRequest, FindCoordinatorRequest, ProduceRequest,
};
use flowstone_wire::{ErrorCode, Uuid, string, topic_name};

/// The versions that Kafka 4.3's own clients send.
const CREATE_TOPICS_VERSION: i16 = 7;
const PRODUCE_VERSION: i16 = 13;
pub const FETCH_VERSION: i16 = 17;
pub const OFFSET_COMMIT_VERSION: i16 = 10;
/// The last version that asks for one group.
const FIND_COORDINATOR_VERSION: i16 = 3;
/// A guard against a daemon that hangs. Under callgrind its threads take turns slowly, so a start takes many seconds.
pub const PATIENCE: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Broker(TcpStream);

impl Broker {
    pub fn connect(address: SocketAddr) -> Result<Self> {
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_nodelay(true)?;
        Ok(Self(socket))
    }

    pub fn send(&mut self, request: &impl Request, version: i16) -> Result<()> {
        Ok(self.0.write_all(&client::encode(request, version, 1, Some("micro"))?)?)
    }

    pub fn receive<R: Request>(&mut self, version: i16) -> Result<R::Response> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut frame = Vec::new();
        (&self.0).take(u32::from_be_bytes(length).into()).read_to_end(&mut frame)?;
        Ok(client::decode::<R>(version, frame.into())?)
    }

    pub fn ask<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.send(request, version)?;
        self.receive::<R>(version)
    }

    /// Waits until a group has a coordinator, and connects to it.
    pub fn coordinator(&mut self, group: &str) -> Result<Self> {
        let request = FindCoordinatorRequest::default().with_key(string(group));
        let found = until("the group has a coordinator", || {
            let found = self.ask(&request, FIND_COORDINATOR_VERSION)?;
            Ok((found.error_code == 0).then_some(found))
        })?;
        let mut addresses = (&*found.host, u16::try_from(found.port)?).to_socket_addrs()?;
        addresses.find_map(|it| Self::connect(it).ok()).context("the coordinator does not listen")
    }

    /// Creates a new topic on the first `replicas` brokers. Broker 1 leads all partitions.
    pub fn create_topic(&mut self, partitions: i32, replicas: i32) -> Result<Uuid> {
        static TOPICS: AtomicU32 = AtomicU32::new(1);
        let assigned = |index| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids((1..=replicas).map(BrokerId).collect())
        };
        until("a topic is created", || {
            let topic = CreatableTopic::default()
                .with_name(topic_name(&format!("counted-{}", TOPICS.fetch_add(1, Relaxed))))
                .with_num_partitions(-1)
                .with_replication_factor(-1)
                .with_assignments((0..partitions).map(assigned).collect());
            let request = CreateTopicsRequest::default().with_topics(vec![topic]);
            let topics = self.ask(&request, CREATE_TOPICS_VERSION)?.topics;
            let topic = topics.first().context("the response has no topic")?;
            let code = ErrorCode::from_number(topic.error_code).context("an unknown error code")?;
            // An assignment is invalid until its brokers have registered.
            let may_pass = code.is_retriable() || code == ErrorCode::InvalidReplicaAssignment;
            let is_created = code == ErrorCode::None;
            ensure!(is_created || may_pass, "the topic is refused: {:?}", topic.error_message);
            Ok(is_created.then_some(topic.topic_id))
        })
    }

    /// Returns the first error code, or 0.
    pub fn produce(&mut self, request: &ProduceRequest) -> Result<i16> {
        let response = self.ask(request, PRODUCE_VERSION)?;
        let partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
        Ok(partitions.map(|it| it.error_code).find(|code| *code != 0).unwrap_or(0))
    }
}

/// Repeats `attempt` until it finds something.
pub fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let began = Instant::now();
    loop {
        if let Some(found) = attempt()? {
            return Ok(found);
        }
        ensure!(began.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}
