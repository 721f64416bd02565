//! The TLS handshake of a connection.
//!
//! Its signatures take about a millisecond with an RSA key. They are computed beside the shard, a few at a time, so that
//! a shard goes on with its other connections while thousands of clients connect.

use crate::patience::within;
use crate::secured::Secured;
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Boxed, Buffer, Connection, PAGE_BYTES, now, offload_login};
use flowstone_tls::{RECORD_BYTES_MAX, Refusal, Session};
use std::io;
use std::time::Duration;
use thiserror::Error;

/// How long a handshake may wait for the peer, in all. The time until its turn does not count: otherwise, if many clients
/// came at once, all would be computed, and none would end in time.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Handshakes of one shard that are computed at a time.
const AT_ONCE: usize = 2;
/// After a refusal, what the peer still sends is read for this long. If the connection were closed at once, the kernel
/// would reset it, and the peer might not learn the reason.
const FAREWELL: Duration = Duration::from_millis(500);

/// Why a handshake has failed.
#[derive(Debug, Error)]
pub enum HandshakeError {
    /// The connection was closed or reset. Load balancers do this to see whether somebody listens.
    #[error("connection lost during the TLS handshake: {0}")]
    Lost(#[from] io::Error),
    /// It took too long.
    #[error("the peer's TLS handshake has stalled for {} s", HANDSHAKE_MAX.as_secs())]
    TimedOut,
    /// One of the two sides refused the other.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Limits how many handshakes are computed at a time. Each shard has one.
///
/// Begun handshakes do not wait behind those that begin: only `AT_ONCE` of the latter stand in the common queue.
pub struct Turns {
    beginning: Semaphore,
    all: Semaphore,
}

impl Default for Turns {
    fn default() -> Self {
        Self { beginning: Semaphore::new(AT_ONCE), all: Semaphore::new(AT_ONCE) }
    }
}

/// Performs the handshake.
pub fn perform<'a>(
    socket: &'a Connection,
    tls: &'a Secured,
    turns: &'a Turns,
) -> Boxed<'a, Result<(), HandshakeError>> {
    Box::pin(async move {
        let ended = talk(socket, tls, turns).await;
        if let Err(HandshakeError::Refused(_)) = &ended {
            within(FAREWELL, socket, read_on(socket)).await;
        }
        if ended.is_err() {
            socket.shutdown();
        }
        ended
    })
}

async fn talk(socket: &Connection, tls: &Secured, turns: &Turns) -> Result<(), HandshakeError> {
    let mut session = tls.take_session();
    let mut decrypted = Vec::new();
    let mut patience = Patience { socket, left: HANDSHAKE_MAX };
    let mut is_beginning = true;
    loop {
        let has_sent = patience.wait(send(socket, &mut session)).await??;
        if !session.is_handshaking() {
            tls.put_session(session, &decrypted);
            return Ok(());
        }
        let room = if socket.has_more() { RECORD_BYTES_MAX } else { PAGE_BYTES };
        let receive = socket.recv_upto(Buffer::with_capacity(room), room);
        let (received, buffer) = patience.wait(receive).await?;
        if received? == 0 {
            return Err(HandshakeError::Lost(io::ErrorKind::UnexpectedEof.into()));
        }
        let first = if is_beginning { Some(turns.beginning.acquire().await) } else { None };
        let turn = turns.all.acquire().await;
        // A peer that has left after a message of ours may have said why.
        if is_beginning && !has_sent && socket.traffic().peer_closed {
            return Err(HandshakeError::Lost(io::ErrorKind::ConnectionAborted.into()));
        }
        is_beginning = false;
        let step = offload_login(move || {
            let mut plain = Vec::new();
            let taken = session.receive(&buffer, &mut plain);
            (session, plain, taken)
        });
        let (taken, plain);
        (session, plain, taken) = step.await;
        drop((turn, first));
        decrypted.extend(plain);
        if let Err(refusal) = taken {
            let _ = patience.wait(send(socket, &mut session)).await; // It tells the peer why.
            return Err(refusal.into());
        }
    }
}

/// How long a peer may still be waited for.
struct Patience<'a> {
    socket: &'a Connection,
    left: Duration,
}

impl Patience<'_> {
    async fn wait<T>(&mut self, task: impl Future<Output = T>) -> Result<T, HandshakeError> {
        let began = now();
        let (value, is_late) = within(self.left, self.socket, task).await;
        self.left = self.left.saturating_sub(now().since(began));
        if is_late { Err(HandshakeError::TimedOut) } else { Ok(value) }
    }
}

/// Returns whether the session had anything to send.
async fn send(socket: &Connection, session: &mut Session) -> io::Result<bool> {
    let mut bytes = Vec::new();
    session.take_outgoing(&mut bytes);
    if bytes.is_empty() { Ok(false) } else { socket.send(vec![bytes.into()]).await.map(|()| true) }
}

/// Reads until the peer closes the connection.
async fn read_on(socket: &Connection) {
    let mut buffer = Buffer::with_capacity(PAGE_BYTES);
    loop {
        buffer.clear();
        let received;
        (received, buffer) = socket.recv(buffer).await;
        if !matches!(received, Ok(bytes) if bytes > 0) {
            return;
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use flowstone_runtime::sim::World;
    use flowstone_runtime::{Listener, connect, local, sleep, spawn};
    use flowstone_tls::{ClientTls, ServerTls, Settings};
    use flowstone_types::Timestamp;
    use std::net::SocketAddr;
    use std::rc::Rc;

    fn read(name: &str) -> io::Result<Vec<u8>> {
        let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tls/tests/golden/stores/");
        let content = std::fs::read_to_string(format!("{stores}{name}"))?;
        Ok(content.replace("TEST KEY", "PRIVATE KEY").into_bytes())
    }

    pub fn sides() -> (ServerTls, ClientTls) {
        let value = |key: &str| match key {
            "ssl.keystore.location" => Some("client.pem".to_owned()),
            "ssl.truststore.location" => Some("ca.pem".to_owned()),
            "ssl.endpoint.identification.algorithm" => Some(String::new()),
            _ => None,
        };
        let clock = || Timestamp(1_800_000_000_000);
        let settings = Settings { value: &value, read: &read, revocation_lists: &[], clock };
        (ServerTls::new(&settings, "").unwrap(), ClientTls::new(&settings, "").unwrap())
    }

    /// Thousands of clients that connect at once wait longer than a handshake may take.
    #[test]
    fn who_waits_for_a_turn_is_served_and_who_has_left_costs_nothing() {
        let (tls, to_server) = sides();
        let world = World::new(1);
        let server = world.machine("server");
        let client = world.machine("client");
        let address = SocketAddr::new(world.address(server), 9093);
        let (done, outcome) = local::oneshot();
        world.spawn_on(server, async move {
            let listener = Listener::bind(address).await.unwrap();
            let turns = Rc::new(Turns::default());
            let held = [turns.all.acquire().await, turns.all.acquire().await];
            let mut ends = Vec::new();
            for _ in 0..2 {
                let socket = listener.accept().await.unwrap();
                let turns = Rc::clone(&turns);
                let (said, end) = local::oneshot();
                let tls = Secured::new(tls.accept());
                spawn(async move { drop(said.send(perform(&socket, &tls, &turns).await)) });
                ends.push(end);
            }
            sleep(HANDSHAKE_MAX + Duration::from_secs(1)).await;
            drop(held);
            let stayed = ends.pop().unwrap().await.unwrap();
            let _ = done.send((ends.pop().unwrap().await.unwrap(), stayed));
        });
        world.spawn_on(client, async move {
            sleep(Duration::from_millis(1)).await;
            let leaves = connect(address).await.unwrap();
            let mut hello = Vec::new();
            to_server.connect("localhost").unwrap().take_outgoing(&mut hello);
            leaves.send(vec![hello.into()]).await.unwrap();
            sleep(Duration::from_secs(1)).await;
            drop(leaves);
            let stays = connect(address).await.unwrap();
            let session = Secured::new(to_server.connect("localhost").unwrap());
            // Its own patience is longer than that of this node.
            let mut session = session.take_session();
            send(&stays, &mut session).await.unwrap();
            while session.is_handshaking() {
                let (received, buffer) = stays.recv(Buffer::with_capacity(PAGE_BYTES)).await;
                assert!(received.unwrap() > 0);
                session.receive(&buffer, &mut Vec::new()).unwrap();
                send(&stays, &mut session).await.unwrap();
            }
            sleep(Duration::from_mins(1)).await;
        });
        let (left, stayed) = world.run(outcome).unwrap();
        assert!(
            matches!(&left, Err(HandshakeError::Lost(why)) if why.kind() == io::ErrorKind::ConnectionAborted),
            "{left:?}"
        );
        assert!(stayed.is_ok(), "{stayed:?}");
    }
}
