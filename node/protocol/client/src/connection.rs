//! One connection: requests and responses, in versions that both sides support.

use std::cell::Cell;
use std::ops::RangeInclusive;

use bytes::Bytes;
use flowstone_wire::client::{self, Message, Request};
use flowstone_wire::messages::{ApiVersionsRequest, ApiVersionsResponse};
use flowstone_wire::{ErrorCode, string};

use crate::{Error, Socket, check};

/// `client.id` of the command `flowstone`, in all releases.
pub const COMMAND_CLIENT_ID: &str = "flowstone-cli";
/// `client.id` of `flowstone mirror run`, in all releases.
pub const MIRROR_CLIENT_ID: &str = "flowstone-mirror";

/// The software that a client names in ApiVersions (KIP-511).
#[derive(Clone, Copy, Debug)]
pub struct Software<'a> {
    /// The name of the software.
    pub name: &'a str,
    /// The version of the software.
    pub version: &'a str,
}

/// A connection that knows the API versions of its broker. Calls may overlap if the socket allows that.
pub struct Connection<S> {
    socket: S,
    address: String,
    client_id: String,
    correlation_id: Cell<i32>,
    versions: ApiVersionsResponse,
}

impl<S: Socket> Connection<S> {
    /// Asks the broker at `address` (host:port) for its API versions.
    pub async fn new(
        socket: S,
        address: &str,
        client_id: &str,
        software: Software<'_>,
    ) -> Result<Self, Error> {
        let mut connection = Self {
            socket,
            address: address.to_owned(),
            client_id: client_id.to_owned(),
            correlation_id: Cell::new(0),
            versions: ApiVersionsResponse::default(),
        };
        connection.versions = connection.negotiate(software).await?;
        Ok(connection)
    }

    /// The broker, as host:port.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The APIs and features of the broker.
    pub const fn api_versions(&self) -> &ApiVersionsResponse {
        &self.versions
    }

    /// Its socket.
    pub const fn socket(&self) -> &S {
        &self.socket
    }

    /// Its socket, for a caller that drives the socket itself from now on.
    pub fn into_socket(self) -> S {
        self.socket
    }

    /// The highest of these versions of an API that the broker supports.
    pub fn highest(&self, key: i16, versions: RangeInclusive<i16>) -> Option<i16> {
        let api = self.versions.api_keys.iter().find(|api| api.api_key == key)?;
        let version = api.max_version.min(*versions.end());
        (version >= api.min_version.max(*versions.start())).then_some(version)
    }

    /// The highest version of `R` that both sides support.
    pub fn version<R: Request>(&self) -> Result<i16, Error> {
        self.version_in::<R>(client::versions::<R>())
    }

    /// The highest of these versions of `R` that the broker supports.
    pub fn version_in<R: Request>(&self, versions: RangeInclusive<i16>) -> Result<i16, Error> {
        let unsupported = || Error::Unsupported { address: self.address.clone(), api: name::<R>() };
        self.highest(R::KEY, versions).ok_or_else(unsupported)
    }

    /// Whether both sides support a version of `R`.
    pub fn speaks<R: Request>(&self) -> bool {
        self.version::<R>().is_ok()
    }

    /// Sends a request in the highest version, and waits for its response. `build` is told the version.
    pub async fn call<R: Request>(
        &self,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Error> {
        let version = self.version::<R>()?;
        self.call_in(version, &build(version)).await
    }

    /// Sends a request in this version, and waits for its response.
    pub async fn call_in<R: Request>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Error> {
        let frame = self.exchange(|id| self.encode(request, version, id)).await?;
        client::decode::<R>(version, frame).map_err(|error| self.malformed(error.to_string()))
    }

    /// Sends a request that has no response: a produce with acks=0.
    pub async fn send<R: Request>(&self, version: i16, request: &R) -> Result<(), Error> {
        let frame = self.encode(request, version, self.next_correlation_id())?;
        self.socket.send(frame).await.map_err(|cause| self.lost(cause))
    }

    /// Sends the frame that `encode` makes for a correlation id. Returns the response, from its header on.
    pub async fn exchange(
        &self,
        encode: impl FnOnce(i32) -> Result<Bytes, Error>,
    ) -> Result<Bytes, Error> {
        let id = self.next_correlation_id();
        let frame = self.socket.exchange(encode(id)?).await.map_err(|cause| self.lost(cause))?;
        if client::correlation_id(&frame) == Some(id) {
            Ok(frame)
        } else {
            Err(self.malformed("it answered another request than was sent".to_owned()))
        }
    }

    /// KIP-511: a broker that does not know our version answers in version 0, with the versions that it knows.
    async fn negotiate(&self, software: Software<'_>) -> Result<ApiVersionsResponse, Error> {
        let mut version = *client::versions::<ApiVersionsRequest>().end();
        loop {
            let mut request = ApiVersionsRequest::default();
            if version >= 3 {
                request.client_software_name = string(software.name);
                request.client_software_version = string(software.version);
            }
            let frame = self.exchange(|id| self.encode(&request, version, id)).await?;
            let refused =
                frame[4..].starts_with(&ErrorCode::UnsupportedVersion.number().to_be_bytes());
            let response =
                client::decode::<ApiVersionsRequest>(if refused { 0 } else { version }, frame)
                    .map_err(|error| self.malformed(error.to_string()))?;
            if !refused {
                check(|| format!("ApiVersions of {}", self.address), response.error_code, None)?;
                return Ok(response);
            }
            if version == 0 {
                return Err(self.malformed("it refuses every version of ApiVersions".to_owned()));
            }
            let own = response.api_keys.iter().find(|api| api.api_key == ApiVersionsRequest::KEY);
            version = own.map_or(0, |api| api.max_version).clamp(0, version - 1);
        }
    }

    fn next_correlation_id(&self) -> i32 {
        self.correlation_id.update(|id| id.wrapping_add(1));
        self.correlation_id.get()
    }

    fn encode<R: Request>(&self, request: &R, version: i16, id: i32) -> Result<Bytes, Error> {
        client::encode(request, version, id, Some(&self.client_id))
            .map_err(|error| Error::Invalid(error.to_string()))
    }

    fn lost(&self, cause: String) -> Error {
        Error::Unreachable { address: self.address.clone(), cause }
    }

    fn malformed(&self, cause: String) -> Error {
        Error::Malformed { address: self.address.clone(), cause }
    }
}

/// Kafka's name of a request, without `Request`.
fn name<R: Request>() -> &'static str {
    R::NAME.strip_suffix("Request").unwrap_or(R::NAME)
}
