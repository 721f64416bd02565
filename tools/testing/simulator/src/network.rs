//! The I/O of `flowstone_client` in the simulator, on the daemon's own pipelined connections.

use std::time::Duration;

use bytes::Bytes;
use flowstone_client::{Connection, Error, Network, Socket};
use flowstone_links::Open;
use flowstone_runtime::{connect, deadline, now, sleep};
use flowstone_transport::Stream;
use flowstone_types::Instant;

const LATE: &str = "no answer in time";

/// Connects from the machine whose task calls it.
#[derive(Clone, Copy)]
pub(crate) struct Simulated;

/// A connection with a time limit for each request.
pub(crate) struct Timed(Open, Duration);

impl Network for Simulated {
    type Socket = Timed;

    async fn connect(&self, address: &str, timeout: Duration) -> Result<Connection<Timed>, Error> {
        let lost = |cause: String| Error::Unreachable { address: address.to_owned(), cause };
        let socket = deadline(
            now().after(timeout),
            connect(address.parse().expect("brokers have IP addresses")),
        )
        .await;
        let socket = socket
            .ok_or_else(|| lost(LATE.to_owned()))?
            .map_err(|error| lost(error.to_string()))?;
        Connection::new(
            Timed(Open::new(Stream::plain(socket)), timeout),
            address,
            flowstone_client::COMMAND_CLIENT_ID,
            flowstone_client::Software { name: "simulator", version: "1.0.0" },
        )
        .await
    }

    async fn sleep(&self, duration: Duration) {
        sleep(duration).await;
    }

    fn now(&self) -> Instant {
        now()
    }
}

impl Socket for Timed {
    async fn send(&self, frame: Bytes) -> Result<(), String> {
        self.0.send(frame).await
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        deadline(now().after(self.1), self.0.exchange(frame)).await.unwrap_or_else(|| {
            self.0.close(LATE);
            Err(LATE.to_owned())
        })
    }
}
