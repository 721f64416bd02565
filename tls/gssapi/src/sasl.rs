//! The messages of RFC 4752: those of Kerberos, then the server's offer of security layers, then the client's choice.

use crate::context::Context;
use crate::library::Error;
use flowstone_tls::credentials::Conversation;
use flowstone_tls::kerberos::Identity;
use std::fmt;

/// No security layer, and so no size for its buffers.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The server's side of one login.
pub struct Acceptor {
    context: Context,
    awaited: Awaited,
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.awaited.fmt(f)
    }
}

#[derive(Debug)]
enum Awaited {
    Ticket,
    /// The empty answer to the server's proof, from the client with this name.
    Acknowledgement(String),
    Choice(String),
}

/// What a message of the client leads to.
#[derive(Debug)]
pub enum Accepted {
    /// The client gets this message, and has to answer it.
    Challenge(Acceptor, Vec<u8>),
    /// The client with this Kerberos name has logged in.
    Done(String),
}

impl Acceptor {
    /// Begins a login. It fails if the keytab has no key of the principal.
    pub fn new(identity: &Identity) -> Result<Self, Error> {
        Ok(Self { context: Context::of_server(identity)?, awaited: Awaited::Ticket })
    }

    /// Takes the next message of the client.
    pub fn take(self, message: &[u8]) -> Result<Accepted, Error> {
        let Self { mut context, awaited } = self;
        let (awaited, answer) = match awaited {
            Awaited::Ticket => match context.accept(message)? {
                (answer, None) => (Awaited::Ticket, answer),
                (proof, Some(name)) if !proof.is_empty() => (Awaited::Acknowledgement(name), proof),
                (_, Some(name)) => (Awaited::Choice(name), context.wrap(&NO_LAYER)?),
            },
            Awaited::Acknowledgement(name) if message.is_empty() => {
                (Awaited::Choice(name), context.wrap(&NO_LAYER)?)
            }
            Awaited::Acknowledgement(_) => return Err(Error::Invalid("an empty message was next")),
            // An authorization id may follow. As in Kafka, it has no effect.
            Awaited::Choice(name) => match context.unwrap(message)?.first_chunk() {
                Some([1, _, _, _]) => return Ok(Accepted::Done(name)),
                _ => return Err(Error::Invalid("the client wants a security layer; use SASL_SSL")),
            },
        };
        Ok(Accepted::Challenge(Self { context, awaited }, answer))
    }
}

/// A login at the server whose principal is `service/host`. Nothing blocks until its first message is made.
pub fn initiator(identity: &Identity, service: &str, host: &str) -> Box<dyn Conversation> {
    Box::new(Initiator::New(identity.clone(), format!("{service}@{host}")))
}

enum Initiator {
    New(Identity, String),
    AwaitsProof(Context),
    AwaitsOffer(Context),
    Done,
}

impl Initiator {
    fn take(self, message: &[u8]) -> Result<(Self, Option<Vec<u8>>), Error> {
        match self {
            Self::New(identity, service) => {
                Self::AwaitsProof(Context::of_client(&identity, &service)?).take(message)
            }
            Self::AwaitsProof(mut context) => {
                let (answer, is_complete) = context.initiate(message)?;
                let next = if is_complete { Self::AwaitsOffer } else { Self::AwaitsProof };
                Ok((next(context), Some(answer)))
            }
            Self::AwaitsOffer(mut context) => match context.unwrap(message)?[..] {
                [layers, _, _, _] if layers & 1 != 0 => {
                    Ok((Self::Done, Some(context.wrap(&NO_LAYER)?)))
                }
                _ => Err(Error::Invalid("the server wants a security layer")),
            },
            Self::Done => Ok((Self::Done, None)),
        }
    }
}

impl Conversation for Initiator {
    fn answer(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let taken = std::mem::replace(self, Self::Done).take(message);
        let (next, answer) = taken.map_err(|why| why.to_string())?;
        *self = next;
        Ok(answer)
    }
}
