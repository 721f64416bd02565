//! The client's side of a login with a password: for links to other nodes, and for our tools.

use super::jaas::LoginModule;
use super::plain;
use super::scram::{self, Answered, Greeting, ScramError};
use std::fmt;
use thiserror::Error;

/// A mechanism with a password.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mechanism {
    /// PLAIN.
    Plain,
    /// SCRAM-SHA-256 or SCRAM-SHA-512.
    Scram(scram::Mechanism),
}

impl Mechanism {
    /// The name in SaslHandshake.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
        }
    }

    /// The mechanism with this name.
    pub fn named(name: &str) -> Option<Self> {
        let scram = scram::Mechanism::ALL.map(Self::Scram);
        [Self::Plain].into_iter().chain(scram).find(|mechanism| mechanism.name() == name)
    }
}

/// Who logs in, and how.
#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// The user name.
    pub user: String,
    /// The password.
    pub password: String,
    /// Whether these are the id and the HMAC of a delegation token (`tokenauth="true"`).
    pub is_token: bool,
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {}", self.user, self.mechanism.name())
    }
}

/// The JAAS line does not say who logs in.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("sasl.jaas.config has no {0}=\"...\"")]
pub struct NoAccount(&'static str);

/// What a client waits for during a login.
#[derive(Debug)]
pub enum Awaited {
    /// The challenge of SCRAM.
    Challenge(Greeting),
    /// The server's proof.
    Proof(Answered),
    /// An empty message, which says that the login succeeded.
    Nothing,
}

impl Account {
    /// The account in a JAAS line: its `username` and `password`.
    pub fn new(mechanism: Mechanism, module: &LoginModule) -> Result<Self, NoAccount> {
        let option = |name| module.options.get(name).cloned().ok_or(NoAccount(name));
        let is_token = module.is_on("tokenauth");
        Ok(Self { mechanism, user: option("username")?, password: option("password")?, is_token })
    }

    /// Begins a login with this message.
    pub fn begin(&self) -> (Awaited, Vec<u8>) {
        match self.mechanism {
            Mechanism::Plain => (Awaited::Nothing, plain::message(&self.user, &self.password)),
            Mechanism::Scram(mechanism) => {
                let (greeting, message) =
                    Greeting::new(mechanism, &self.user, self.is_token, scram::nonce());
                (Awaited::Challenge(greeting), message)
            }
        }
    }

    /// Takes a message of the server. Returns the answer, or nothing if the login has succeeded. The answer to a challenge
    /// hashes the password a few thousand times.
    pub fn take(
        &self,
        awaited: Awaited,
        message: &[u8],
    ) -> Result<Option<(Awaited, Vec<u8>)>, ScramError> {
        match awaited {
            Awaited::Challenge(greeting) => {
                let (answered, answer) = greeting.answer(message, &self.password)?;
                Ok(Some((Awaited::Proof(answered), answer)))
            }
            Awaited::Proof(answered) => answered.finish(message).map(|()| None),
            Awaited::Nothing => Ok(None),
        }
    }
}
