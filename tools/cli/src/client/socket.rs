//! A blocking connection, plain or with TLS, for HTTP.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;

use flowstone_client::http::{Parser, Response};
use flowstone_tls::{Refusal, Session};

/// Bytes that are received at a time.
const RECEIVE_BYTES: usize = 32 << 10;

/// A connection that blocks.
pub enum Socket {
    /// Without encryption.
    Plain(TcpStream),
    /// With TLS.
    Secured(Box<Secured>),
}

/// A connection with TLS.
pub struct Secured {
    stream: TcpStream,
    session: Session,
    /// Decrypted, and not yet read.
    plain: Vec<u8>,
    read: usize,
}

impl Socket {
    /// Performs the handshake.
    pub fn secured(stream: TcpStream, session: Session) -> io::Result<Self> {
        let mut secured = Box::new(Secured { stream, session, plain: Vec::new(), read: 0 });
        secured.send()?;
        while secured.session.is_handshaking() {
            if secured.receive()? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            secured.send()?;
        }
        Ok(Self::Secured(secured))
    }

    /// The connection below, and its TLS session. No decrypted bytes may be unread.
    pub fn into_parts(self) -> (TcpStream, Option<Session>) {
        match self {
            Self::Plain(stream) => (stream, None),
            Self::Secured(secured) => (secured.stream, Some(secured.session)),
        }
    }
}

/// Reads an HTTP response whose body has at most `body_bytes_max` bytes.
pub fn read_http(stream: impl Read, body_bytes_max: usize) -> io::Result<Response> {
    read_response(stream, &mut Parser::new(body_bytes_max))
}

/// Reads an HTTP response. The parser then tells whether the connection can be kept.
pub fn read_response(mut stream: impl Read, parser: &mut Parser) -> io::Result<Response> {
    let mut bytes = vec![0; RECEIVE_BYTES];
    loop {
        let response = match stream.read(&mut bytes) {
            Ok(0) => parser.end().map(Some),
            Ok(read) => parser.take(&bytes[..read]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            // Many servers end a body without a length by a reset of the connection.
            Err(error) => return parser.end().map_err(|_| error),
        };
        if let Some(response) = response.map_err(io::Error::other)? {
            return Ok(response);
        }
    }
}

impl Secured {
    fn send(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        self.session.take_outgoing(&mut bytes);
        self.stream.write_all(&bytes)
    }

    /// Receives once. Returns 0 at the end of the stream.
    fn receive(&mut self) -> io::Result<usize> {
        let mut bytes = vec![0; RECEIVE_BYTES];
        let received = self.stream.read(&mut bytes)?;
        let taken = self.session.receive(&bytes[..received], &mut self.plain);
        if let Err(refusal) = taken {
            let _ = self.send(); // It tells the broker why.
            return Err(failed(refusal));
        }
        Ok(received)
    }
}

fn failed(refusal: Refusal) -> io::Error {
    io::Error::other(refusal)
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let secured = match self {
            Self::Plain(stream) => return stream.read(buffer),
            Self::Secured(secured) => secured,
        };
        while secured.read == secured.plain.len() {
            secured.plain.clear();
            secured.read = 0;
            if secured.session.is_closed() || secured.receive()? == 0 {
                return Ok(0);
            }
        }
        let read = (&secured.plain[secured.read..]).read(buffer)?;
        secured.read += read;
        Ok(read)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            Self::Secured(secured) => {
                secured.session.send(&[IoSlice::new(bytes)]).map_err(failed)?;
                secured.send()?;
                Ok(bytes.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
