//! The Kafka client: API versions, authentication, metadata, retries, an idempotent producer and a fetcher.
//!
//! It does no I/O and reads no clock. A [`Connection`] needs a [`Socket`]: `flowstone-links` provides one
//! to the daemon and to the command. A [`Cluster`] opens its own connections
//! and waits between attempts, so it needs a [`Network`] too.

mod admin;
mod cluster;
mod connection;
mod error;
mod fetch;
mod isolation;
mod layout;
mod lineage;
mod listing;
mod logs;
pub mod mirror;
mod partitioner;
mod produce;
mod sasl;
mod share_groups;
#[cfg(test)]
mod tests;
pub mod topic_configs;

pub use admin::{Committed, Configs, GroupOffsets, NewTopic, TopicConfigs};
pub use cluster::{Cluster, LAYOUT_AGE_MAX, RETRY_EVERY};
pub use connection::{COMMAND_CLIENT_ID, Connection, MIRROR_CLIENT_ID, Software};
pub use error::{Error, check, code_name, is_retriable, refusal};
pub use fetch::{Fetched, Fetcher, OffsetReset};
pub use flowstone_plan::Acl;
pub use isolation::{AbortedTransactions, IsolationLevel};
pub use layout::{Broker, Partition, Topic, addresses};
pub use lineage::Lineage;
pub use listing::{ListedGroup, Listing};
pub use logs::batch_identity;
pub use partitioner::partition_of;
pub use produce::{Acks, Header, Outgoing, Producer};
pub use sasl::SaslError;

use std::time::Duration;

use bytes::Bytes;
use flowstone_types::Instant;

/// An open connection to a broker, after its TLS handshake. It applies its own time limits. An error is the reason
/// why the connection cannot be used any more.
pub trait Socket {
    /// Sends a frame with its length prefix. The request has no response.
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>>;

    /// Sends a frame with its length prefix. Returns the response without its length prefix.
    fn exchange(&self, frame: Bytes) -> impl Future<Output = Result<Bytes, String>>;
}

/// Opens connections, and provides the clock.
pub trait Network {
    /// The sockets of its connections.
    type Socket: Socket;

    /// Connects to `address` (host:port) and authenticates. `timeout` applies to that, and to each later request.
    fn connect(
        &self,
        address: &str,
        timeout: Duration,
    ) -> impl Future<Output = Result<Connection<Self::Socket>, Error>>;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;

    /// The monotonic clock.
    fn now(&self) -> Instant;

    /// The principals that a broker may derive from this client's credentials, the likeliest first.
    /// Fails while the credentials are unavailable.
    fn likely_principals(&self) -> impl Future<Output = Result<Vec<String>, Error>> {
        std::future::ready(Ok(vec!["User:ANONYMOUS".to_owned()]))
    }
}

/// Runs a future whose I/O never waits, as in a test, and returns its result.
pub fn at_once<T>(call: impl Future<Output = T>) -> T {
    use std::task::{Context, Poll, Waker};
    match std::pin::pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("this I/O never waits"),
    }
}
