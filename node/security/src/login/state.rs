//! What a client may send until it has logged in, as Kafka's `SaslServerAuthenticator` has it.
//!
//! Pure: the caller reads, answers and waits.

use super::exchange::{Exchange, Invalid, Proved, Step, Users, Work};
use super::settings::{Enabled, Logins};
use flowstone_metadata::Image;
use flowstone_types::{Instant, Timestamp};
use flowstone_wire::Api;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;

/// A client can renew its login this often.
const RENEWAL_MIN: Duration = Duration::from_secs(1);
/// A token that lives longer gives a session of this length: a year. Clients count it in nanoseconds.
const SESSION_MAX: Duration = Duration::from_hours(365 * 24);
/// Most characters of a client's text in an error.
const SHOWN_MAX: usize = 32;

/// The login of one connection.
#[derive(Debug)]
pub struct Login {
    logins: Arc<Logins>,
    stage: Stage,
    /// The last login that succeeded.
    session: Option<Session>,
    /// Whom the client wants to log in as, if there is such a user.
    claimed: Option<Arc<str>>,
}

#[derive(Debug)]
enum Stage {
    /// ApiVersions or SaslHandshake is next.
    Start,
    /// SaslHandshake is next.
    Handshake,
    /// A message of the mechanism is next.
    Messages {
        /// The place of the mechanism in the list of the listener.
        mechanism: usize,
        exchange: Exchange,
        /// Whether messages come without a request around them (SaslHandshake version 0).
        is_bare: bool,
    },
    /// The outcome of slow work is next.
    Working { mechanism: usize, is_bare: bool },
    /// The client has logged in.
    Done,
}

#[derive(Debug)]
struct Session {
    mechanism: usize,
    who: Proved,
    /// When the client must have logged in again.
    end: Option<Instant>,
    /// When its last renewal began.
    renewed: Option<Instant>,
}

/// The time, by both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Sessions end by this one.
    pub steady: Instant,
    /// Tokens end by this one.
    pub wall: Timestamp,
}

/// What follows a message of a mechanism.
pub enum Next {
    /// The client is answered.
    Answer(Answer),
    /// The caller does this work beside the shard, and gives its outcome to [`Login::go_on`].
    Work(Work),
}

/// The answer to a message of a mechanism.
#[derive(PartialEq, Eq, Debug)]
pub struct Answer {
    /// The message for the client.
    pub message: Vec<u8>,
    /// How long the client may use the connection until it has to log in again; 0 has no limit.
    pub session_ms: i64,
}

/// Why a client was not let in.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Refused {
    /// Another request than the one that is next.
    #[error(
        "unexpected {} request before SASL authentication; the client's security.protocol must match this listener",
        name(*.0)
    )]
    Unexpected(i16),
    /// The mechanism is not on.
    #[error(
        "the client requested the SASL mechanism {0:?}, which is not in sasl.enabled.mechanisms"
    )]
    Mechanism(String),
    /// A renewal by another mechanism.
    #[error("the client requested re-authentication with {0:?} instead of {1}")]
    OtherMechanism(String, &'static str),
    /// A renewal as another user.
    #[error("Cannot change principals during re-authentication from {from}: {to}")]
    OtherPrincipal {
        /// Who had logged in.
        from: Arc<str>,
        /// Who logs in now.
        to: Arc<str>,
    },
    /// The mechanism refused.
    #[error("{1} authentication failed: {0}")]
    Invalid(Invalid, &'static str),
}

fn name(key: i16) -> String {
    Api::from_key(key).map_or_else(|| format!("API {key}"), |api| api.row().name.to_owned())
}

impl Refused {
    /// What the client is told, in Kafka's words. It does not tell whether a user exists.
    pub fn told(&self, is_renewal: bool) -> String {
        let step = if is_renewal { "re-authentication" } else { "authentication" };
        match self {
            Self::Invalid(Invalid::Plain(why), _) => why.to_string(),
            Self::Invalid(Invalid::Token(why), _) => why.told(),
            Self::Invalid(why @ Invalid::OtherUser, _) => why.to_string(),
            Self::Invalid(_, mechanism) => format!(
                "Authentication failed during {step} due to invalid credentials with SASL mechanism {mechanism}"
            ),
            _ => self.to_string(),
        }
    }
}

impl Login {
    /// A client that has sent nothing yet.
    pub fn new(logins: Arc<Logins>) -> Self {
        Self { logins, stage: Stage::Start, session: None, claimed: None }
    }

    /// What the listener takes.
    pub fn logins(&self) -> &Arc<Logins> {
        &self.logins
    }

    /// Whether the client has logged in, and is not logging in again.
    pub fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Whether the client has logged in before, on this connection.
    pub fn is_renewal(&self) -> bool {
        self.session.is_some()
    }

    /// Whether the next message comes without a request around it.
    pub fn is_bare(&self) -> bool {
        matches!(self.stage, Stage::Messages { is_bare: true, .. })
    }

    /// Whether the client has to log in again before its next request.
    pub fn is_expired(&self, now: impl FnOnce() -> Instant) -> bool {
        self.session.as_ref().and_then(|session| session.end).is_some_and(|end| now() > end)
    }

    /// A client that has logged in sends SaslHandshake. Returns whether it may log in again: its session must have an end,
    /// and once a second is enough.
    pub fn renews(&mut self, now: Instant) -> bool {
        let Some(session) = self.session.as_mut().filter(|session| session.end.is_some()) else {
            return false;
        };
        if session.renewed.is_some_and(|before| now.since(before) < RENEWAL_MIN) {
            return false;
        }
        session.renewed = Some(now);
        self.stage = Stage::Handshake;
        true
    }

    /// Checks that a request with this API key is the one that is next.
    pub fn expects(&self, key: i16) -> Result<(), Refused> {
        let api = Api::from_key(key);
        let is_next = match self.stage {
            Stage::Start => matches!(api, Some(Api::ApiVersions | Api::SaslHandshake)),
            Stage::Handshake => api == Some(Api::SaslHandshake),
            Stage::Messages { .. } => api == Some(Api::SaslAuthenticate),
            Stage::Working { .. } | Stage::Done => false,
        };
        if is_next { Ok(()) } else { Err(Refused::Unexpected(key)) }
    }

    /// ApiVersions was answered. After an error, the client may ask again.
    pub fn told_versions(&mut self, without_error: bool) {
        if without_error {
            self.stage = Stage::Handshake;
        }
    }

    /// The client chooses a mechanism in this version of SaslHandshake.
    pub fn choose(&mut self, name: &str, version: i16) -> Result<(), Refused> {
        let shown = || name.chars().take(SHOWN_MAX).collect();
        let mut all = self.logins.mechanisms.iter();
        let mechanism = all.position(|enabled| enabled.mechanism.name() == name);
        let mechanism = mechanism.ok_or_else(|| Refused::Mechanism(shown()))?;
        if let Some(before) = self.session.as_ref().filter(|before| before.mechanism != mechanism) {
            let before = self.enabled(before.mechanism).mechanism.name();
            return Err(Refused::OtherMechanism(shown(), before));
        }
        self.stage =
            Stage::Messages { mechanism, exchange: Exchange::Start, is_bare: version == 0 };
        Ok(())
    }

    /// Takes a message of the mechanism.
    pub fn take(
        &mut self,
        message: &[u8],
        image: &Image,
        cluster_id: &str,
        now: Now,
    ) -> Result<Next, Refused> {
        let before = std::mem::replace(&mut self.stage, Stage::Start);
        let Stage::Messages { mechanism, exchange, is_bare } = before else {
            unreachable!("the caller has asked what is next");
        };
        let method = &self.logins.mechanisms[mechanism].method;
        let users = Users { method, image, cluster_id, now: now.wall };
        if let Some(user) = exchange.claimed(message, &users) {
            self.claimed = Some(user);
        }
        let step = exchange.take(message, &users);
        self.stage = Stage::Working { mechanism, is_bare };
        self.go_on(step, now)
    }

    /// Takes the outcome of [`Next::Work`].
    pub fn go_on(&mut self, step: Result<Step, Invalid>, now: Now) -> Result<Next, Refused> {
        let Stage::Working { mechanism, is_bare } = self.stage else {
            unreachable!("the caller was given work");
        };
        let enabled = &self.logins.mechanisms[mechanism];
        match step.map_err(|why| Refused::Invalid(why, enabled.mechanism.name()))? {
            Step::Slow(work) => Ok(Next::Work(work)),
            Step::Challenge(exchange, message) => {
                self.stage = Stage::Messages { mechanism, exchange, is_bare };
                Ok(Next::Answer(Answer { message, session_ms: 0 }))
            }
            Step::Done(who, message) => {
                let before = self.session.take();
                let from = before.as_ref().map(|before| Arc::clone(&before.who.principal));
                if let Some(from) = from.filter(|from| *from != who.principal) {
                    return Err(Refused::OtherPrincipal { from, to: who.principal });
                }
                let left = who.ends.map(|ends| ends.0.saturating_sub(now.wall.0).max(0) as u64);
                let left = left.map(|ms| Duration::from_millis(ms).min(SESSION_MAX));
                let length = left.into_iter().chain(enabled.session_max).min();
                self.session = Some(Session {
                    mechanism,
                    who,
                    end: length.map(|length| now.steady.after(length)),
                    renewed: before.and_then(|before| before.renewed),
                });
                self.stage = Stage::Done;
                let session_ms = length.map_or(0, |length| length.as_millis() as i64);
                Ok(Next::Answer(Answer { message, session_ms }))
            }
        }
    }

    /// Why the client will be refused, if it was told so already. Some clients hang up at that point.
    pub fn refusal(&self) -> Option<Refused> {
        let Stage::Messages { mechanism, exchange: Exchange::TokenRefused(why), .. } = &self.stage
        else {
            return None;
        };
        Some(Refused::Invalid(why.clone().into(), self.enabled(*mechanism).mechanism.name()))
    }

    /// Whom the client wanted to log in as, if there is such a user.
    pub fn claimed(&self) -> Option<Arc<str>> {
        self.claimed.clone()
    }

    /// The mechanism of the last login that succeeded.
    pub fn mechanism(&self) -> Option<&'static str> {
        self.session.as_ref().map(|session| self.enabled(session.mechanism).mechanism.name())
    }

    /// Who has logged in.
    pub fn who(&self) -> Option<&Proved> {
        self.session.as_ref().map(|session| &session.who)
    }

    fn enabled(&self, at: usize) -> &Enabled {
        &self.logins.mechanisms[at]
    }
}

#[cfg(test)]
mod tests;
