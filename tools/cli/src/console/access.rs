//! Who may see the console, and as whom the console then reads the cluster.

use std::net::SocketAddr;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use flowstone_tls::ServerTls;

use crate::client::{Security, server_tls};
use crate::failure::Failure;
use crate::http::{Answer, Request, StatusCode};
use crate::{Common, random};

/// The two ways in.
pub enum Access {
    /// On loopback, or with `--allow-plaintext`: each path begins with this token, and the console has the operator's login. A cookie would also be
    /// sent to the other ports of the host.
    Token(String),
    /// With TLS: each request has a Kafka user and password, and the brokers check them.
    Login(Box<ServerTls>),
}

impl Access {
    /// Refuses settings that would show the cluster to the network without TLS or without a login, unless the operator allows that.
    pub fn new(
        address: SocketAddr,
        tls: Option<&Path>,
        allows_plaintext: bool,
        common: &Common,
    ) -> anyhow::Result<Self> {
        if let Some(path) = tls {
            users_security(common)?;
            return Ok(Self::Login(Box::new(server_tls(path)?)));
        }
        if !address.ip().is_loopback() && !allows_plaintext {
            let why = format!(
                "{address} is not a loopback address, so the console needs --tls-config. Or keep it on loopback, and use `ssh -L`. In a container whose port only you can reach, add --allow-plaintext"
            );
            return Err(Failure::Usage(why).into());
        }
        common.security()?;
        Ok(Self::Token(BASE64_URL_SAFE_NO_PAD.encode(random::bytes::<18>()?)))
    }

    /// The first page.
    pub fn url(&self, address: SocketAddr) -> String {
        match self {
            // A browser cannot open the wildcard address. A container's port is published on the browser's own host.
            Self::Token(token) if address.ip().is_unspecified() => {
                format!("http://localhost:{}/{token}/", address.port())
            }
            Self::Token(token) => format!("http://{address}/{token}/"),
            Self::Login(_) => format!("https://{address}/"),
        }
    }

    /// Whether the console can read the cluster without a user.
    pub const fn has_own_login(&self) -> bool {
        matches!(self, Self::Token(_))
    }

    /// The TLS of the web server.
    pub fn tls(&self) -> Option<&ServerTls> {
        match self {
            Self::Token(_) => None,
            Self::Login(tls) => Some(tls),
        }
    }

    /// The name of the page, or the response to a request without the token or without a password.
    pub fn admit<'a>(&self, request: &'a Request) -> Result<&'a str, Answer> {
        let path = request.path.strip_prefix('/').unwrap_or_default();
        match self {
            Self::Token(token) => {
                let (given, page) = path.split_once('/').unwrap_or_default();
                let is_right = flowstone_tls::equal(token.as_bytes(), given.as_bytes());
                let text = "Open the whole URL that `flowstone console` has printed.";
                is_right.then_some(page).ok_or_else(|| Answer::text(StatusCode::FORBIDDEN, text))
            }
            Self::Login(_) => request.login.as_ref().map(|_| path).ok_or_else(unauthorized),
        }
    }

    /// How the client of an admitted request connects. `kept` holds what was read from files.
    pub fn security(
        &self,
        common: &Common,
        request: &Request,
        kept: &mut Option<Security>,
    ) -> Result<Security, Failure> {
        let read = || if self.has_own_login() { common.security() } else { users_security(common) };
        let security = kept.take().map_or_else(read, Ok)?;
        let security = kept.insert(security);
        Ok(match (self, &request.login) {
            (Self::Token(_), _) => security.clone(),
            (Self::Login(_), Some((user, password))) => security.as_user(user, password),
            (Self::Login(_), None) => unreachable!("it was not admitted"),
        })
    }
}

fn users_security(common: &Common) -> Result<Security, Failure> {
    let why = "--tls-config needs --command-config with security.protocol=SASL_SSL and the sasl.mechanism of the users";
    Security::read_for_users(
        common.command_config.as_deref().ok_or_else(|| Failure::Usage(why.to_owned()))?,
    )
}

/// Makes the browser ask for a user and a password.
pub fn unauthorized() -> Answer {
    Answer::text(StatusCode::UNAUTHORIZED, "Log in with your Kafka user and password.")
        .with("WWW-Authenticate", "Basic realm=\"Kafka\", charset=\"UTF-8\"")
}
