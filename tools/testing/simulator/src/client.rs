//! A client for scenarios and tests: the daemon's own link, with the version of each request chosen by the caller.

use std::net::SocketAddr;
use std::time::Duration;

use flowstone_links::{Address, CallError, Link, Security};
use flowstone_wire::client::Request;

/// The usual `client.id`.
pub const CLIENT_ID: &str = "simulator";

/// A connection to a broker.
pub struct Client {
    link: Link,
    time_limit: Duration,
}

impl Client {
    /// Connects; `time_limit` is for that, and for each request.
    pub async fn connect(address: SocketAddr, time_limit: Duration) -> Result<Self, CallError> {
        Self::connect_as(CLIENT_ID, address, time_limit).await
    }

    /// The same with this `client.id`.
    pub async fn connect_as(
        id: &'static str,
        address: SocketAddr,
        time_limit: Duration,
    ) -> Result<Self, CallError> {
        let to = Address { host: address.ip().to_string(), port: address.port() };
        let link = Link::new(to, id, &Security::default());
        link.connect(time_limit).await?;
        Ok(Self { link, time_limit })
    }

    /// Sends `request` and waits for its response. After an error, the request may or may not have been carried out.
    pub async fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, CallError> {
        match self.link.call_in(version..=version, request, self.time_limit).await {
            Err(error @ CallError::Unsupported { .. }) => panic!("a wrong request: {error}"),
            response => response,
        }
    }
}
