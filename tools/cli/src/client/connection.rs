//! The I/O of `flowstone_client` on blocking sockets. They also work on a host without io_uring.

use std::cell::RefCell;
use std::future::ready;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::{Error, Network, SaslError, block_on};
use flowstone_types::Instant;

use super::socket::Socket;
use super::{CLIENT_ID, Security};
use crate::failure::Failure;

/// Maximum size of a response; whatever says more is no Kafka broker.
pub const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// Why such a response is refused.
pub const NOT_KAFKA: &str = "its answer is not Kafka's protocol (a TLS or HTTP port?)";

/// A connection to a broker. Its calls run in [`block_on`].
pub type Connection = flowstone_client::Connection<Frames>;

/// Opens blocking connections.
pub struct Tcp {
    security: Security,
    started: std::time::Instant,
}

impl Tcp {
    /// Its connections are secured in this way.
    pub fn new(security: Security) -> Self {
        Self { security, started: std::time::Instant::now() }
    }
}

impl Network for Tcp {
    type Socket = Frames;

    fn connect(
        &self,
        address: &str,
        timeout: Duration,
    ) -> impl Future<Output = Result<Connection, Error>> {
        let security = &self.security;
        let stream = connect(address, timeout).and_then(|stream| secure(stream, address, security));
        let stream = stream.map_err(|error| lost(address, describe(&error)));
        ready(stream.and_then(|stream| begin(stream, address, security)))
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        std::thread::sleep(duration);
        ready(())
    }

    fn now(&self) -> Instant {
        Instant(0).after(self.started.elapsed())
    }
}

/// A socket that carries Kafka's frames.
pub struct Frames(RefCell<Socket>);

impl Frames {
    /// The socket, for `bench`, which drives it itself. Connections with TLS are refused.
    pub fn into_stream(self) -> Result<TcpStream, Failure> {
        match self.0.into_inner() {
            Socket::Plain(stream) => Ok(stream),
            Socket::Secured(_) => {
                let text = "flowstone bench measures plaintext listeners only";
                Err(Failure::Usage(text.to_owned()))
            }
        }
    }
}

impl flowstone_client::Socket for Frames {
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>> {
        ready(self.0.borrow_mut().write_all(&frame).map_err(|error| describe(&error)))
    }

    fn exchange(&self, frame: Bytes) -> impl Future<Output = Result<Bytes, String>> {
        let mut socket = self.0.borrow_mut();
        let response = socket.write_all(&frame).and_then(|()| read_frame(&mut socket));
        ready(response.map_err(|error| describe(&error)))
    }
}

/// Waits longer for responses than for the connection: a JoinGroup takes as long as the group's rebalance.
pub fn wait_up_to(connection: &Connection, timeout: Duration) -> Result<(), Error> {
    let set = connection.socket().0.borrow().stream().set_read_timeout(Some(timeout));
    set.map_err(|error| lost(connection.address(), describe(&error)))
}

/// Asks for the API versions and authenticates, on a socket that is connected and secured.
pub fn begin(socket: Socket, address: &str, security: &Security) -> Result<Connection, Error> {
    let frames = Frames(RefCell::new(socket));
    let connection = block_on(Connection::new(frames, address, CLIENT_ID, CLIENT_ID))?;
    block_on(log_in(&connection, security, async |step| step()))?;
    Ok(connection)
}

/// The next message of a login, or `None` after the last.
type NextMessage = Result<Option<Vec<u8>>, String>;

/// Authenticates, if the client has an account. `run` runs each step, which may wait for a token endpoint or a KDC.
pub async fn log_in(
    connection: &flowstone_client::Connection<impl flowstone_client::Socket>,
    security: &Security,
    run: impl AsyncFn(Box<dyn FnOnce() -> NextMessage + Send>) -> NextMessage,
) -> Result<(), Error> {
    let Some(account) = security.account() else { return Ok(()) };
    let address = connection.address();
    let what = || format!("authentication of {account} at {address}");
    let impossible = |why: String| Error::Invalid(format!("{} cannot begin: {why}", what()));
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let conversation = Arc::new(Mutex::new(security.converse(account, host)));
    let answer = async |message: Bytes| {
        let conversation = Arc::clone(&conversation);
        run(Box::new(move || conversation.lock().expect("no step panics").answer(&message))).await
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
pub fn lost(address: &str, cause: String) -> Error {
    Error::Unreachable { address: address.to_owned(), cause }
}

/// Reads one frame, without its length.
fn read_frame(stream: &mut Socket) -> io::Result<Bytes> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix)?;
    let length = usize::try_from(i32::from_be_bytes(prefix)).unwrap_or(usize::MAX);
    if length > RESPONSE_BYTES_MAX {
        return Err(io::Error::other(NOT_KAFKA));
    }
    let mut frame = Vec::new();
    stream.take(length as u64).read_to_end(&mut frame)?;
    if frame.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(frame.into())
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
    use rustix::net::{self, AddressFamily, SocketType};
    use std::net::{SocketAddr, TcpListener};

    fn open(address: &str) -> Result<Connection, Failure> {
        Ok(block_on(Tcp::new(Security::default()).connect(address, Duration::from_mins(2)))?)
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
