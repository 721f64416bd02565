//! Opens connections to brokers: the `Network` of `flowstone_client`.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::{Error, Network, SaslError};
use flowstone_types::Instant;

use super::pipeline::Pipeline;
use super::socket::Socket;
use super::wire::Wire;
use super::{Events, Security, block_on};

/// Why a response is refused that is too long, or that nobody has asked for.
pub const NOT_KAFKA: &str = "its answer is not Kafka's protocol (a TLS or HTTP port?)";

/// A connection to a broker. Its calls run in its [`Events`].
pub type Connection = flowstone_client::Connection<Pipeline>;

/// Opens connections to one cluster.
#[derive(Clone)]
pub struct Polled {
    /// The thread's events.
    pub events: Rc<Events>,
    /// How the connections are secured.
    pub security: Security,
}

impl Polled {
    /// The calls of its connections run in [`block_on`].
    pub fn of_thread(security: Security) -> Self {
        Self { events: Events::of_thread(), security }
    }

    /// Asks for the API versions and authenticates.
    async fn begin(&self, wire: io::Result<Wire>, address: &str) -> Result<Connection, Error> {
        let role = self.events.role;
        let wire = wire.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => lost(address, role.no_answer().to_owned()),
            _ => lost(address, describe(&error)),
        })?;
        let (socket, id) = (Pipeline::new(&self.events, wire), role.client_id());
        let connection = Connection::new(socket, address, id, id).await?;
        log_in(&connection, self).await?;
        Ok(connection)
    }
}

impl Network for Polled {
    type Socket = Pipeline;

    async fn connect(&self, address: &str, timeout: Duration) -> Result<Connection, Error> {
        if let Some(cause) = self.events.avoided.borrow().get(address) {
            return Err(Error::Invalid(format!("the broker cannot be reached: {cause}")));
        }
        let stream = self.events.connect(address, timeout).await;
        let wire =
            stream.and_then(|it| Wire::new(it, self.security.session(host_of(address))?, timeout));
        Box::pin(self.begin(wire, address)).await
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.events.sleep(duration)
    }

    fn now(&self) -> Instant {
        self.events.now()
    }
}

/// Waits longer for responses than for the connection: a JoinGroup takes as long as the group's rebalance.
pub fn wait_up_to(connection: &Connection, timeout: Duration) -> Result<(), Error> {
    connection.socket().set_timeout(timeout).map_err(|cause| lost(connection.address(), cause))
}

/// The last step after [`connect`] and [`secure`], for a caller that tells their failures apart.
pub fn begin(socket: Socket, address: &str, security: &Security) -> Result<Connection, Error> {
    let (stream, session) = socket.into_parts();
    let timeout = stream.read_timeout();
    let wire = timeout.and_then(|it| Wire::new(stream, session, it.expect("`connect` has set it")));
    block_on(Polled::of_thread(security.clone()).begin(wire, address))
}

/// Authenticates, if the client has an account. Each step has a thread, because it may wait for a token endpoint or a KDC.
async fn log_in(
    connection: &Connection,
    Polled { events, security }: &Polled,
) -> Result<(), Error> {
    let Some(account) = security.account() else { return Ok(()) };
    let address = connection.address();
    let what = || format!("authentication of {account} at {address}");
    let impossible = |why: String| Error::Invalid(format!("{} cannot begin: {why}", what()));
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let conversation = Arc::new(Mutex::new(security.converse(account, host)));
    let answer = async |message: Bytes| {
        let conversation = Arc::clone(&conversation);
        let step = move || conversation.lock().expect("no step panics").answer(&message);
        events.on_thread(step).await.map_err(|why| why.to_string())?
    };
    let first = answer(Bytes::new()).await.map_err(impossible)?.expect("the client begins");
    let session = connection.authenticate(account.mechanism(), first, answer).await;
    session.map(drop).map_err(|error| match error {
        SaslError::Call(error) => error,
        SaslError::Handshake { code, .. } => Error::Refused { what: what(), code, message: None },
        SaslError::Refused { code, message } => Error::Refused { what: what(), code, message },
        SaslError::Mechanism(why) => lost(address, why),
    })
}

/// The error of a connection that cannot be used.
fn lost(address: &str, cause: String) -> Error {
    Error::Unreachable { address: address.to_owned(), cause }
}

/// Secures a connection to `address`, as far as its client has TLS.
pub fn secure(stream: TcpStream, address: &str, security: &Security) -> io::Result<Socket> {
    security.secure(stream, host_of(address))
}

/// The host of host:port, as certificates name it.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Connects to host:port.
pub fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for candidate in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&candidate, timeout) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Why there is no answer.
pub const NO_ANSWER: &str = "no answer in time (--timeout)";

/// A listener with TLS or SASL does this to a client without them.
pub const CLOSED: &str = "it closed the connection";

/// Why a connection failed.
pub fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => CLOSED.to_owned(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => NO_ANSWER.to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Failure;
    use rustix::net::{self, AddressFamily, SocketType};
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};

    fn open(address: &str) -> Result<Connection, Failure> {
        Ok(block_on(
            Polled::of_thread(Security::default()).connect(address, Duration::from_mins(2)),
        )?)
    }

    fn open_against(answer: &'static [u8]) -> Failure {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut some = [0; 64];
            let _ = stream.read(&mut some).unwrap();
            stream.write_all(answer).unwrap();
        });
        let failure = open(&address).err().unwrap();
        server.join().unwrap();
        failure
    }

    #[test]
    fn what_is_no_broker_is_said_so() {
        let closed = open_against(b"");
        assert!(closed.to_string().contains("closed the connection"), "{closed}");
        assert!(closed.to_string().contains("may need TLS or SASL"), "{closed}");
        let http = open_against(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        assert!(http.to_string().contains("not Kafka's protocol"), "{http}");
        assert_eq!(http.status(), 3);
    }

    #[test]
    fn nobody_there_is_said_so() {
        // The socket keeps its port, and does not listen.
        let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let free = SocketAddr::try_from(net::getsockname(&socket).unwrap()).unwrap().to_string();
        let failure = open(&free).err().unwrap();
        assert!(
            failure.to_string().contains(&format!("{free} cannot be reached: connection refused"))
        );
    }
}
