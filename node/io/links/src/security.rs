//! How connections to other nodes are secured.

use crate::lookup::{Name, Names};
use crate::tokens::Tokens;
use flowstone_runtime::Connection;
use flowstone_tls::ClientTls;
use flowstone_tls::credentials::Credentials;
use flowstone_transport::{HandshakeError, Stream, Turns};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;

/// How the connections of a shard to other brokers, or to the controllers, are secured. Clones are the same. A change is
/// for new connections.
#[derive(Clone, Default)]
pub struct Security(Rc<Inner>);

#[derive(Default)]
struct Inner {
    /// `None` for plain connections. An error says why there can be none.
    tls: RefCell<Option<Result<ClientTls, String>>>,
    turns: Turns,
    /// Who logs in on new connections. `None` if the peers have no SASL. An error says why nobody can.
    account: RefCell<Option<Result<Rc<Credentials>, String>>>,
    tokens: Tokens,
    names: RefCell<Names>,
}

impl Security {
    /// From now on, new connections use TLS with these settings. Without settings, they fail for this reason.
    pub fn use_tls(&self, tls: Result<ClientTls, String>) {
        self.0.tls.replace(Some(tls));
    }

    /// From now on, this user logs in on new connections. Without one, they fail for this reason.
    pub fn log_in_as(&self, account: Result<Credentials, String>) {
        self.0.account.replace(Some(account.map(Rc::new)));
    }

    /// From now on, new links share the lookups of these names with the other shards.
    pub fn share_names(&self, names: &Names) {
        self.0.names.replace(names.clone());
    }

    /// The lookups of a host.
    pub(crate) fn name(&self, host: &str) -> Name {
        self.0.names.borrow().get(host)
    }

    /// Who logs in on a new connection.
    pub(crate) fn account(&self) -> Option<Result<Rc<Credentials>, String>> {
        self.0.account.borrow().clone()
    }

    /// The OAuth token of these connections.
    pub fn tokens(&self) -> &Tokens {
        &self.0.tokens
    }

    /// Secures a connection that was just opened to `host`. If one side has refused the other, the error holds a `Refusal`.
    pub async fn secure(&self, socket: Connection, host: &str) -> io::Result<Stream> {
        let tls = self.0.tls.borrow().clone();
        let Some(tls) = tls else { return Ok(Stream::plain(socket)) };
        let session = tls.map_err(io::Error::other)?.connect(host).map_err(io::Error::other)?;
        let stream = Stream::secured(socket, session);
        stream.handshake(&self.0.turns).await.map_err(|error| match error {
            HandshakeError::Refused(refusal) => io::Error::other(refusal),
            HandshakeError::Lost(ref lost) => io::Error::new(lost.kind(), error),
            HandshakeError::TimedOut => io::Error::new(io::ErrorKind::TimedOut, error),
        })?;
        Ok(stream)
    }
}
