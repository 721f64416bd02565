//! Chooses the key exchange of a connection by the client's order, as Java's servers do.
//!
//! rustls takes P-384 whenever a client supports it. Most clients prefer X25519 or P-256 and send a key for that. P-384 then
//! costs another round trip, and a millisecond on each side. So a listener has a second configuration without it.

use rustls::crypto::CryptoProvider;
use rustls::server::Acceptor;
use rustls::{NamedGroup, ServerConfig};
use std::sync::Arc;

/// The key exchanges that take a tenth of a millisecond.
const QUICK: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];
/// A longer first message gets the quick key exchanges. Those of real clients have up to 2 KiB.
const HELLO_BYTES_MAX: usize = 8 << 10;

/// The same with the quick key exchanges only.
pub fn quick(provider: &CryptoProvider) -> CryptoProvider {
    let mut quick = provider.clone();
    quick.kx_groups.retain(|group| QUICK.contains(&group.name()));
    quick
}

/// The first message of a client, while it arrives.
pub struct Hello {
    /// The configuration with all key exchanges.
    all: Arc<ServerConfig>,
    acceptor: Acceptor,
    received: Vec<u8>,
}

/// What follows from the first message.
pub struct Choice {
    /// The configuration to go on with, unless it is the quick one.
    pub instead: Option<Arc<ServerConfig>>,
    /// All that has come from the client.
    pub received: Vec<u8>,
}

impl Hello {
    pub fn new(all: Arc<ServerConfig>) -> Self {
        Self { all, acceptor: Acceptor::default(), received: Vec::new() }
    }

    /// Takes what came from the client. `None` while more is needed. What is wrong is left to the session to refuse.
    pub fn take(&mut self, mut tls: &[u8]) -> Option<Choice> {
        self.received.extend_from_slice(tls);
        let wants_slow = loop {
            if self.received.len() > HELLO_BYTES_MAX {
                break false;
            }
            if tls.is_empty() {
                return None;
            }
            if !matches!(self.acceptor.read_tls(&mut tls), Ok(1..)) {
                break false;
            }
            match self.acceptor.accept() {
                Ok(None) => {}
                Ok(Some(hello)) => break self.is_slow(hello.client_hello().named_groups()),
                Err(_) => break false,
            }
        };
        let instead = wants_slow.then(|| Arc::clone(&self.all));
        Some(Choice { instead, received: std::mem::take(&mut self.received) })
    }

    /// Whether the first of a client's groups that this side supports is not a quick one.
    fn is_slow(&self, offered: Option<&[NamedGroup]>) -> bool {
        let ours = &self.all.crypto_provider().kx_groups;
        let is_ours = |group: &&NamedGroup| ours.iter().any(|our| our.name() == **group);
        offered.unwrap_or_default().iter().find(is_ours).is_some_and(|first| !QUICK.contains(first))
    }
}
