//! A handshake in memory: whether a client and a server with certain settings can connect.

use crate::refusal::Refusal;
use crate::settings::{ClientTls, ServerTls};

/// The longest handshake, of TLS 1.2, has two flights of each side.
const FLIGHTS: usize = 3;

impl ClientTls {
    /// Whether a client with these settings can connect to `server` by the name `host`. Otherwise the reason of the side
    /// that refuses the other.
    pub fn check(&self, server: &ServerTls, host: &str) -> Result<(), Refusal> {
        let mut client = self.connect(host)?;
        let mut server = server.accept();
        for _ in 0..FLIGHTS {
            let mut bytes = Vec::new();
            let mut plain = Vec::new();
            client.take_outgoing(&mut bytes);
            server.receive(&bytes, &mut plain)?;
            bytes.clear();
            server.take_outgoing(&mut bytes);
            client.receive(&bytes, &mut plain)?;
        }
        Ok(())
    }
}
