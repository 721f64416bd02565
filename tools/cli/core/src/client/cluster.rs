//! The cluster of `flowstone_client` with blocking calls: a command asks one thing at a time.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use flowstone_client::{Error, IsolationLevel, Topic};
use flowstone_runtime::block_on;
use flowstone_wire::client::Request;
use flowstone_wire::messages::describe_producers_response::ProducerState;
use flowstone_wire::messages::{DescribeClusterRequest, MetadataRequest};
use flowstone_wire::{Api, RunsOn};

use super::blocking::{Blocking, Wire, connect};
use super::connection::{Connection, Sockets, describe, host_of};
use super::security::Security;
use super::timed::NO_ANSWER;
use crate::failure::{Failure, check};

/// `endpoint_type` of controllers in DescribeCluster (KIP-919).
pub const CONTROLLERS: i8 = 2;
/// From this version on, DescribeCluster can list fenced brokers (KIP-1073).
const FENCED_SINCE: i16 = 2;

/// The cluster behind some bootstrap addresses. [`flowstone_client::Cluster`] describes its calls.
pub struct Cluster(flowstone_client::Cluster<Sockets>);

/// The registered controllers.
pub struct Controllers {
    /// The node id of the active one, or -1.
    pub active: i32,
    /// By node id.
    pub addresses: BTreeMap<i32, String>,
}

/// Declares calls that block, and that fail with a [`Failure`].
macro_rules! blocking {
    ($( fn $name:ident $(<$request:ident>)? ($($argument:ident: $type:ty),*) -> $output:ty; )+) => { $(
        #[doc = concat!("Blocks on [`flowstone_client::Cluster::", stringify!($name), "`].")]
        pub fn $name $(<$request: Request>)? (&mut self, $($argument: $type),*) -> Result<$output, Failure> {
            Ok(block_on(self.0.$name($($argument),*))?)
        }
    )+ };
}

impl Cluster {
    /// Connects to the first of the addresses (separated by commas) that answers.
    pub fn connect(
        bootstrap: &str,
        timeout: Duration,
        security: Security,
    ) -> Result<Self, Failure> {
        let mut cluster = Self::new(bootstrap, timeout, security)?;
        cluster.any()?;
        Ok(cluster)
    }

    /// The same, but the first call connects.
    pub fn new(bootstrap: &str, timeout: Duration, security: Security) -> Result<Self, Failure> {
        Ok(Self(flowstone_client::Cluster::new(Sockets::of_command(security), bootstrap, timeout)?))
    }

    /// Another client of this cluster, whose first broker is the one at `address`.
    pub fn through(&self, address: &str) -> Result<Self, Failure> {
        Self::connect(address, self.timeout, self.0.network().security.clone())
    }

    /// The client itself, whose calls run in [`block_on`].
    pub fn into_inner(self) -> flowstone_client::Cluster<Sockets> {
        self.0
    }

    blocking! {
        fn any() -> &Connection;
        fn node(id: i32) -> &Connection;
        fn call<R>(node: i32, build: impl FnOnce(i16) -> R) -> R::Response;
        fn partition_counts(topics: &[String]) -> BTreeMap<String, i32>;
        fn refresh(topics: Option<&[String]>) -> ();
        fn topic(name: &str) -> Topic;
        fn topic_soon(name: &str) -> Topic;
        fn coordinator(group: &str) -> i32;
        fn producers_in_transactions(topic: &Topic, indices: &[i32]) -> Vec<ProducerState>;
        fn delete_records(topic: &str, left: &mut BTreeMap<i32, i64>) -> ();
    }

    /// The offsets for a reader of uncommitted records.
    pub fn offsets(
        &mut self,
        topic: &str,
        partitions: &[i32],
        at: i64,
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        self.visible_offsets(topic, partitions, at, IsolationLevel::ReadUncommitted)
    }

    /// A search by time may wait for tiered storage. The failure then says so and does not blame the connection.
    pub fn visible_offsets(
        &mut self,
        topic: &str,
        partitions: &[i32],
        at: i64,
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        match block_on(self.0.visible_offsets(topic, partitions, at, isolation)) {
            Err(Error::Unreachable { address, cause })
                if at >= 0 && self.is_only_late(&address, &cause) =>
            {
                Err(Failure::SlowSearch { address })
            }
            other => Ok(other?),
        }
    }

    /// Asks any broker. If the request waits for a controller, the failure says so and does not blame the broker.
    pub fn call_any<R: Request>(
        &mut self,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Failure> {
        let is_forwarded =
            Api::from_key(R::KEY).is_some_and(|api| api.row().runs_on == RunsOn::Controller);
        match block_on(self.0.call_any(build)) {
            Err(Error::Unreachable { address, cause })
                if is_forwarded && self.is_only_late(&address, &cause) =>
            {
                Err(Failure::NoController { address })
            }
            other => Ok(other?),
        }
    }

    /// Whether a request has timed out at a broker that answers other requests.
    fn is_only_late(&self, address: &str, cause: &str) -> bool {
        cause == NO_ANSWER && self.open(address).is_ok()
    }

    /// A further connection to one of the brokers.
    pub fn open(&self, address: &str) -> Result<Connection, Failure> {
        Ok(block_on(self.0.open(address))?)
    }

    /// The same as a socket that is ready for requests, for `bench`.
    pub fn open_wire(&self, address: &str) -> Result<Wire, Failure> {
        let network = self.0.network();
        let open = || {
            let tls = network.security.tls().map(|tls| tls.connect(host_of(address)));
            Wire::new(connect(address, self.timeout)?, tls.transpose().map_err(io::Error::other)?)
        };
        let wire = open().map_err(|error| Failure::Unreachable {
            address: address.to_owned(),
            cause: describe(&error),
        })?;
        let connection = block_on(network.begin_on(Blocking(wire.into()), address))?;
        Ok(connection.into_socket().0.into_inner())
    }

    /// Whether the bootstrap address is a controller listener. It tells no brokers, so `call` does not work.
    pub fn is_controller_listener(&mut self) -> Result<bool, Failure> {
        Ok(!self.any()?.speaks::<MetadataRequest>())
    }

    /// Asks a controller listener for the controllers.
    pub fn controllers(&mut self) -> Result<Controllers, Failure> {
        let request = DescribeClusterRequest::default().with_endpoint_type(CONTROLLERS);
        let response = self.call_any(|_| request)?;
        check(|| "controllers".to_owned(), response.error_code, response.error_message.as_deref())?;
        let all = response.brokers.iter();
        let addresses = all.map(|it| (it.broker_id.0, address(&it.host, it.port as u16))).collect();
        Ok(Controllers { active: response.controller_id.0, addresses })
    }

    /// The node ids of the fenced brokers, which are in no metadata. Brokers before Kafka 4.0 do not tell them.
    pub fn fenced_brokers(&mut self) -> Result<Vec<i32>, Failure> {
        let response = self.call_any(|version| {
            DescribeClusterRequest::default().with_include_fenced_brokers(version >= FENCED_SINCE)
        })?;
        check(|| "brokers".to_owned(), response.error_code, response.error_message.as_deref())?;
        Ok(response.brokers.iter().filter(|it| it.is_fenced).map(|it| it.broker_id.0).collect())
    }

    /// Asks the node at this address, on a further connection.
    pub fn call_at<R: Request>(
        &self,
        address: &str,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Failure> {
        Ok(block_on(self.open(address)?.call(build))?)
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl Deref for Cluster {
    type Target = flowstone_client::Cluster<Sockets>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
