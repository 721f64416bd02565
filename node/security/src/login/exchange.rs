//! The messages of one login: what the client has to send next, by mechanism.

use super::settings::{Bearer, Kerberos, Method, Scram};
use super::signing_keys::SigningKeys;
use flowstone_access::Claims;
use flowstone_controller::ScramMechanism;
use flowstone_gssapi::{Accepted, Acceptor};
use flowstone_metadata::records::{DelegationTokenRecord, UserScramCredentialRecord};
use flowstone_metadata::{self as metadata, Image};
use flowstone_tls::kerberos::NoLocalName;
use flowstone_tls::oauth::{self, InvalidMessage, InvalidToken, Jwt};
use flowstone_tls::plain::PlainError;
use flowstone_tls::scram::{self, Challenged, ClientFirst, Credential, ScramError};
use flowstone_types::Timestamp;
use std::sync::Arc;
use thiserror::Error;

/// Where a login is.
#[derive(Debug)]
pub enum Exchange {
    /// The client's first message is next.
    Start,
    /// The client's proof of SCRAM is next.
    Challenged {
        /// What it was asked.
        challenged: Box<Challenged>,
        /// Whether it logs in with a delegation token.
        is_token: bool,
        /// The user's credential for which the challenge was made.
        stored: Option<Arc<UserScramCredentialRecord>>,
    },
    /// The client was told that its OAuth token is not valid. It acknowledges that, and is then refused.
    TokenRefused(InvalidToken),
    /// Another message of GSSAPI is next.
    Kerberos(Acceptor),
}

/// What a message of the client leads to.
pub enum Step {
    /// The client gets this message, and has to answer it.
    Challenge(Exchange, Vec<u8>),
    /// The client has logged in, and gets this last message.
    Done(Proved, Vec<u8>),
    /// This work tells.
    Slow(Work),
}

/// Work that would block a shard.
pub struct Work {
    /// The keys that should be fetched again first.
    pub outdated: Option<Arc<SigningKeys>>,
    /// Does the work.
    pub run: Box<dyn FnOnce() -> Result<Step, Invalid> + Send>,
}

fn slow(run: impl FnOnce() -> Result<Step, Invalid> + Send + 'static) -> Work {
    Work { outdated: None, run: Box::new(run) }
}

/// Who has logged in.
#[derive(Clone, Debug)]
pub struct Proved {
    /// As in ACLs.
    pub principal: Arc<str>,
    /// When its token ends.
    pub ends: Option<Timestamp>,
    /// Whether it has used a delegation token.
    pub is_delegated: bool,
    /// The claims of its OAuth token.
    pub claims: Option<Claims>,
    /// The credential of the metadata that it has used.
    pub credential: Option<metadata::Credential>,
}

impl Proved {
    fn user(name: &str) -> Self {
        Self {
            principal: format!("User:{name}").into(),
            ends: None,
            is_delegated: false,
            claims: None,
            credential: None,
        }
    }
}

/// Why a login failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Invalid {
    /// By PLAIN. The client gets these words.
    #[error(transparent)]
    Plain(#[from] PlainError),
    /// By SCRAM.
    #[error(transparent)]
    Scram(#[from] ScramError),
    /// The first message of OAUTHBEARER.
    #[error(transparent)]
    Bearer(#[from] InvalidMessage),
    /// An OAuth token.
    #[error(transparent)]
    Token(#[from] InvalidToken),
    /// The client wants to act for another user than that of its OAuth token.
    #[error("Authentication failed: the authorization id is not the token's principal name")]
    OtherUser,
    /// By GSSAPI.
    #[error(transparent)]
    Kerberos(#[from] flowstone_gssapi::Error),
    /// A Kerberos name.
    #[error(transparent)]
    Name(#[from] NoLocalName),
}

/// Who can log in.
pub struct Users<'a> {
    /// The mechanism, with what the configuration says.
    pub method: &'a Method,
    /// The cluster, with the credentials of SCRAM and the delegation tokens.
    pub image: &'a Image,
    /// The id of the cluster.
    pub cluster_id: &'a str,
    /// Tokens end by this clock.
    pub now: Timestamp,
}

impl Exchange {
    /// The user that the next message names, if there is such a user.
    pub fn claimed(&self, message: &[u8], users: &Users<'_>) -> Option<Arc<str>> {
        let user = match (self, users.method) {
            (Self::Start, Method::Plain(plain)) => plain.claimed(message)?.to_owned(),
            (Self::Start, Method::Scram(scram)) => {
                let first = ClientFirst::read(scram.mechanism, message).ok()?;
                if first.is_token {
                    return Some(
                        users.image.delegation_tokens.get(&first.user)?.owner.as_str().into(),
                    );
                }
                let is_node = scram.nodes.as_ref().is_some_and(|it| *it.user() == first.user);
                let is_known = is_node || users.credential(scram.mechanism, &first.user).is_some();
                is_known.then_some(first.user)?
            }
            _ => return None,
        };
        Some(Proved::user(&user).principal)
    }

    /// Takes the next message of the client.
    pub fn take(self, message: &[u8], users: &Users<'_>) -> Result<Step, Invalid> {
        match (self, users.method) {
            (Self::Start, Method::Plain(plain)) => {
                Ok(Step::Done(Proved::user(&plain.log_in(message)?), Vec::new()))
            }
            (Self::Start, Method::Scram(scram)) => Ok(challenge(scram, message, users)?),
            (Self::Challenged { challenged, is_token, stored }, _) => {
                let scram::LoggedIn { user, message } = challenged.finish(message)?;
                if !is_token {
                    let credential = stored.map(metadata::Credential::Scram);
                    return Ok(Step::Done(Proved { credential, ..Proved::user(&user) }, message));
                }
                let token = users.token(&user).ok_or(ScramError::InvalidCredentials)?;
                let principal = token.owner.as_str().into();
                let ends = Some(Timestamp(token.expiration_timestamp));
                let credential = Some(metadata::Credential::Token(Arc::clone(token)));
                Ok(Step::Done(
                    Proved { principal, ends, is_delegated: true, claims: None, credential },
                    message,
                ))
            }
            (Self::Start, Method::Bearer(bearer)) => check_token(bearer, message, users.now),
            (Self::TokenRefused(why), _) => Err(why.into()),
            (Self::Start, Method::Kerberos(kerberos)) => Ok(accept(kerberos, None, message)),
            (Self::Kerberos(acceptor), Method::Kerberos(kerberos)) => {
                Ok(accept(kerberos, Some(acceptor), message))
            }
            (Self::Kerberos(_), _) => unreachable!("a login has one mechanism"),
        }
    }
}

/// Answers the first message of SCRAM.
fn challenge(scram: &Scram, message: &[u8], users: &Users<'_>) -> Result<Step, ScramError> {
    let mechanism = scram.mechanism;
    let key = scram.secret_key.as_ref();
    let decoys = scram.decoys.of(users.image, number(mechanism), users.cluster_id, key);
    let first = ClientFirst::read(mechanism, message)?;
    if first.is_token {
        let key = key.cloned().filter(|_| users.token(&first.user).is_some());
        return Ok(Step::Slow(slow(move || {
            let known = key.map(|key| key.credential(mechanism, &first.user));
            let (challenged, message) = first.challenge(known, &decoys, &scram::nonce());
            let challenged = Box::new(challenged);
            let next = Exchange::Challenged { challenged, is_token: true, stored: None };
            Ok(Step::Challenge(next, message))
        })));
    }
    let stored = users.stored(mechanism, &first.user).cloned();
    let known = users.credential(mechanism, &first.user);
    let nodes = scram.nodes.as_ref().filter(|nodes| first.user == *nodes.user());
    let nodes = nodes.map(|nodes| nodes.credential(known.as_ref()));
    let known = known.or_else(|| nodes.clone());
    let (mut challenged, message) = first.challenge(known, &decoys, &scram::nonce());
    if let Some(nodes) = nodes {
        challenged = challenged.or(nodes);
    }
    let challenged = Box::new(challenged);
    Ok(Step::Challenge(Exchange::Challenged { challenged, is_token: false, stored }, message))
}

/// Answers the first message of OAUTHBEARER.
fn check_token(bearer: &Arc<Bearer>, message: &[u8], now: Timestamp) -> Result<Step, Invalid> {
    let refuse = |why: InvalidToken| {
        let told = why.told().into_bytes();
        Step::Challenge(Exchange::TokenRefused(why), told)
    };
    let oauth::ClientFirst { authorization, token } = oauth::ClientFirst::read(message)?;
    let token = match Jwt::read(token) {
        Ok(token) => token,
        Err(why) => return Ok(refuse(why)),
    };
    let outdated = bearer.keys.clone().filter(|keys| keys.current(now).lacks_key_of(&token));
    let bearer = Arc::clone(bearer);
    let work = slow(move || {
        let keys = bearer.keys.as_ref().map_or_default(|keys| keys.current(now));
        match bearer.validator.check(&token, &keys, now) {
            Err(why) => Ok(refuse(why)),
            Ok(valid) if authorization.is_some_and(|other| other != valid.user) => {
                Err(Invalid::OtherUser)
            }
            Ok(valid) => {
                let ends = Some(valid.ends);
                let claims = Some(Claims::new(valid.claims));
                Ok(Step::Done(Proved { ends, claims, ..Proved::user(&valid.user) }, Vec::new()))
            }
        }
    });
    Ok(Step::Slow(Work { outdated, ..work }))
}

/// Answers a message of GSSAPI. The keytab is read for each login, so new keys need no restart.
fn accept(kerberos: &Arc<Kerberos>, acceptor: Option<Acceptor>, message: &[u8]) -> Step {
    let kerberos = Arc::clone(kerberos);
    let message = message.to_vec();
    Step::Slow(slow(move || {
        let acceptor = acceptor.map_or_else(|| Acceptor::new(&kerberos.identity), Ok)?;
        Ok(match acceptor.take(&message)? {
            Accepted::Challenge(next, message) => {
                Step::Challenge(Exchange::Kerberos(next), message)
            }
            Accepted::Done(name) => {
                Step::Done(Proved::user(&kerberos.rules.apply(&name)?), Vec::new())
            }
        })
    }))
}

impl Users<'_> {
    /// The delegation token with this id, unless it has ended.
    fn token(&self, id: &str) -> Option<&Arc<DelegationTokenRecord>> {
        let token = self.image.delegation_tokens.get(id)?;
        (token.expiration_timestamp > self.now.0).then_some(token)
    }

    fn stored(
        &self,
        mechanism: scram::Mechanism,
        user: &str,
    ) -> Option<&Arc<UserScramCredentialRecord>> {
        self.image.scram.get(&(number(mechanism), user.to_owned()))
    }

    fn credential(&self, mechanism: scram::Mechanism, user: &str) -> Option<Credential> {
        self.stored(mechanism, user).map(|known| Credential {
            salt: known.salt.to_vec(),
            stored_key: known.stored_key.to_vec(),
            server_key: known.server_key.to_vec(),
            iterations: known.iterations.unsigned_abs(),
        })
    }
}

/// The number of a mechanism in the metadata log.
fn number(mechanism: scram::Mechanism) -> i8 {
    match mechanism {
        scram::Mechanism::Sha256 => ScramMechanism::Sha256,
        scram::Mechanism::Sha512 => ScramMechanism::Sha512,
    }
    .number()
}
