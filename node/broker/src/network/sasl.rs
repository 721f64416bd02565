//! Reads what a client sends to log in, and answers it.
//!
//! A client that has not logged in holds none of the memory that the requests of others need, and has a time limit. Its large
//! frames count in the memory for logins until they are handled.

use crate::api;
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_base::budget::Budget;
use flowstone_runtime::{now, offload_login, sleep, wall_clock};
use flowstone_security::login::state::{Answer, Login, Next, Now, Refused};
use flowstone_shard::connections::client::ConnectionState;
use flowstone_shard::connections::end::End;
use flowstone_shard::connections::frames::{self, Frame, FrameError, Frames};
use flowstone_shard::connections::partial_frames::Arrival;
use flowstone_shard::connections::replies::Reply;
use flowstone_shard::shard::Shard;
use flowstone_transport::Stream;
use flowstone_wire::messages::{SaslAuthenticateResponse, SaslHandshakeResponse};
use flowstone_wire::{
    self as wire, DecodeError, ErrorCode, ReplyTo, Request, RequestBody, ResponseBody,
    api_versions_error, string,
};
use futures_lite::future::or;
use std::cell::Cell;
use std::future::pending;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use thiserror::Error;

/// The most time for a login. Kafka's clients give up a new connection after 30 seconds too
/// (`socket.connection.setup.timeout.max.ms`).
const LOGIN_MAX: Duration = Duration::from_secs(30);
/// How often a connection that waits for a frame looks whether it holds up other logins.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a piece of a frame may take while other logins wait for memory.
const PIECE_TIME_MAX: Duration = Duration::from_secs(1);
/// The same for one that waits for the keys of an identity provider.
const KEYS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why a client has not logged in.
#[derive(Debug, Error)]
pub enum LoginError {
    /// There is no more to read.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The answer could not be sent.
    #[error("connection lost: {0}")]
    Lost(#[from] io::Error),
    /// A request that cannot be read.
    #[error("invalid request before SASL authentication: {0}")]
    Request(#[from] DecodeError),
    /// The client was refused.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The answer has no form in the version of the request.
    #[error("{0}")]
    Answer(String),
    /// It took too long.
    #[error("the client did not authenticate within {} seconds", LOGIN_MAX.as_secs())]
    TooSlow,
    /// Its frame holds memory for too long.
    #[error("the client stalled during SASL authentication, and other clients wait for the memory")]
    InTheWay,
    /// Its token holds memory for too long.
    #[error(
        "the identity provider has not yet sent the key for the client's token, and other clients wait for the memory"
    )]
    KeysAreLate,
}

impl From<LoginError> for End {
    fn from(error: LoginError) -> Self {
        let is_expected = matches!(
            error,
            LoginError::Frame(FrameError::Closed | FrameError::Lost(_))
                | LoginError::Lost(_)
                | LoginError::Refused(_)
        );
        Self::Login { why: error.to_string(), is_expected }
    }
}

/// A refusal whose answer is not sent yet.
struct Refusal {
    why: Refused,
    answer: Vec<Bytes>,
}

/// Lets the client of a connection log in. `first` is its first request, if that was read already.
pub async fn log_in(
    broker: &Rc<Broker>,
    socket: &Stream,
    frames: &mut Frames,
    state: &mut ConnectionState,
    first: Option<Bytes>,
) -> Result<(), LoginError> {
    let limit = login(state).logins().request_bytes_max;
    let arrival = Rc::default();
    // Without memory for larger receives, each takes a page.
    let mut own = Frames::new(frames.take_staged(), limit, &Budget::new(0), Rc::clone(&arrival));
    let is_renewal = login(state).is_renewal();
    let messages = messages(broker, socket, &mut own, &arrival, state, first);
    // Not a deadline: a send must not be dropped half-way.
    let (outcome, is_late) = socket.within(LOGIN_MAX, messages).await;
    let refusal = match outcome {
        Ok(refusal) => refusal,
        Err(error) => {
            let error = if is_late { LoginError::TooSlow } else { error };
            Some(Refusal { why: login(state).refusal().ok_or(error)?, answer: Vec::new() })
        }
    };
    if is_renewal {
        broker.metrics.reauthenticated(state.client.listener, refusal.is_none());
    } else {
        broker.metrics.authenticated(state.client.listener, refusal.is_none());
    }
    if let Some(Refusal { why, answer }) = refusal {
        // The client can tell a refusal by the delay, and can make the answer fail. So the refusal is recorded first.
        let claimed = login(state).claimed();
        broker.security.audit.login_failed(&state.client, claimed, &why.to_string());
        state.client.warn_of_close(&broker.peer_log, &why);
        sleep(login(state).logins().failure_delay).await;
        if !answer.is_empty() {
            let _ = socket.within(LOGIN_MAX, socket.send(answer)).await; // The connection is closed anyway.
        }
        return Err(why.into());
    }
    let who = login(state).who().expect("the client has logged in").clone();
    state.client.principal = who.principal;
    state.client.is_delegated = who.is_delegated;
    state.client.set_claims(who.claims);
    let mechanism = login(state).mechanism().unwrap_or_default();
    broker.security.audit.login(&state.client, mechanism);
    frames.put_back(own.into_staged());
    Ok(())
}

fn login(state: &mut ConnectionState) -> &mut Login {
    state.login.as_mut().expect("the listener has SASL")
}

async fn messages(
    broker: &Rc<Broker>,
    socket: &Stream,
    frames: &mut Frames,
    arrival: &Arrival,
    state: &mut ConnectionState,
    mut first: Option<Bytes>,
) -> Result<Option<Refusal>, LoginError> {
    while !login(state).is_done() {
        let is_bare = login(state).is_bare();
        let Frame { bytes: frame, memory } = match first.take() {
            Some(bytes) => Frame { bytes, memory: None },
            None => next_frame(broker, socket, frames, arrival, is_bare).await?,
        };
        let holds_memory = memory.is_some();
        let (answer, refused) = if is_bare {
            // There is no form for an error.
            match take(broker, state, frame, holds_memory).await? {
                Ok(answer) => (vec![bare(&answer.message)], None),
                Err(refused) => (Vec::new(), Some(refused)),
            }
        } else {
            answer(broker, state, frame, holds_memory).await?
        };
        drop(memory);
        if let Some(why) = refused {
            return Ok(Some(Refusal { why, answer }));
        }
        if !answer.is_empty() {
            socket.send(answer).await?;
        }
    }
    Ok(None)
}

/// Waits for a frame. While other logins wait for memory, each piece of it must come within a second.
async fn next_frame(
    shard: &Shard,
    socket: &Stream,
    frames: &mut Frames,
    arrival: &Arrival,
    is_bare: bool,
) -> Result<Frame, LoginError> {
    // What was received before is not counted. This keeps its buffer small.
    frames.can_wait();
    let next = async {
        let next = if is_bare { frames.next_bare(socket).await } else { frames.next(socket).await };
        match next? {
            frames::Next::Whole(bytes) => Ok(Frame { bytes, memory: None }),
            frames::Next::Begun => {
                let connections = &shard.connections;
                frames.rest(socket, &connections.memory.logins, &connections.storage.spill).await
            }
        }
    };
    let is_in_the_way = Cell::new(false);
    let watch = async {
        // A login is never parked: it has secrets, and a client that has not logged in gets no disk space.
        while !arrival.is_in_the_way(PIECE_TIME_MAX, now()) {
            sleep(POLL_INTERVAL).await;
        }
        is_in_the_way.set(true);
        socket.shutdown();
        pending().await // A receive must not be dropped half-way.
    };
    let frame = or(next, watch).await;
    if is_in_the_way.get() { Err(LoginError::InTheWay) } else { Ok(frame?) }
}

/// Takes a message of a mechanism. One that holds memory does not wait for an identity provider while others wait for that memory:
/// its connection is closed, and the client tries again.
async fn take(
    broker: &Broker,
    state: &mut ConnectionState,
    message: Bytes,
    holds_memory: bool,
) -> Result<Result<Answer, Refused>, LoginError> {
    let time = || Now { steady: now(), wall: wall_clock() };
    let mut next =
        login(state).take(&message, &broker.view.image(), &broker.node.cluster_id, time());
    loop {
        let work = match next {
            Ok(Next::Answer(answer)) => return Ok(Ok(answer)),
            Ok(Next::Work(work)) => work,
            Err(refused) => return Ok(Err(refused)),
        };
        if let Some(keys) = work.outdated {
            let have_come = async {
                keys.look_again().await;
                Ok(())
            };
            let is_in_the_way = async {
                while !holds_memory || !broker.connections.memory.logins.is_awaited() {
                    sleep(KEYS_POLL_INTERVAL).await;
                }
                Err(LoginError::KeysAreLate)
            };
            or(have_come, is_in_the_way).await?;
        }
        let _turn = broker.security.login_turns.acquire().await;
        let step = offload_login(work.run).await;
        next = login(state).go_on(step, time());
    }
}

/// A message of a mechanism without a response around it.
fn bare(message: &[u8]) -> Bytes {
    let length = (message.len() as i32).to_be_bytes();
    [&length, message].concat().into()
}

/// Answers a request. The second value says why the client is refused.
async fn answer(
    broker: &Rc<Broker>,
    state: &mut ConnectionState,
    frame: Bytes,
    holds_memory: bool,
) -> Result<(Vec<Bytes>, Option<Refused>), LoginError> {
    // Other requests are not decoded: strangers reach no more code than they must.
    if let Err(refused) = login(state).expects(i16::from_be_bytes([frame[0], frame[1]])) {
        return Ok((Vec::new(), Some(refused)));
    }
    let request = wire::decode(frame)?;
    state.client.asks(&request.header);
    let reply_to = request.header.reply_to();
    let version = request.header.version;
    match request.body {
        RequestBody::SaslHandshake(handshake) => {
            let login = login(state);
            let refused = login.choose(&handshake.mechanism, version).err();
            let code = match &refused {
                Some(_) => ErrorCode::UnsupportedSaslMechanism,
                None => ErrorCode::None,
            };
            let all = login.logins().mechanisms.iter();
            let response = SaslHandshakeResponse::default()
                .with_error_code(code as i16)
                .with_mechanisms(all.map(|enabled| string(enabled.mechanism.name())).collect());
            Ok((encode(reply_to, response)?, refused))
        }
        RequestBody::SaslAuthenticate(authenticate) => {
            let response = SaslAuthenticateResponse::default();
            let (response, refused) =
                match take(broker, state, authenticate.auth_bytes, holds_memory).await? {
                    Ok(answer) => {
                        let response = response
                            .with_error_message(None)
                            .with_auth_bytes(answer.message.into())
                            .with_session_lifetime_ms(answer.session_ms);
                        (response, None)
                    }
                    Err(refused) => {
                        let told = refused.told(login(state).is_renewal());
                        let response = response
                            .with_error_code(ErrorCode::SaslAuthenticationFailed as i16)
                            .with_error_message(Some(string(told)));
                        (response, Some(refused))
                    }
                };
            Ok((encode(reply_to, response)?, refused))
        }
        body => {
            let refused = match &body {
                RequestBody::ApiVersions(asked) => api_versions_error(&request.header, asked),
                _ => unreachable!("only ApiVersions is expected besides"),
            };
            let request = Request { header: request.header, body };
            let reply = api::answer(broker, state, &Rc::default(), request).await.await;
            login(state).told_versions(refused.is_none());
            match reply {
                Reply::Parts(parts) | Reply::Large(parts, _) => Ok((parts, None)),
                Reply::HangUp(why) => Err(LoginError::Answer(why)),
                Reply::Fetched(..) | Reply::Nothing => unreachable!("ApiVersions has a response"),
            }
        }
    }
}

fn encode(reply_to: ReplyTo, response: impl Into<ResponseBody>) -> Result<Vec<Bytes>, LoginError> {
    let mut parts = Vec::new();
    let encoded = reply_to.encode(&response.into(), &mut parts);
    encoded.map_err(|error| LoginError::Answer(error.to_string()))?;
    Ok(parts)
}
