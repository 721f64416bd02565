//! A connection to the broker, with TLS and a login where they are asked for.

use std::io::{IoSlice, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use flowstone_tls::{ClientTls, Session, Settings};
use flowstone_types::Timestamp;

use crate::login::Login;

/// How connections are made.
pub struct Dialer {
    /// The bootstrap servers.
    addresses: Vec<String>,
    tls: Option<ClientTls>,
    login: Option<Login>,
}

impl Dialer {
    /// With `ca`, connections have TLS. No session is resumed: each has a full handshake.
    pub fn new(addresses: &str, ca: Option<&Path>, login: Option<Login>) -> Result<Self> {
        let addresses = addresses.split(',').map(|address| address.trim().to_owned()).collect();
        Ok(Self { addresses, tls: ca.map(trusting).transpose()?, login })
    }

    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// A connection that is ready for requests, to the first bootstrap server that can be reached.
    pub fn connect(&self) -> Result<Link> {
        let (last, others) = self.addresses.split_last().expect("a split has a part");
        let link = others.iter().find_map(|address| self.connect_to(address).ok());
        link.map_or_else(|| self.connect_to(last), Ok)
    }

    /// The same to another broker of the cluster.
    pub fn connect_to(&self, address: &str) -> Result<Link> {
        let stream =
            TcpStream::connect(address).with_context(|| format!("cannot reach {address}"))?;
        stream.set_nodelay(true)?;
        let mut link = Link { stream, tls: None };
        if let Some(tls) = &self.tls {
            let host = address.rsplit_once(':').context("expected HOST:PORT")?.0;
            let host = host.trim_matches(['[', ']']);
            link.tls = Some(Box::new(tls.connect(host)?));
            link.handshake().context("TLS handshake")?;
        }
        if let Some(login) = &self.login {
            login.perform(|request| link.ask(request)).context("login")?;
        }
        Ok(link)
    }
}

fn trusting(ca: &Path) -> Result<ClientTls> {
    let roots =
        std::fs::read_to_string(ca).with_context(|| format!("cannot read {}", ca.display()))?;
    let clock = || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(now.as_millis() as i64)
    };
    let read = |path: &str| std::fs::read(path);
    let settings = Settings { value: &|_| None, read: &read, revocation_lists: &[], clock };
    Ok(ClientTls::new(&settings, &roots)?)
}

/// A connection.
pub struct Link {
    pub stream: TcpStream,
    pub tls: Option<Box<Session>>,
}

impl Link {
    fn handshake(&mut self) -> Result<()> {
        loop {
            let flight = self.sealed(&Bytes::new())?;
            self.stream.write_all(&flight)?;
            if !self.tls.as_ref().is_some_and(|tls| tls.is_handshaking()) {
                return Ok(());
            }
            self.receive(&mut Vec::new())?;
        }
    }

    /// What is written to the socket for these bytes.
    pub fn sealed(&mut self, plain: &Bytes) -> Result<Bytes> {
        let Some(tls) = &mut self.tls else { return Ok(plain.clone()) };
        let mut sealed = Vec::new();
        if !plain.is_empty() {
            tls.send(&[IoSlice::new(plain)])?;
        }
        tls.take_outgoing(&mut sealed);
        Ok(sealed.into())
    }

    /// Waits for bytes, and appends what they hold.
    fn receive(&mut self, plain: &mut Vec<u8>) -> Result<()> {
        let mut buffer = [0; 16 << 10];
        let read = self.stream.read(&mut buffer)?;
        match &mut self.tls {
            _ if read == 0 => bail!("the broker closed a connection"),
            Some(tls) => tls.receive(&buffer[..read], plain)?,
            None => plain.extend_from_slice(&buffer[..read]),
        }
        Ok(())
    }

    /// Sends one request, and returns the reply without its length.
    pub fn ask(&mut self, request: &Bytes) -> Result<Vec<u8>> {
        let sealed = self.sealed(request)?;
        self.stream.write_all(&sealed)?;
        let mut reply = Vec::new();
        while frame_bytes(&reply).is_none_or(|whole| reply.len() < whole) {
            self.receive(&mut reply)?;
        }
        Ok(reply.split_off(4))
    }

    /// Ends the connection as a client does.
    pub fn close(mut self) -> Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.close();
        }
        let last = self.sealed(&Bytes::new())?;
        Ok(self.stream.write_all(&last)?)
    }
}

/// Bytes of the frame that `bytes` begin with, its length prefix included.
pub fn frame_bytes(bytes: &[u8]) -> Option<usize> {
    let prefix = bytes.first_chunk::<4>()?;
    Some(4 + u32::from_be_bytes(*prefix) as usize)
}
