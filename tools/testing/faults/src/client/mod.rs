//! A blocking client of the broker's wire protocol, for what scenarios ask and for what they do wrong.
//!
//! Separate from `flowstone_client::Connection`, which begins with ApiVersions and waits for each response. Here a scenario
//! chooses every frame and its version, may send several requests before it reads, and may connect to a paused broker.
//!
//! The errors are those of `flowstone_client`. [`Error::Refused`] is the broker's answer. After [`Error::Unreachable`] or
//! [`Error::Malformed`], the outcome is unknown.
//!
//! Invariant: nothing waits longer than its time limit.

pub mod cluster;
mod configs;
mod members;
mod raw;
mod requests;
mod topics;

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use flowstone_client::Error;
use flowstone_wire::ErrorCode;
use flowstone_wire::client::{Request, correlation_id, decode, encode};

pub use configs::{Configured, configs, set_config};
pub use members::{heartbeat_answer, join_group, send_heartbeat};
pub use raw::{Answer, Raw, header};
pub use requests::{
    FETCH_VERSION, PRODUCE_VERSION, Placement, Produced, Wanted, accept_existing, code, commit,
    committed, create_placed, create_topic, fetch, fetch_in_epoch, fetch_request, find_coordinator,
    init_producer, now, plain_batch, produce, produce_request, produce_requests, produced,
    produced_all,
};
pub use topics::{EARLIEST, delete_topic, offset_for_time, offsets, topic_names};

/// How long a broker that is well may take for an answer, on a slow machine.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The same for what is much work.
pub const MUCH_WITHIN: Duration = Duration::from_mins(1);

/// The error code of a topic or a resource that a response leaves out.
const LEFT_OUT: i16 = ErrorCode::UnknownServerError.number();

/// A connection that sends requests and decodes their answers.
pub struct Client {
    raw: Raw,
    address: SocketAddr,
    time_limit: Duration,
    correlation_id: i32,
}

impl Client {
    /// Connects; `time_limit` is for this and for each answer.
    pub fn connect(address: SocketAddr, time_limit: Duration) -> Result<Self, Error> {
        let raw = Raw::connect(address, time_limit).map_err(|error| lost(address, &error))?;
        Ok(Self { raw, address, time_limit, correlation_id: 0 })
    }

    /// Over a connection to `address` that was made elsewhere.
    pub fn over(stream: TcpStream, address: SocketAddr, time_limit: Duration) -> Self {
        Self { raw: Raw::from(stream), address, time_limit, correlation_id: 0 }
    }

    /// The broker's address.
    pub const fn peer(&self) -> SocketAddr {
        self.address
    }

    /// Sends a request without waiting for its answer; returns its number.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> Result<i32, Error> {
        self.correlation_id += 1;
        let frame = encode(request, version, self.correlation_id, Some("faults"));
        let frame = frame.expect("a request that its version can say");
        self.raw.send(&frame, self.time_limit).map_err(|error| lost(self.address, &error))?;
        Ok(self.correlation_id)
    }

    /// The answer to the request of this number, which is the oldest unanswered one.
    pub fn receive<R: Request>(&mut self, version: i16, number: i32) -> Result<R::Response, Error> {
        let until = Instant::now() + self.time_limit;
        let frame = self.raw.frame(until).map_err(|error| lost(self.address, &error))?;
        let malformed = |cause| Error::Malformed { address: self.address.to_string(), cause };
        let found = correlation_id(&frame);
        if found != Some(number) {
            return Err(malformed(format!("it answered request {found:?}, not {number}")));
        }
        decode::<R>(version, frame).map_err(|error| malformed(error.to_string()))
    }

    /// Sends a request and waits for its answer. After an error the connection is of no more use.
    pub fn ask<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response, Error> {
        let number = self.send(version, request)?;
        self.receive::<R>(version, number)
    }
}

fn lost(address: SocketAddr, error: &std::io::Error) -> Error {
    Error::Unreachable { address: address.to_string(), cause: error.to_string() }
}
