//! What a client logs in with, by any mechanism: for links to other nodes, and for our tools.

use super::account::{Account, Awaited, Mechanism};
use super::jaas::LoginModule;
use super::{kerberos, oauth};
use crate::settings::Settings;
use std::fmt;

/// Who logs in, and how.
#[derive(Clone, Debug)]
pub enum Credentials {
    /// PLAIN or SCRAM.
    Password(Account),
    /// OAUTHBEARER.
    Token(Box<oauth::Client>),
    /// GSSAPI, with the service name of the servers.
    Kerberos(kerberos::Identity, String),
}

/// The client's side of one login.
pub trait Conversation: Send {
    /// Takes the last message of the server, which is empty at first. Returns the next message to it, or nothing if the login
    /// has succeeded. This may take milliseconds, or wait for a Kerberos server.
    fn answer(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, String>;
}

impl Credentials {
    /// The credentials in a JAAS line and in the `sasl.*` keys of `settings`. `cas` are those of the host, in PEM.
    pub fn new(
        mechanism: &str,
        module: &LoginModule,
        settings: &Settings<'_>,
        cas: &str,
    ) -> Result<Self, String> {
        match (mechanism, Mechanism::named(mechanism)) {
            (_, Some(mechanism)) => {
                Account::new(mechanism, module).map(Self::Password).map_err(|why| why.to_string())
            }
            (oauth::NAME, _) => {
                Ok(Self::Token(Box::new(oauth::Client::new(module, settings, cas)?)))
            }
            (kerberos::NAME, _) => {
                let configured = (settings.value)("sasl.kerberos.service.name");
                let service = kerberos::service_name(module, configured.as_deref())?;
                Ok(Self::Kerberos(kerberos::Identity::new(module)?, service))
            }
            _ => Err(format!(
                "the mechanism {mechanism} is unknown; use SCRAM-SHA-512, SCRAM-SHA-256, PLAIN, OAUTHBEARER or GSSAPI"
            )),
        }
    }

    /// The name in SaslHandshake.
    pub const fn mechanism(&self) -> &'static str {
        match self {
            Self::Password(account) => account.mechanism.name(),
            Self::Token(_) => oauth::NAME,
            Self::Kerberos(..) => kerberos::NAME,
        }
    }
}

impl fmt::Display for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = match self {
            Self::Password(account) => &account.user,
            Self::Token(_) => "a token",
            Self::Kerberos(identity, _) => identity.principal.as_deref().unwrap_or("a ticket"),
        };
        write!(f, "{who} by {}", self.mechanism())
    }
}

/// A login by PLAIN or SCRAM.
pub fn with_password(account: &Account) -> Box<dyn Conversation> {
    Box::new(WithPassword(account.clone(), None))
}

struct WithPassword(Account, Option<Awaited>);

impl Conversation for WithPassword {
    fn answer(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let next = match self.1.take() {
            None => Some(self.0.begin()),
            Some(awaited) => self.0.take(awaited, message).map_err(|why| why.to_string())?,
        };
        let (awaited, message) = next.unzip();
        self.1 = awaited;
        Ok(message)
    }
}
