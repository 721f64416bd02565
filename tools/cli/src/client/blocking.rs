//! Sockets of the standard library, for commands that test a port or that drive a connection by themselves.

use std::future::ready;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Socket;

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

/// Carries the first requests of a connection without TLS, one at a time.
pub struct Blocking(pub TcpStream);

impl Blocking {
    fn receive(&self) -> io::Result<Bytes> {
        let mut prefix = [0; 4];
        (&self.0).read_exact(&mut prefix)?;
        let length = u64::from(u32::from_be_bytes(prefix));
        let mut frame = Vec::new();
        if ((&self.0).take(length).read_to_end(&mut frame)? as u64) < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(frame.into())
    }
}

impl Socket for Blocking {
    fn send(&self, frame: Bytes) -> impl Future<Output = Result<(), String>> {
        ready((&self.0).write_all(&frame).map_err(|error| describe(&error)))
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        self.send(frame).await?;
        self.receive().map_err(|error| describe(&error))
    }
}
