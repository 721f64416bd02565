//! HTTP/1.1 calls to a server that the operator has named: an identity provider, OPA, or an object store.
//!
//! A [`Server`] has the connections of one shard, and an [`Endpoint`] makes small calls to one URL. No redirect is followed.
//! [`Accepted`] is the other side: a connection to one of our own HTTP ports.

mod accepted;
mod connection;
mod proxy;
mod server;
#[cfg(test)]
mod tests;
mod url;

pub use accepted::{Accepted, Unread};
pub use flowstone_http::{Head, HttpError, Response};
pub use proxy::Proxy;
pub use server::{Call, Request, Server};
pub use url::{InvalidUrl, Url};

use bytes::Bytes;
use flowstone_runtime::{deadline, now};
use flowstone_tls::ClientTls;
use std::time::Duration;

/// An endpoint keeps at most this many connections for later calls.
const IDLE_MAX: usize = 16;

/// What one call may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most bytes of the response's body.
    pub body_bytes: usize,
    /// The time for all of it: lookup, connection, handshake, request and response.
    pub time: Duration,
}

/// One URL, and the connections to its server. Calls may run at the same time: each has a connection of its own. Calls are
/// cancel-safe.
pub struct Endpoint(Server);

impl Endpoint {
    /// An `https` URL needs `tls`. An `http` URL does not use it.
    pub fn new(url: Url, tls: Option<ClientTls>) -> Self {
        Self(Server::new(url, tls, None, Duration::MAX, IDLE_MAX))
    }

    /// Its URL.
    pub fn url(&self) -> &Url {
        self.0.url()
    }

    /// A GET with these further headers.
    pub async fn get(
        &self,
        headers: &[(&str, &str)],
        limits: Limits,
    ) -> Result<Response, HttpError> {
        self.0.call("GET", headers, None, limits).await
    }

    /// A POST with these further headers. It may be sent twice: if the server has closed a kept connection, a new one is tried.
    pub async fn post(
        &self,
        headers: &[(&str, &str)],
        body: &[u8],
        limits: Limits,
    ) -> Result<Response, HttpError> {
        self.0.call("POST", headers, Some(Bytes::copy_from_slice(body)), limits).await
    }
}

impl Server {
    /// A small call to the server's own URL.
    pub async fn call(
        &self,
        method: &str,
        headers: &[(&str, &str)],
        body: Option<Bytes>,
        limits: Limits,
    ) -> Result<Response, HttpError> {
        let call = async {
            let request = Request { method, target: self.url().target(), headers };
            let (head, call) = self.send(&request, body).await?;
            Ok(Response { status: head.status, body: call.body(limits.body_bytes).await? })
        };
        let outcome = deadline(now().after(limits.time), Box::pin(call)).await;
        outcome.unwrap_or_else(|| {
            self.give_up();
            Err(HttpError::TimedOut(limits.time))
        })
    }
}
