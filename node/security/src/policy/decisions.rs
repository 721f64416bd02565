//! Asks the policy for the clients of one shard.
//!
//! A question waits for its turn without a time limit. A connection has at most two, so `max.connections` limits the queue.
//! Load never counts as a missing answer. Otherwise a client could get what `opa.authorizer.allow.on.error` allows by asking a lot.

use super::input;
use super::source::{Source, time_max};
use crate::identity::Identity;
use flowstone_access::{DecisionCache, Question};
use flowstone_base::peer_log::PeerLog;
use flowstone_config::{Config, SecurityProtocol};
use flowstone_links::http::{Endpoint, HttpError, Limits, Response};
use flowstone_rego::Evaluator;
use flowstone_runtime::local::{Permit, Semaphore, oneshot};
use flowstone_runtime::{mailbox, now, spawn, yield_now};
use flowstone_tls::sha256;
use flowstone_types::Instant;
use futures_lite::future::zip;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// Calls of one shard to the server at a time. One request makes at most two of them.
const CALLS_MAX: usize = 16;
/// Inputs of one shard that the thread of the Rego files has at a time. This limits its queue.
const EVALUATIONS_MAX: usize = 1;
/// The most bytes of the server's response.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// A server that is away is not asked for this long.
const AWAY: Duration = Duration::from_secs(1);
/// A longer name is denied, and the policy is not asked. Kafka's protocol has no longer strings.
const NAME_BYTES_MAX: usize = i16::MAX as usize;
/// Questions of one request that are looked up before other clients of the shard have a turn.
const IN_A_ROW_MAX: usize = 128;

/// The policy, as one shard asks it.
pub struct Decisions {
    decider: Decider,
    turns: Semaphore,
    cache: RefCell<DecisionCache>,
    allows_on_error: bool,
    protocols: Vec<(String, SecurityProtocol)>,
    /// When the server last answered.
    answered: Cell<Instant>,
    /// If the server is away: when it is asked again.
    away_until: Cell<Option<Instant>>,
    counts: Cell<Counts>,
    log: PeerLog,
}

enum Decider {
    Server(Box<Endpoint>, Limits),
    Files(Evaluator),
}

/// What the metrics tell.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    /// How often the policy was asked.
    pub queries: u64,
    /// Questions that got no decision.
    pub errors: u64,
    /// Decisions in the cache.
    pub cached: u64,
}

/// Why there is no decision.
enum Failure {
    /// There is no valid answer. `opa.authorizer.allow.on.error` decides.
    NoAnswer(String),
    /// The policy has failed, on a server or in this process. As with opa-kafka-plugin, that is always a denial: a client may be
    /// able to cause it.
    Refused(String),
}

impl Decisions {
    /// For one of `shards` shards.
    pub fn new(source: Source, config: &Config, shards: usize) -> Self {
        let settings = &config.settings;
        let (decider, turns) = match source {
            Source::Server(url, tls) => {
                let limits = Limits { body_bytes: RESPONSE_BYTES_MAX, time: time_max(config) };
                (Decider::Server(Box::new(Endpoint::new(url, tls)), limits), CALLS_MAX)
            }
            Source::Files(evaluator) => (Decider::Files(evaluator), EVALUATIONS_MAX),
        };
        let entries_max = (settings.opa_cache_entries_max as usize).div_ceil(shards);
        let life = Duration::from_secs(settings.opa_cache_seconds.unsigned_abs().into());
        Self {
            decider,
            turns: Semaphore::new(turns),
            cache: RefCell::new(DecisionCache::new(entries_max, life)),
            allows_on_error: settings.opa_allows_on_error,
            protocols: config.protocols.clone(),
            answered: Cell::default(),
            away_until: Cell::new(None),
            counts: Cell::default(),
            log: PeerLog::default(),
        }
    }

    /// What the metrics tell.
    pub fn counts(&self) -> Counts {
        Counts { cached: self.cache.borrow().entries() as u64, ..self.counts.get() }
    }

    /// Gives the client an answer to each question.
    pub async fn answer(&self, client: &Identity, questions: &[Question<'_>]) {
        let next = Cell::new(0);
        let work = async || {
            while let Some(&question) = questions.get(next.replace(next.get() + 1)) {
                if client.remembered.borrow().answers.get(question).is_none() {
                    let allows = self.decide(client, question).await;
                    client.remembered.borrow_mut().answers.set(question, allows);
                }
                if next.get().is_multiple_of(IN_A_ROW_MAX) {
                    yield_now().await;
                }
            }
        };
        zip(work(), work()).await;
    }

    async fn decide(&self, client: &Identity, question: Question<'_>) -> bool {
        if question.name.is_some_and(|name| name.len() > NAME_BYTES_MAX) {
            return false;
        }
        let key = self.key(client, question);
        let cached = || self.cache.borrow().get(&key, now());
        if let Some(allows) = cached() {
            return allows;
        }
        let turn = Rc::new(self.turns.acquire().await);
        if let Some(allows) = cached() {
            return allows; // Another client has asked the same meanwhile.
        }
        if self.away_until.get().is_some_and(|until| now() < until) {
            self.count(|counts| &mut counts.errors);
            return self.allows_on_error;
        }
        self.count(|counts| &mut counts.queries);
        match self.ask(client, question, &turn).await {
            Ok(allows) => {
                self.cache.borrow_mut().put(key, allows, now());
                allows
            }
            Err(Failure::NoAnswer(why)) => self.fail(self.allows_on_error, &why),
            Err(Failure::Refused(why)) => self.fail(false, &why),
        }
    }

    /// Counts and logs a question without a decision. Returns `allows`.
    fn fail(&self, allows: bool, why: &str) -> bool {
        self.count(|counts| &mut counts.errors);
        let outcome = if allows { "allowed (opa.authorizer.allow.on.error)" } else { "denied" };
        self.log.line(|left_out| {
            warn!(left_out, "OPA has no decision, so the operation is {outcome}: {why}");
        });
        allows
    }

    /// A hash of what a decision is kept for: the client, the version of the files, and the question.
    fn key(&self, client: &Identity, question: Question<'_>) -> [u8; 32] {
        let subject = *client.remembered.borrow_mut().subject.get_or_insert_with(|| {
            let address = client.address.ip();
            let claims = client.claims().map(flowstone_access::Claims::all);
            let subject = json!([*client.principal, address.to_string(), client.listener, claims]);
            sha256(subject.to_string().as_bytes())
        });
        let version = match &self.decider {
            Decider::Server(..) => 0,
            Decider::Files(evaluator) => evaluator.version(),
        };
        let Question { operation, resource, name } = question;
        let kind = [operation.number() as u8, resource.number() as u8, name.is_some().into()];
        let name = name.unwrap_or_default().as_bytes();
        sha256(&[&subject[..], &version.to_be_bytes(), &kind, name].concat())
    }

    async fn ask(
        &self,
        client: &Identity,
        question: Question<'_>,
        turn: &Rc<Permit>,
    ) -> Result<bool, Failure> {
        let protocol = self.protocols.iter().find(|(name, _)| name == client.listener);
        let protocol = protocol.map_or(SecurityProtocol::Plaintext, |(_, protocol)| *protocol);
        let input = input::document(client, protocol, question);
        match &self.decider {
            Decider::Files(evaluator) => {
                let (tell, mut told) = mailbox(1);
                evaluator.evaluate(input, move |decision| drop(tell.send(decision)));
                // A client may go while it waits. Its turn lasts until the thread is done with its input.
                let (pass_on, decision) = oneshot();
                let turn = Rc::clone(turn);
                spawn(async move { drop((pass_on.send(told.recv().await), turn)) });
                let decision = decision.await.expect("a task is not cancelled");
                decision.map_err(|why| Failure::Refused(why.to_string()))
            }
            Decider::Server(server, limits) => self.call(server, *limits, &input).await,
        }
    }

    async fn call(&self, server: &Endpoint, limits: Limits, input: &str) -> Result<bool, Failure> {
        let began = now();
        let url = server.url();
        let body = format!("{{\"input\":{input}}}");
        let headers = [("Content-Type", "application/json")];
        let Response { status, body } = match server.post(&headers, body.as_bytes(), limits).await {
            Ok(response) => response,
            Err(why) => {
                // One slow decision among quick ones does not mean that the server is away.
                let is_silent = matches!(why, HttpError::Connect(_) | HttpError::TimedOut(_));
                if is_silent && self.answered.get() < began {
                    self.away_until.set(Some(now().after(AWAY)));
                }
                return Err(Failure::NoAnswer(format!("{url}: {why}")));
            }
        };
        self.answered.set(now());
        if self.away_until.take().is_some() {
            info!("OPA answers again");
        }
        if body.trim_ascii().is_empty() {
            return Err(Failure::Refused(format!("{url}: status {status}, and no body")));
        }
        let Ok(body) = serde_json::from_slice::<Value>(&body) else {
            return Err(Failure::NoAnswer(format!(
                "{url}: status {status}, and the body is not JSON"
            )));
        };
        if status != 200 {
            // If a policy has failed, `message` says only that, and `errors` say why.
            let why = body["errors"].get(0).unwrap_or_else(|| &body["message"]);
            return Err(Failure::Refused(format!("{url}: status {status}, {why}")));
        }
        if body["result"].is_object() {
            return Err(Failure::Refused(format!(
                "{url} names a package; add the rule, such as /allow"
            )));
        }
        // The plugin reads the result with Jackson, which takes these for true, too.
        let result = &body["result"];
        Ok(*result == true || *result == "true" || result.as_i64().is_some_and(|it| it != 0))
    }

    fn count(&self, which: impl FnOnce(&mut Counts) -> &mut u64) {
        let mut counts = self.counts.get();
        *which(&mut counts) += 1;
        self.counts.set(counts);
    }
}
