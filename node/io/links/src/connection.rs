//! One open connection: requests go out in order, and their responses come back in the same order.
//!
//! Two tasks do the I/O: callers only wait for local queues, so they may give up at any time.

use bytes::Bytes;
use flowstone_client::Socket;
use flowstone_runtime::local::{self, Notify, Queue};
use flowstone_runtime::{Buffer, spawn};
use flowstone_transport::Stream;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::rc::Rc;

/// Maximum number of requests that wait for a response. Callers are a few tasks with one or two requests each.
const IN_FLIGHT_MAX: usize = 64;
/// Maximum size of a response: records of `replica.fetch.response.max.bytes`, with one batch of any size.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The first buffer of a response has at most this size. It grows as the bytes arrive.
const RECEIVE_BYTES: usize = 1 << 20;
/// A buffer that was filled is replaced by one that is larger by this factor.
const GROWTH: usize = 4;

type Answer = local::Sender<Bytes>;

/// An open connection.
pub struct Open {
    socket: Stream,
    outgoing: Queue<Bytes>,
    waiting: Rc<RefCell<VecDeque<Answer>>>,
    ended: Rc<Ended>,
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
        };
        // The tasks do not hold `open`: it ends with its last caller.
        spawn(send(open.socket.clone(), open.outgoing.clone(), Rc::clone(&open.ended)));
        let (waiting, ended) = (Rc::clone(&open.waiting), Rc::clone(&open.ended));
        spawn(receive(open.socket.clone(), open.outgoing.clone(), waiting, ended));
        open
    }

    /// Queues a frame for the task that sends.
    fn push(&self, frame: Bytes) -> Result<(), String> {
        if let Some(why) = self.ended() {
            return Err(why);
        }
        self.outgoing.push(frame).map_err(|_| "too many requests in flight".to_owned())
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

async fn send(socket: Stream, outgoing: Queue<Bytes>, ended: Rc<Ended>) {
    while let Some(frame) = outgoing.pop().await {
        if let Err(error) = socket.send(vec![frame]).await {
            ended.set(|| error.to_string());
            socket.shutdown(); // The receiver ends the rest.
            return;
        }
    }
}

async fn receive(
    socket: Stream,
    outgoing: Queue<Bytes>,
    waiting: Rc<RefCell<VecDeque<Answer>>>,
    ended: Rc<Ended>,
) {
    let why = loop {
        match frame(&socket).await {
            Ok(frame) => match waiting.borrow_mut().pop_front() {
                // The caller may have given up.
                Some(answer) => drop(answer.send(frame)),
                None => break "a response without a request".to_owned(),
            },
            Err(error) => break error.to_string(),
        }
    };
    ended.set(|| why);
    outgoing.close();
    socket.shutdown();
    waiting.borrow_mut().clear();
}

/// Receives one frame, without its length prefix.
async fn frame(socket: &Stream) -> io::Result<Bytes> {
    const PREFIX: usize = 4;
    let (received, prefix) = socket.recv_exact(Buffer::with_capacity(PREFIX), PREFIX).await;
    received?;
    let length = i32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]);
    let wanted = usize::try_from(length).ok().filter(|bytes| *bytes <= RESPONSE_BYTES_MAX);
    let wanted = wanted.ok_or(io::ErrorKind::InvalidData)?;
    let mut room = wanted.min(RECEIVE_BYTES);
    let mut buffer = Buffer::with_capacity(room);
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
