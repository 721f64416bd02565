//! One open connection: requests go out in order, and their responses come back in the same order.
//!
//! Two tasks do the I/O: callers only wait for local queues, so they may give up at any time.

use bytes::{Buf, Bytes};
use flowstone_client::Socket;
use flowstone_runtime::local::{self, Notify, Queue};
use flowstone_runtime::{Buffer, now, spawn, turn_began};
use flowstone_transport::Stream;
use flowstone_types::Instant;
use flowstone_wire::frame::PREFIX_LEN;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

/// Maximum number of requests that wait for a response. Callers are a few tasks with one or two requests each.
pub const IN_FLIGHT_MAX: usize = 64;
/// Maximum size of a response: records of `replica.fetch.response.max.bytes`, with one batch of any size.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// Maximum size of the first response, which is that to ApiVersions. The bytes `HTTP` are a larger length.
const FIRST_RESPONSE_BYTES_MAX: usize = 1 << 30;
/// A larger request is sent in parts of this size, so that its progress is known.
const SEND_BYTES: usize = 64 << 10;
/// A receive that waits for a response has this size: a page. Most responses fit, with their length.
const STAGED_BYTES: usize = 4 << 10;
/// The first buffer of a larger response has at most this size. It grows as the bytes arrive.
const RECEIVE_BYTES: usize = 1 << 20;
/// A buffer that was filled is replaced by one that is larger by this factor.
const GROWTH: usize = 4;

/// Why a connection has ended that the peer has closed. A listener with TLS or SASL does this to a client without them.
pub const CLOSED: &str = "it closed the connection";
/// Why a connection has ended whose response is too long, or had no request.
pub const NOT_KAFKA: &str = "its answer is not Kafka's protocol (a TLS or HTTP port?)";

/// Why a connection has failed.
pub fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => CLOSED.to_owned(),
        _ => error.to_string(),
    }
}

type Answer = local::Sender<Bytes>;

/// An open connection.
pub struct Open {
    socket: Stream,
    outgoing: Queue<Bytes>,
    waiting: Rc<RefCell<VecDeque<Answer>>>,
    ended: Rc<Ended>,
    progress: Rc<Progress>,
}

/// How far the two tasks are.
#[derive(Default)]
struct Progress {
    /// Frames that the kernel does not have yet.
    unsent: Cell<usize>,
    /// Tells when the kernel has all frames.
    all_sent: Notify,
    /// When a response has last begun to arrive, or the kernel has last taken a part of a large request.
    at: Cell<Instant>,
}

/// The end of a connection.
#[derive(Default)]
struct Ended {
    why: RefCell<Option<String>>,
    told: Notify,
}

impl Ended {
    fn set(&self, why: impl FnOnce() -> String) {
        self.why.borrow_mut().get_or_insert_with(why);
        self.told.notify_all();
    }
}

impl Open {
    /// Starts to serve a connection that was just opened.
    pub fn new(socket: Stream) -> Self {
        let open = Self {
            socket,
            outgoing: Queue::new(IN_FLIGHT_MAX),
            waiting: Rc::default(),
            ended: Rc::default(),
            progress: Rc::default(),
        };
        // The tasks do not hold `open`: it ends with its last caller.
        spawn(send(
            open.socket.clone(),
            open.outgoing.clone(),
            Rc::clone(&open.ended),
            Rc::clone(&open.progress),
        ));
        let waiting = Rc::clone(&open.waiting);
        let ended = Rc::clone(&open.ended);
        spawn(receive(
            open.socket.clone(),
            open.outgoing.clone(),
            waiting,
            ended,
            Rc::clone(&open.progress),
        ));
        open
    }

    /// Queues a frame for the task that sends.
    fn push(&self, frame: Bytes) -> Result<(), String> {
        if let Some(why) = self.ended() {
            return Err(why);
        }
        self.outgoing.push(frame).map_err(|_| "too many requests in flight".to_owned())?;
        self.progress.unsent.update(|count| count + 1);
        Ok(())
    }

    /// Waits until the kernel has all frames so far.
    pub async fn flush(&self) -> Result<(), String> {
        while self.progress.unsent.get() > 0 {
            self.ended().map_or(Ok(()), Err)?;
            self.progress.all_sent.notified().await;
        }
        Ok(())
    }

    /// When bytes have last arrived, or a large request has last made progress. This is a system call.
    pub fn last_progress(&self) -> Instant {
        self.progress.at.get().max(now().before(self.socket.traffic().received))
    }

    /// The peer's address.
    pub fn peer(&self) -> SocketAddr {
        self.socket.peer()
    }

    /// Why it has ended, if it has.
    pub fn ended(&self) -> Option<String> {
        self.ended.why.borrow().clone()
    }

    /// Waits until it has ended. Does not keep it open.
    pub fn over(&self) -> impl Future<Output = ()> + use<> {
        let ended = Rc::clone(&self.ended);
        async move {
            while ended.why.borrow().is_none() {
                ended.told.notified().await;
            }
        }
    }

    /// Ends the connection. Calls that wait fail.
    pub fn close(&self, why: &str) {
        self.ended.set(|| why.to_owned());
        self.outgoing.close();
        self.progress.all_sent.notify_all();
        self.socket.shutdown();
    }
}

impl Socket for Open {
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>> {
        ready(self.push(frame))
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        let (answer, coming) = local::oneshot();
        self.push(frame)?;
        self.waiting.borrow_mut().push_back(answer);
        coming.await.ok_or_else(|| self.ended().unwrap_or_else(|| "closed".to_owned()))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.close("not used any more");
    }
}

async fn send(socket: Stream, outgoing: Queue<Bytes>, ended: Rc<Ended>, progress: Rc<Progress>) {
    while let Some(frame) = outgoing.pop().await {
        if let Err(error) = send_frame(&socket, frame, &progress).await {
            ended.set(|| describe(&error));
            socket.shutdown(); // The receiver ends the rest.
            return;
        }
        progress.unsent.update(|count| count - 1);
        if progress.unsent.get() == 0 {
            progress.all_sent.notify_all();
        }
    }
}

async fn send_frame(socket: &Stream, mut frame: Bytes, progress: &Progress) -> io::Result<()> {
    while frame.len() > SEND_BYTES {
        socket.send(vec![frame.split_to(SEND_BYTES)]).await?;
        progress.at.set(turn_began());
    }
    socket.send(vec![frame]).await
}

async fn receive(
    socket: Stream,
    outgoing: Queue<Bytes>,
    waiting: Rc<RefCell<VecDeque<Answer>>>,
    ended: Rc<Ended>,
    progress: Rc<Progress>,
) {
    let mut bytes_max = FIRST_RESPONSE_BYTES_MAX;
    let mut staged = Bytes::new();
    let why = loop {
        let limit = std::mem::replace(&mut bytes_max, RESPONSE_BYTES_MAX);
        match frame(&socket, &mut staged, limit, &progress).await {
            Ok(frame) => match waiting.borrow_mut().pop_front() {
                // The caller may have given up.
                Some(answer) => drop(answer.send(frame)),
                None => break NOT_KAFKA.to_owned(),
            },
            Err(error) => break describe(&error),
        }
    };
    ended.set(|| why);
    outgoing.close();
    progress.all_sent.notify_all();
    socket.shutdown();
    waiting.borrow_mut().clear();
}

/// Receives one frame, without its length prefix. `staged` has the bytes that were received and not yet used.
async fn frame(
    socket: &Stream,
    staged: &mut Bytes,
    bytes_max: usize,
    progress: &Progress,
) -> io::Result<Bytes> {
    while staged.len() < PREFIX_LEN {
        let mut buffer = Buffer::with_capacity(STAGED_BYTES);
        buffer.extend_from_slice(&std::mem::take(staged));
        let (received, buffer) = socket.recv(buffer).await;
        if received? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        *staged = buffer.freeze();
    }
    progress.at.set(turn_began());
    let length = staged.get_i32();
    let wanted = usize::try_from(length).ok().filter(|bytes| *bytes <= bytes_max);
    let wanted = wanted.ok_or_else(|| io::Error::other(NOT_KAFKA))?;
    if wanted <= staged.len() {
        return Ok(staged.split_to(wanted));
    }
    let mut room = wanted.min(RECEIVE_BYTES);
    let mut buffer = Buffer::with_capacity(room);
    buffer.extend_from_slice(&std::mem::take(staged));
    loop {
        let received;
        (received, buffer) = socket.recv_exact(buffer, room).await;
        received?;
        if room == wanted {
            return Ok(buffer.freeze());
        }
        room = wanted.min(room * GROWTH);
        let mut larger = Buffer::with_capacity(room);
        larger.extend_from_slice(&buffer);
        buffer = larger;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_runtime::sim::World;
    use flowstone_runtime::{Listener, connect, sleep};
    use std::time::Duration;

    #[test]
    fn frames_are_whole_wherever_their_bytes_are_cut() {
        let body = |bytes: usize| (0..bytes).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
        let bodies = [5, 0, 4082, 4092, 4093, 9, 10_000, 1].map(body);
        let framed = |body: &Vec<u8>| [&(body.len() as i32).to_be_bytes()[..], body].concat();
        let all = Bytes::from(bodies.iter().flat_map(framed).collect::<Vec<u8>>());
        for step in [7, 1000, 4097, all.len()] {
            let world = World::new(7);
            let server = world.machine("server");
            let client = world.machine("client");
            let address = SocketAddr::new(world.address(server), 9093);
            let mut rest = all.clone();
            world.spawn_on(server, async move {
                let listener = Listener::bind(address).await.unwrap();
                let socket = listener.accept().await.unwrap();
                while !rest.is_empty() {
                    socket.send(vec![rest.split_to(step.min(rest.len()))]).await.unwrap();
                    sleep(Duration::from_millis(10)).await;
                }
                sleep(Duration::from_secs(10)).await;
            });
            let (done, outcome) = local::oneshot();
            world.spawn_on(client, async move {
                sleep(Duration::from_millis(1)).await;
                let socket = Stream::plain(connect(address).await.unwrap());
                let mut staged = Bytes::new();
                let mut frames = Vec::new();
                let progress = Progress::default();
                while let Ok(frame) = frame(&socket, &mut staged, 10_000, &progress).await {
                    frames.push(frame);
                }
                drop(done.send(frames));
            });
            assert_eq!(world.run(outcome).unwrap(), bodies, "sent in steps of {step}");
        }
    }
}
