//! Checks the header `Authorization` against the SASL mechanisms of a listener.
//!
//! The header is turned into the messages of a mechanism. So HTTP has the same users and rules as Kafka's clients, and an unknown
//! user takes as long as a wrong password.

use super::state::Verified;
use crate::broker::Broker;
use flowstone_http::RequestHead;
use flowstone_metadata::Image;
use flowstone_runtime::{now, offload_login, sleep, wall_clock};
use flowstone_security::identity::Identity;
use flowstone_security::login::exchange::{Exchange, Invalid, Proved, Step, Users};
use flowstone_security::login::settings::{Logins, Method};
use flowstone_tls::scram::{self, Greeting};
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// How long a password or a token is not verified again.
const VERIFIED_FOR: Duration = Duration::from_mins(1);
/// Verified credentials that a shard remembers. With more, it forgets them and begins again.
const VERIFIED_MAX: usize = 1024;

/// The digest of the header with which a connection has last logged in.
#[derive(Default)]
pub struct Session(Option<[u8; 32]>);

/// Why a client was refused.
struct Refused {
    /// Whom it wanted to be, if there is such a user.
    claimed: Option<Arc<str>>,
    why: String,
}

impl Session {
    /// Gives `client` the principal of this request. Returns whether it has one.
    pub async fn log_in(
        &mut self,
        broker: &Broker,
        logins: &Logins,
        head: &RequestHead,
        client: &mut Identity,
    ) -> bool {
        // Many clients send their credentials only after a 401.
        let Some(header) = head.value("authorization") else { return false };
        let digest = flowstone_tls::sha256(header.as_bytes());
        let found = match remembered(broker, &digest) {
            Some(found) => Ok(found),
            None => Box::pin(verify(broker, logins, head, digest)).await,
        };
        match found {
            Ok((who, mechanism)) => {
                if self.0.replace(digest) != Some(digest) {
                    client.principal = who.principal;
                    client.set_claims(who.claims);
                    broker.security.audit.login(client, mechanism);
                }
                true
            }
            Err(Refused { claimed, why }) => {
                broker.security.audit.login_failed(client, claimed, &why);
                broker.peer_log.line(|left_out| {
                    warn!(peer = %client.address, left_out, "refused a client of the schema registry: {why}");
                });
                sleep(logins.failure_delay).await;
                false
            }
        }
    }
}

/// A principal, and the mechanism that has proved it.
type Found = (Proved, &'static str);

/// Any change of a SCRAM credential ends what is remembered.
fn remembered(broker: &Broker, digest: &[u8; 32]) -> Option<Found> {
    let all = broker.registry().verified.borrow();
    let Verified { who, mechanism, until, credentials } = all.get(digest)?;
    let is_valid = now() < *until
        && who.ends.is_none_or(|ends| wall_clock() < ends)
        && credentials.scram.ptr_eq(&broker.view.image().scram);
    is_valid.then(|| (who.clone(), *mechanism))
}

/// Tries each mechanism that takes the header's scheme.
async fn verify(
    broker: &Broker,
    logins: &Logins,
    head: &RequestHead,
    digest: [u8; 32],
) -> Result<Found, Refused> {
    let basic = head.basic_login();
    let token = head.credentials("bearer");
    let basic = basic.as_deref().and_then(|login| str::from_utf8(login).ok()?.split_once(':'));
    let why = "the header Authorization fits no mechanism of the listener".to_owned();
    let mut refused = Refused { claimed: None, why };
    let image = broker.view.image();
    for enabled in &logins.mechanisms {
        let method = &enabled.method;
        let mechanism = enabled.mechanism.name();
        let (first, scram) = match (method, basic, token) {
            (Method::Plain(_), Some((user, password)), _) => {
                (format!("\0{user}\0{password}").into_bytes(), None)
            }
            (Method::Scram(it), Some((user, password)), _) => {
                let (greeting, first) = Greeting::new(it.mechanism, user, false, scram::nonce());
                (first, Some((greeting, password.to_owned())))
            }
            (Method::Bearer(_), _, Some(token)) => {
                (format!("n,,\x01auth=Bearer {token}\x01\x01").into_bytes(), None)
            }
            _ => continue,
        };
        let cluster_id = &broker.node.cluster_id;
        let users = Users { method, image: &image, cluster_id, now: wall_clock() };
        let step = Exchange::Start.take(&first, &users);
        if let Ok(Step::Slow(work)) = &step
            && let Some(keys) = &work.outdated
        {
            keys.look_again().await;
        }
        let _turn = broker.registry().logins.wait().await;
        if let Some(found) = remembered(broker, &digest) {
            return Ok(found); // Another connection had the same credentials.
        }
        match finish(step, scram, &users).await {
            Ok(who) => {
                let credentials =
                    Box::new(Image { scram: image.scram.clone(), ..Image::default() });
                let until = now().after(VERIFIED_FOR);
                let mut all = broker.registry().verified.borrow_mut();
                if all.len() >= VERIFIED_MAX {
                    all.clear();
                }
                all.insert(digest, Verified { who: who.clone(), mechanism, until, credentials });
                return Ok((who, mechanism));
            }
            Err(why) => {
                let claimed = Exchange::Start.claimed(&first, &users).or(refused.claimed);
                refused =
                    Refused { claimed, why: format!("{mechanism} authentication failed: {why}") };
            }
        }
    }
    Err(refused)
}

/// Plays the client's part of an exchange. Hashes and signatures are computed on another thread.
async fn finish(
    mut step: Result<Step, Invalid>,
    mut scram: Option<(Greeting, String)>,
    users: &Users<'_>,
) -> Result<Proved, Invalid> {
    loop {
        step = match (step?, scram.take()) {
            (Step::Done(who, _), _) => return Ok(who),
            (Step::Slow(work), _) => offload_login(work.run).await,
            (Step::Challenge(exchange, challenge), Some((greeting, password))) => {
                let (_, proof) =
                    offload_login(move || greeting.answer(&challenge, &password)).await?;
                exchange.take(&proof, users)
            }
            // A token is refused in two steps.
            (Step::Challenge(exchange, _), None) => exchange.take(&[], users),
        };
    }
}
