//! Sockets of the standard library, for commands that test a port or that drive a connection by themselves.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::ready;
use std::io::{self, IoSlice, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Socket;
use flowstone_tls::Session;
use rustix::buffer::spare_capacity;

use super::connection::describe;

/// Connects to host:port. `timeout` also applies to each read and write.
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

/// Bytes that are read at once, unless a frame asks for more.
pub const READ_BYTES: usize = 64 << 10;

/// A socket with its TLS session, if it has one. Its owner may make the socket non-blocking.
pub struct Wire {
    /// The socket.
    pub stream: TcpStream,
    tls: Option<Box<Session>>,
}

impl Wire {
    /// Performs the handshake of `tls` on a blocking socket.
    pub fn new(stream: TcpStream, tls: Option<Session>) -> io::Result<Self> {
        let mut wire = Self { stream, tls: tls.map(Box::new) };
        while let Some(tls) = &mut wire.tls {
            let mut flight = Vec::new();
            tls.take_outgoing(&mut flight);
            wire.stream.write_all(&flight)?;
            if !tls.is_handshaking() {
                break;
            }
            wire.read(&mut Vec::new())?;
        }
        Ok(wire)
    }

    /// Replaces the parts of `out` from index `first` on with the bytes that the socket is to carry for them.
    pub fn encrypt(&mut self, out: &mut VecDeque<Bytes>, first: usize) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        let parts: Vec<_> = out.range(first..).map(|part| IoSlice::new(part)).collect();
        tls.send(&parts).map_err(io::Error::other)?;
        let mut records = Vec::new();
        tls.take_outgoing(&mut records);
        out.truncate(first);
        out.push_back(records.into());
        Ok(())
    }

    /// Reads once, and appends the data to `data`. Without TLS, only its spare capacity is filled. Returns whether the socket may
    /// have more. The end of the connection is an error.
    pub fn read(&mut self, data: &mut Vec<u8>) -> io::Result<bool> {
        let (read, room) = if let Some(tls) = &mut self.tls {
            let mut records = Vec::with_capacity(READ_BYTES);
            let read = rustix::io::read(&self.stream, spare_capacity(&mut records))?;
            tls.receive(&records, data).map_err(io::Error::other)?;
            (read, READ_BYTES)
        } else {
            let room = data.capacity() - data.len();
            (rustix::io::read(&self.stream, spare_capacity(data))?, room)
        };
        if read == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(read == room) }
    }
}

/// Bytes of the frame that `bytes` begin with, its length included.
pub fn frame_len(bytes: &[u8]) -> Option<usize> {
    let prefix = bytes.first_chunk::<4>()?;
    Some(4 + usize::try_from(i32::from_be_bytes(*prefix)).unwrap_or(0))
}

/// Carries the first requests of a connection, one at a time.
pub struct Blocking(pub RefCell<Wire>);

impl Blocking {
    fn write(&self, frame: Bytes) -> io::Result<()> {
        let mut wire = self.0.borrow_mut();
        let mut out = VecDeque::from([frame]);
        wire.encrypt(&mut out, 0)?;
        wire.stream.write_all(&out[0])
    }

    fn receive(&self) -> io::Result<Bytes> {
        let mut frame = Vec::new();
        while frame_len(&frame).is_none_or(|len| frame.len() < len) {
            frame.reserve(READ_BYTES);
            self.0.borrow_mut().read(&mut frame)?;
        }
        Ok(Bytes::from(frame).slice(4..))
    }
}

impl Socket for Blocking {
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>> {
        ready(self.write(frame).map_err(|error| describe(&error)))
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        self.send(frame).await?;
        self.receive().map_err(|error| describe(&error))
    }
}
