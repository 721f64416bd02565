//! Opens connections to brokers: the `Network` of `flowstone_client`, on the daemon's runtime and links.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use flowstone_client::{Error, Network, SaslError, Socket};
use flowstone_links::LoginError;
use flowstone_runtime::{now, offload_remote, sleep};
use flowstone_transport::Stream;
use flowstone_types::Instant;

use super::Security;
use super::timed::{NO_ANSWER, Role, Timed, in_time};

/// A connection to a broker.
pub type Connection = flowstone_client::Connection<Timed>;

thread_local! {
    /// See [`avoid`].
    static AVOIDED: RefCell<BTreeMap<String, String>> = RefCell::default();
}

/// From now on, a connection of this thread's commands to one of these addresses fails at once with its cause, and is not retried.
pub fn avoid(causes: BTreeMap<String, String>) {
    AVOIDED.set(causes);
}

/// Opens connections to one cluster.
#[derive(Clone)]
pub struct Sockets {
    role: Role,
    /// How the connections are secured.
    pub security: Security,
}

impl Sockets {
    /// For a command, which waits for as long as `--timeout` says.
    pub const fn of_command(security: Security) -> Self {
        Self { role: Role::Command, security }
    }

    /// For a mirror, which gives up on a cut link early.
    pub const fn of_mirror(security: Security) -> Self {
        Self { role: Role::Mirror, security }
    }

    /// The first step of a connection: looks up the host, and connects to the first of its addresses that accepts.
    pub async fn dial(
        &self,
        address: &str,
        timeout: Duration,
    ) -> io::Result<flowstone_runtime::Connection> {
        let mut last = io::Error::other("the name has no address");
        for candidate in look_up(address).await? {
            match self.role.connect(candidate, timeout).await {
                Ok(socket) => return Ok(socket),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The second step: the TLS handshake, if the client has TLS.
    pub async fn secure(
        &self,
        socket: flowstone_runtime::Connection,
        address: &str,
        timeout: Duration,
    ) -> io::Result<Stream> {
        in_time(timeout, self.security.links().secure(socket, host_of(address))).await
    }

    /// The last step: asks for the API versions, and authenticates.
    pub async fn begin(
        &self,
        stream: Stream,
        address: &str,
        timeout: Duration,
    ) -> Result<Connection, Error> {
        self.begin_on(Timed::new(stream, self.role, timeout), address).await
    }

    /// The same on any socket.
    pub async fn begin_on<S: Socket>(
        &self,
        socket: S,
        address: &str,
    ) -> Result<flowstone_client::Connection<S>, Error> {
        let id = self.role.client_id();
        let software =
            flowstone_client::Software { name: id, version: flowstone_runtime::version::current() };
        let connection = flowstone_client::Connection::new(socket, address, id, software).await?;
        let Some(account) = self.security.account() else { return Ok(connection) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let Err(error) = self.security.links().log_in(&connection, account, host).await else {
            return Ok(connection);
        };
        let what = format!("authentication of {account} at {address}");
        Err(match error {
            LoginError::CannotBegin(why) => Error::Invalid(format!("{what} cannot begin: {why}")),
            LoginError::Sasl(SaslError::Call(error)) => error,
            LoginError::Sasl(SaslError::Handshake { code, .. }) => {
                Error::Refused { what, code, message: None }
            }
            LoginError::Sasl(SaslError::Refused { code, message }) => {
                Error::Refused { what, code, message }
            }
            LoginError::Sasl(SaslError::Mechanism(why)) => lost(address, why),
        })
    }
}

impl Network for Sockets {
    type Socket = Timed;

    async fn connect(&self, address: &str, timeout: Duration) -> Result<Connection, Error> {
        if self.role == Role::Command
            && let Some(cause) = AVOIDED.with_borrow(|avoided| avoided.get(address).cloned())
        {
            return Err(Error::Invalid(format!("the broker cannot be reached: {cause}")));
        }
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::TimedOut => lost(address, self.role.no_answer().to_owned()),
            _ => lost(address, describe(&error)),
        };
        let socket = self.dial(address, timeout).await.map_err(failed)?;
        let stream = Box::pin(self.secure(socket, address, timeout)).await.map_err(failed)?;
        Box::pin(self.begin(stream, address, timeout)).await
    }

    async fn sleep(&self, duration: Duration) {
        sleep(duration).await;
    }

    fn now(&self) -> Instant {
        now()
    }

    async fn likely_principals(&self) -> Result<Vec<String>, Error> {
        let principals = Box::pin(self.security.likely_principals()).await;
        principals.map_err(|why| lost("the identity provider", why))
    }
}

/// Waits longer for responses than for the connection: a JoinGroup takes as long as the group's rebalance.
pub fn wait_up_to(connection: &Connection, timeout: Duration) -> Result<(), Error> {
    connection.socket().set_timeout(timeout).map_err(|cause| lost(connection.address(), cause))
}

/// Why a connection of a command has failed.
pub fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => NO_ANSWER.to_owned(),
        _ => flowstone_links::describe(error),
    }
}

/// The error of a connection that cannot be used.
fn lost(address: &str, cause: String) -> Error {
    Error::Unreachable { address: address.to_owned(), cause }
}

/// The host of host:port, as certificates name it.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let address = address.to_owned();
    offload_remote(move || address.to_socket_addrs().map(Iterator::collect)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Failure;
    use flowstone_mirror::race;
    use flowstone_runtime::{block_on, offload};
    use rustix::net::{self, AddressFamily, SocketType};
    use std::future::pending;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::path::Path;

    fn open(address: &str) -> Result<Connection, Failure> {
        Ok(block_on(
            Sockets::of_command(Security::default()).connect(address, Duration::from_mins(2)),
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

    const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

    async fn accept(listener: &TcpListener) -> TcpStream {
        listener.set_nonblocking(true).unwrap();
        loop {
            match listener.accept() {
                Ok((stream, _)) => return stream,
                Err(_) => sleep(Duration::from_millis(1)).await,
            }
        }
    }

    /// The token endpoint answers on the thread of the login, so a login that blocks this thread gets no answer.
    #[test]
    fn other_work_goes_on_while_a_login_waits_for_its_token() {
        let [broker, issuer] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let module = format!("{PACKAGE}.OAuthBearerLoginModule required");
        let keys = [
            ("security.protocol", "SASL_PLAINTEXT".to_owned()),
            ("sasl.mechanism", "OAUTHBEARER".to_owned()),
            ("sasl.jaas.config", format!("{module} clientId=a clientSecret=b;")),
            (
                "sasl.login.callback.handler.class",
                format!("{PACKAGE}.OAuthBearerLoginCallbackHandler"),
            ),
            (
                "sasl.oauthbearer.token.endpoint.url",
                format!("http://{}", issuer.local_addr().unwrap()),
            ),
        ];
        let keys = keys.map(|(key, value)| (key.to_owned(), value)).into();
        let network = Sockets::of_mirror(Security::of(&keys, Path::new("")).unwrap());
        let address = broker.local_addr().unwrap().to_string();
        let login =
            async { network.connect(&address, Duration::from_mins(1)).await.err().unwrap() };
        let servers = async {
            let mut of_broker = accept(&broker).await;
            let mut header = [0; 12];
            let of_broker = offload(move || {
                of_broker.read_exact(&mut header).unwrap();
                let no_apis = [&[0, 0, 0, 12], &header[8..], &[0, 0, 1, 0, 0, 0, 0, 0]].concat();
                of_broker.write_all(&no_apis).unwrap();
                of_broker
            });
            let _open = of_broker.await;
            let mut of_issuer = accept(&issuer).await;
            of_issuer.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").unwrap();
            pending().await
        };
        let failure = block_on(race(login, servers)).to_string();
        assert!(failure.contains("the token endpoint answered with status 401"), "{failure}");
    }
}
