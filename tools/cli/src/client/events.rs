//! The I/O of `flowstone_client` on sockets that do not block, for commands with many requests under way.
//!
//! One thread runs one future, and polls it after each event. So timers and sockets need no wakers.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{poll_fn, ready};
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use flowstone_client::{Connection, Error, Network, Socket};
use flowstone_mirror::race;
use flowstone_tls::Session;
use flowstone_types::Instant;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use super::Security;
use super::connection::{NOT_KAFKA, RESPONSE_BYTES_MAX, connect, describe, host_of, log_in, lost};

const CLIENT_ID: &str = "flowstone-mirror";
/// TCP repeats its first packet ever more rarely. A new attempt finds a restored link sooner.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// After so long a silence, a further connection tests whether the link is cut or the broker is only slow.
const PROBED_AFTER: Duration = Duration::from_secs(2);
/// Bytes that are encrypted or decrypted at a time.
const TLS_BYTES: usize = 64 << 10;
/// Memory for a response is reserved up to this size. More is allocated as the bytes arrive.
const RESERVED_BYTES_MAX: usize = 16 << 20;
const PREFIX: usize = 4;

/// The sockets and timers of one thread.
pub struct Events {
    started: std::time::Instant,
    wires: RefCell<Vec<Weak<RefCell<Wire>>>>,
    /// The earliest timer that the last poll has waited for.
    next_timer: Cell<Instant>,
    /// The threads that connect or log in write to it.
    doorbell: Arc<OwnedFd>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Events {
    /// No sockets yet.
    pub fn new() -> io::Result<Rc<Self>> {
        Ok(Rc::new(Self {
            started: std::time::Instant::now(),
            wires: RefCell::default(),
            next_timer: Cell::new(Instant::NEVER),
            doorbell: Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?),
        }))
    }

    /// Runs a future that uses a [`Polled`] of these events.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let (waker, mut future) = (Waker::from(Arc::clone(&woken)), Box::pin(future));
        loop {
            self.next_timer.set(Instant::NEVER);
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            let is_woken = woken.0.swap(false, Ordering::Relaxed);
            self.wait(if is_woken { Instant(0) } else { self.next_timer.get() });
        }
    }

    /// Waits.
    pub async fn sleep(&self, duration: Duration) {
        let end = self.now().after(duration);
        poll_fn(|_| {
            self.next_timer.update(|next| next.min(end));
            if self.now() >= end { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn now(&self) -> Instant {
        Instant(0).after(self.started.elapsed())
    }

    /// Waits for the first event until `end`, and moves the bytes of all sockets that are ready.
    fn wait(&self, end: Instant) {
        self.wires
            .borrow_mut()
            .retain(|wire| wire.upgrade().is_some_and(|it| it.borrow().failure.is_none()));
        let wires: Vec<_> = self.wires.borrow().iter().filter_map(Weak::upgrade).collect();
        let ready: Vec<bool> = {
            let wires: Vec<_> = wires.iter().map(|wire| wire.borrow()).collect();
            let end = wires.iter().map(|wire| wire.deadline()).fold(end, Instant::min);
            let wait = end.max(self.now()).since(self.now()).min(Duration::from_mins(1));
            let mut fds: Vec<_> =
                wires.iter().map(|wire| PollFd::new(&wire.stream, wire.interest())).collect();
            fds.push(PollFd::new(&self.doorbell, PollFlags::IN));
            // After a signal, nothing is ready.
            let _ =
                poll(&mut fds, Some(&Timespec::try_from(wait).expect("it is at most a minute")));
            fds.iter().map(|fd| !fd.revents().is_empty()).collect()
        };
        if ready[wires.len()] {
            let _ = rustix::io::read(&self.doorbell, &mut [0; 8]);
        }
        for (wire, is_ready) in wires.iter().zip(ready) {
            let (mut wire, now) = (wire.borrow_mut(), self.now());
            if is_ready {
                wire.moved = now;
                let (received, sent) = (wire.receive(), wire.flush());
                wire.note(received.and(sent));
            } else if now >= wire.deadline() {
                wire.failure = Some("no answer in time".to_owned());
            }
        }
    }

    /// Runs work that blocks on a thread of its own.
    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = mpsc::channel();
        let doorbell = Arc::clone(&self.doorbell);
        std::thread::Builder::new().spawn(move || {
            drop(sender.send(work()));
            let _ = rustix::io::write(&doorbell, &1_u64.to_ne_bytes());
        })?;
        Ok(poll_fn(|_| receiver.try_recv().map_or(Poll::Pending, Poll::Ready)).await)
    }

    /// Looks up the name and connects.
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<TcpStream> {
        let (address, timeout) = (address.to_owned(), timeout.min(CONNECT_WITHIN));
        let stream = self.on_thread(move || connect(&address, timeout)).await??;
        stream.set_nonblocking(true)?;
        Ok(stream)
    }
}

/// Opens connections to one cluster.
#[derive(Clone)]
pub struct Polled {
    /// The thread's events.
    pub events: Rc<Events>,
    /// How the connections are secured.
    pub security: Security,
}

impl Network for Polled {
    type Socket = Pipeline;

    async fn connect(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<Connection<Pipeline>, Error> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::TimedOut => lost(address, "no answer in time".to_owned()),
            _ => lost(address, describe(&error)),
        };
        let wire = Rc::new(RefCell::new(Wire {
            stream: self.events.connect(address, timeout).await.map_err(failed)?,
            session: self.security.session(host_of(address)).map_err(failed)?,
            frames: VecDeque::new(),
            outgoing: Bytes::new(),
            incoming: Vec::new(),
            responses: BTreeMap::new(),
            asked: 0,
            answered: 0,
            moved: self.now(),
            timeout,
            failure: None,
        }));
        self.events.wires.borrow_mut().push(Rc::downgrade(&wire));
        let socket = Pipeline { wire, events: Rc::clone(&self.events) };
        let connection = Connection::new(socket, address, CLIENT_ID, CLIENT_ID).await?;
        let run = async |step| self.events.on_thread(step).await.map_err(|why| why.to_string())?;
        log_in(&connection, &self.security, run).await?;
        Ok(connection)
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.events.sleep(duration)
    }

    fn now(&self) -> Instant {
        self.events.now()
    }
}

/// A socket on which requests overlap. They are sent in the order of their first polls.
pub struct Pipeline {
    wire: Rc<RefCell<Wire>>,
    events: Rc<Events>,
}

impl Socket for Pipeline {
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>> {
        let mut wire = self.wire.borrow_mut();
        if wire.failure.is_none() {
            wire.frames.push_back(frame);
            let sent = wire.flush();
            wire.note(sent);
        }
        ready(wire.failure.clone().map_or(Ok(()), Err))
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        let number = {
            let mut wire = self.wire.borrow_mut();
            if wire.asked == wire.answered {
                wire.moved = self.events.now();
            }
            wire.asked += 1;
            wire.asked
        };
        if let Err(failure) = self.send(frame).await {
            self.events.next_timer.set(Instant(0)); // Earlier requests must learn of it too.
            return Err(failure);
        }
        let response = poll_fn(|_| {
            let mut wire = self.wire.borrow_mut();
            let response = wire.responses.remove(&number).map(Ok);
            response.or_else(|| wire.failure.clone().map(Err)).map_or(Poll::Pending, Poll::Ready)
        });
        race(response, async { Err(self.until_cut(number).await) }).await
    }
}

impl Pipeline {
    /// Ends the connection if its link is cut while this request is the oldest. TCP doubles its pauses, and would find
    /// the restored link up to half a timeout later than a new connection.
    async fn until_cut(&self, request: u64) -> String {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        loop {
            self.events.sleep(PROBED_AFTER).await;
            let (moved, peer, is_oldest) = {
                let wire = self.wire.borrow();
                (wire.moved, wire.stream.peer_addr(), request == wire.answered + 1)
            };
            if is_oldest
                && self.events.now().since(moved) >= PROBED_AFTER / 2
                && let Ok(peer) = peer
                && let Err(error) = self.events.connect(&peer.to_string(), CONNECT_WITHIN).await
                && matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
                && self.wire.borrow().moved == moved
            {
                self.events.next_timer.set(Instant(0)); // Later requests must learn of it too.
                return self.wire.borrow_mut().failure.insert("the link is cut".to_owned()).clone();
            }
        }
    }
}

struct Wire {
    stream: TcpStream,
    session: Option<Session>,
    /// Requests that wait, not encrypted yet.
    frames: VecDeque<Bytes>,
    /// The next bytes for the socket.
    outgoing: Bytes,
    /// The beginning of the next response.
    incoming: Vec<u8>,
    /// By the numbers of their requests, from 1.
    responses: BTreeMap<u64, Bytes>,
    asked: u64,
    answered: u64,
    /// When the socket was last ready. A large request on a slow link may take longer than `timeout`.
    moved: Instant,
    timeout: Duration,
    failure: Option<String>,
}

impl Wire {
    fn interest(&self) -> PollFlags {
        if self.outgoing.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT }
    }

    fn deadline(&self) -> Instant {
        if self.asked == self.answered { Instant::NEVER } else { self.moved.after(self.timeout) }
    }

    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            self.failure = Some(describe(&error));
            self.frames.clear();
        }
    }

    /// Sends until the socket is full.
    fn flush(&mut self) -> io::Result<()> {
        loop {
            if self.outgoing.is_empty() {
                self.outgoing = self.next_bytes()?;
            }
            if self.outgoing.is_empty() {
                return Ok(());
            }
            match self.stream.write(&self.outgoing) {
                Ok(written) => self.outgoing.advance(written),
                Err(error) => return unless_blocked(error),
            }
        }
    }

    fn next_bytes(&mut self) -> io::Result<Bytes> {
        let Some(session) = &mut self.session else {
            return Ok(self.frames.pop_front().unwrap_or_default());
        };
        if !session.is_handshaking()
            && let Some(frame) = self.frames.front_mut()
        {
            let part = frame.split_to(frame.len().min(TLS_BYTES));
            session.send(&[IoSlice::new(&part)]).map_err(io::Error::other)?;
            self.frames.pop_front_if(|frame| frame.is_empty());
        }
        let mut encrypted = Vec::new();
        session.take_outgoing(&mut encrypted);
        Ok(encrypted.into())
    }

    /// Receives until the socket is empty.
    fn receive(&mut self) -> io::Result<()> {
        loop {
            let missing = self.take_responses()?;
            self.incoming.reserve(missing.min(RESERVED_BYTES_MAX));
            let received = match &mut self.session {
                None => (&self.stream).take(missing as u64).read_to_end(&mut self.incoming),
                Some(session) => {
                    let mut encrypted = vec![0; TLS_BYTES];
                    self.stream.read(&mut encrypted).and_then(|count| {
                        session
                            .receive(&encrypted[..count], &mut self.incoming)
                            .map_err(io::Error::other)?;
                        Ok(count)
                    })
                }
            };
            match received {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) => return unless_blocked(error),
            }
        }
    }

    /// Takes the whole responses out of `incoming`. Returns how many bytes the next one lacks, or its prefix.
    fn take_responses(&mut self) -> io::Result<usize> {
        while let Some(prefix) = self.incoming.first_chunk::<PREFIX>() {
            let length = u32::from_be_bytes(*prefix) as usize;
            if length > RESPONSE_BYTES_MAX || self.answered == self.asked {
                return Err(io::Error::other(NOT_KAFKA));
            }
            if self.incoming.len() < PREFIX + length {
                return Ok(PREFIX + length - self.incoming.len());
            }
            let rest = self.incoming.split_off(PREFIX + length);
            let frame = Bytes::from(std::mem::replace(&mut self.incoming, rest));
            self.answered += 1;
            self.responses.insert(self.answered, frame.slice(PREFIX..));
        }
        Ok(PREFIX - self.incoming.len())
    }
}

fn unless_blocked(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::WouldBlock { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::TcpListener;
    use std::path::Path;

    use super::*;

    const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

    async fn accept(events: &Events, listener: &TcpListener) -> TcpStream {
        listener.set_nonblocking(true).unwrap();
        loop {
            match listener.accept() {
                Ok((stream, _)) => return stream,
                Err(_) => events.sleep(Duration::from_millis(1)).await,
            }
        }
    }

    /// The token endpoint answers on the thread of the events, so a login that blocks this thread gets no answer.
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
        let (events, security) =
            (Events::new().unwrap(), Security::of(&keys, Path::new("")).unwrap());
        let network = Polled { events: Rc::clone(&events), security };
        let address = broker.local_addr().unwrap().to_string();
        let login =
            async { network.connect(&address, Duration::from_mins(1)).await.err().unwrap() };
        let servers = async {
            let (mut of_broker, mut header) = (accept(&events, &broker).await, [0; 12]);
            let of_broker = events.on_thread(move || {
                of_broker.read_exact(&mut header).unwrap();
                let no_apis = [&[0, 0, 0, 12], &header[8..], &[0, 0, 1, 0, 0, 0, 0, 0]].concat();
                of_broker.write_all(&no_apis).unwrap();
                of_broker
            });
            let _open = of_broker.await.unwrap();
            let mut of_issuer = accept(&events, &issuer).await;
            of_issuer.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").unwrap();
            pending().await
        };
        let failure = events.run(race(login, servers)).to_string();
        assert!(failure.contains("the token endpoint answered with status 401"), "{failure}");
    }
}
