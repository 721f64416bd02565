//! The time limits of a connection to a broker.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Socket;
use flowstone_links::{IN_FLIGHT_MAX, Open};
use flowstone_mirror::race;
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Connection, connect, deadline, now, sleep};
use flowstone_transport::Stream;

/// Why a command has no answer.
pub const NO_ANSWER: &str = "no answer in time (--timeout)";

/// TCP repeats its first packet ever more rarely. A mirror's new attempt finds a restored link sooner.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// After so long a silence, a mirror tests with a further connection whether the link is cut or the broker is only slow.
const PROBED_AFTER: Duration = Duration::from_secs(2);
/// Within this time, the connection's task notices the bytes that have arrived.
const RECEIVE_TIME: Duration = Duration::from_millis(10);

/// Who uses a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It waits for as long as `--timeout` says.
    Command,
    /// It tries again without end, so it gives up on a cut link early.
    Mirror,
}

impl Role {
    pub(super) const fn client_id(self) -> &'static str {
        match self {
            Self::Command => super::CLIENT_ID,
            Self::Mirror => flowstone_client::MIRROR_CLIENT_ID,
        }
    }

    /// Why a request has timed out.
    pub(super) const fn no_answer(self) -> &'static str {
        match self {
            Self::Command => NO_ANSWER,
            Self::Mirror => "no answer in time",
        }
    }

    pub(super) async fn connect(self, to: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        let timeout = match self {
            Self::Command => timeout,
            Self::Mirror => timeout.min(CONNECT_WITHIN),
        };
        in_time(timeout, connect(to)).await
    }
}

/// Runs a step of opening a connection. After `timeout`, the step is dropped with its connection.
pub(super) async fn in_time<T>(
    timeout: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    deadline(now().after(timeout), step)
        .await
        .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}

/// A socket that fails once a request has made no progress for its timeout. A large request on a slow link may take longer.
pub struct Timed {
    open: Open,
    role: Role,
    timeout: Cell<Duration>,
    in_flight: Semaphore,
    /// Held by the one request that tests the link.
    probing: Semaphore,
}

impl Socket for Timed {
    /// Waits until the kernel has the frame, because the command may end right afterwards.
    async fn send(&self, frame: Bytes) -> Result<(), String> {
        let _permit = self.in_flight.acquire().await;
        self.open.send(frame).await?;
        self.while_progressing(self.open.flush()).await
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        let _permit = self.in_flight.acquire().await;
        let response = self.while_progressing(self.open.exchange(frame));
        match self.role {
            Role::Command => response.await,
            Role::Mirror => race(response, async { Err(self.until_cut().await) }).await,
        }
    }
}

impl Timed {
    pub(super) fn new(stream: Stream, role: Role, timeout: Duration) -> Self {
        Self {
            open: Open::new(stream),
            role,
            timeout: Cell::new(timeout),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
            probing: Semaphore::new(1),
        }
    }

    /// Changes how long a response may take. Fails if the connection has ended.
    pub(super) fn set_timeout(&self, timeout: Duration) -> Result<(), String> {
        self.timeout.set(timeout);
        self.open.ended().map_or(Ok(()), Err)
    }

    async fn while_progressing<T>(
        &self,
        step: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let mut step = pin!(step);
        let mut until = now().after(self.timeout.get());
        loop {
            if let Some(outcome) = deadline(until, &mut step).await {
                return outcome;
            }
            // If this process was suspended, the response may wait in the kernel.
            if let Some(outcome) = deadline(now().after(RECEIVE_TIME), &mut step).await {
                return outcome;
            }
            until = self.open.last_progress().after(self.timeout.get());
            if until <= now() {
                return Err(self.close(self.role.no_answer()));
            }
        }
    }

    /// Ends the connection once its link is cut. TCP doubles its pauses, and would find the restored link up to half a
    /// timeout later than a new connection.
    async fn until_cut(&self) -> String {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        let _probing = self.probing.acquire().await;
        loop {
            sleep(PROBED_AFTER).await;
            let silent_since = now().before(PROBED_AFTER / 2);
            if self.open.last_progress() <= silent_since
                && let Err(error) = self.role.connect(self.open.peer(), Duration::MAX).await
                && matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
                && self.open.last_progress() <= silent_since
            {
                return self.close("the link is cut");
            }
        }
    }

    /// Later requests fail for the same reason.
    fn close(&self, why: &str) -> String {
        self.open.close(why);
        why.to_owned()
    }
}
