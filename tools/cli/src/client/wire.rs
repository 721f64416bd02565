//! Kafka's frames on a socket that does not block, plain or with TLS.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Buf, Bytes};
use flowstone_tls::Session;
use flowstone_types::Instant;
use rustix::event::PollFlags;

use super::connection::{NOT_KAFKA, describe};

/// Maximum size of a response; whatever says more is no Kafka broker.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
/// Bytes that are encrypted or decrypted at a time.
const TLS_BYTES: usize = 64 << 10;
/// Memory for a response is reserved up to this size. More is allocated as the bytes arrive.
const RESERVED_BYTES_MAX: usize = 16 << 20;
const PREFIX: usize = 4;

pub struct Wire {
    pub stream: TcpStream,
    pub session: Option<Session>,
    /// Requests that wait, not encrypted yet.
    frames: VecDeque<Bytes>,
    /// The next bytes for the socket.
    outgoing: Bytes,
    /// The beginning of the next response.
    incoming: Vec<u8>,
    /// By the numbers of their requests, from 1.
    pub responses: BTreeMap<u64, Bytes>,
    pub asked: u64,
    pub answered: u64,
    /// When the socket was last ready. A large request on a slow link may take longer than `timeout`.
    pub moved: Instant,
    pub timeout: Duration,
    pub failure: Option<String>,
}

impl Wire {
    pub fn new(stream: TcpStream, session: Option<Session>, timeout: Duration) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            session,
            frames: VecDeque::new(),
            outgoing: Bytes::new(),
            incoming: Vec::new(),
            responses: BTreeMap::new(),
            asked: 0,
            answered: 0,
            moved: Instant(0),
            timeout,
            failure: None,
        })
    }

    /// Sends as much of a frame as the socket takes, and keeps the rest.
    pub fn push(&mut self, frame: Bytes, now: Instant) {
        if self.is_idle() {
            self.moved = now;
        }
        if self.failure.is_none() {
            self.frames.push_back(frame);
            let sent = self.flush();
            self.note(sent);
        }
    }

    pub fn has_sent_all(&self) -> bool {
        self.frames.is_empty() && self.outgoing.is_empty()
    }

    fn is_idle(&self) -> bool {
        self.asked == self.answered && self.has_sent_all()
    }

    pub fn interest(&self) -> PollFlags {
        if self.outgoing.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT }
    }

    pub fn deadline(&self) -> Instant {
        if self.is_idle() { Instant::NEVER } else { self.moved.after(self.timeout) }
    }

    pub fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            self.failure = Some(describe(&error));
            self.frames.clear();
        }
    }

    /// Sends until the socket is full.
    pub fn flush(&mut self) -> io::Result<()> {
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
    pub fn receive(&mut self) -> io::Result<()> {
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
