//! Answers one request of the REST API: decides it on a table that is new enough, and appends its records.

use super::follower::{self, CATCH_UP_MAX, LEADER_CHANGE_MAX, RETRY};
use super::ids;
use super::leader::{self, CONFLICT};
use super::state::{Position, Snapshot};
use super::topic::{self, Leader};
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_base::budget::Held;
use flowstone_base::node::Node;
use flowstone_base::refusal::Refusal;
use flowstone_batch::BatchBuilder;
use flowstone_controller::SCHEMAS_TOPIC;
use flowstone_registry::{
    Access, ApiError, Call, Change, Compiled, Decision, Question, Response, Situation, Writer,
    decide, decide_quickly,
};
use flowstone_runtime::{deadline, now, offload_costly, sleep, wall_clock, yield_now};
use flowstone_security::audit::changes::{change, listed};
use flowstone_security::identity::Identity;
use flowstone_security::permissions::Permissions;
use flowstone_types::{AclResource, Offset};
use flowstone_wire::ErrorCode;
use flowstone_wire::mirror::ConditionalAppend;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A write makes no further attempt after this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// A response of at most this size never waits for memory.
const OWN_RESPONSE_BYTES: usize = 16 << 10;
/// So many permissions are checked before other tasks of the shard run.
const QUESTIONS_AT_ONCE: usize = 500;
/// Confluent's error code for a schema that the topic does not take.
const TOO_LARGE: u32 = 42209;

/// Answers a request. The response counts in the shard's memory until the second value is dropped.
pub async fn answer(
    broker: &Rc<Broker>,
    client: &Identity,
    call: Call,
    is_deletion: bool,
) -> Result<(Response, Held), ApiError> {
    let permissions = Permissions::new(&broker.view, client, call.name(), &broker.security);
    let is_free = permissions.allows_everything();
    let access = if is_free { Access::Everything } else { Access::Answers(BTreeMap::new()) };
    let mut caller = Caller { broker, client, permissions, call: Arc::new(call), access };
    let mut decided = caller.read().await?;
    if decided.writes() {
        decided = Box::pin(caller.write(decided, is_deletion)).await?;
        if let Some(id) = decided.decision.change.as_ref().and_then(|it| it.id) {
            Box::pin(ids::report(broker, id)).await;
        }
    }
    if let Some(Question { operation, resource, name }) = &decided.decision.denied {
        caller.permissions.may(*operation, *resource, name); // Counts and logs the denial.
    }
    Ok((decided.decision.response, decided.memory))
}

/// A request that is being answered.
struct Caller<'a> {
    broker: &'a Rc<Broker>,
    client: &'a Identity,
    permissions: Permissions<'a>,
    call: Arc<Call>,
    /// The permissions that were checked so far.
    access: Access,
}

/// A decision, and the table that it is valid for.
struct Decided {
    decision: Decision,
    snapshot: Arc<Snapshot>,
    memory: Held,
}

impl Decided {
    fn writes(&self) -> bool {
        !self.decision.records.is_empty()
    }
}

impl Caller<'_> {
    /// Decides on a current table. An older one is enough for an answer that cannot change, and for records: the leader checks those.
    async fn read(&mut self) -> Result<Decided, ApiError> {
        let Some(snapshot) = follower::newest(self.broker) else {
            let snapshot = follower::catch_up(self.broker, now().after(CATCH_UP_MAX)).await;
            return Ok(self.decide(snapshot.map_err(no_leader)?).await);
        };
        let decided = self.decide(snapshot).await;
        if decided.writes() || decided.decision.is_immutable {
            return Ok(decided);
        }
        let survives = decided.decision.is_lasting;
        let patience = match (survives, self.broker.registry().shared.is_failing.load(Relaxed)) {
            (true, true) => 2 * RETRY,
            (true, false) => LEADER_CHANGE_MAX,
            (false, _) => CATCH_UP_MAX,
        };
        match follower::catch_up(self.broker, now().after(patience)).await {
            Ok(snapshot) => Ok(self.update(decided, snapshot).await),
            Err(_) if survives => Ok(decided),
            Err(why) => Err(no_leader(why)),
        }
    }

    /// Appends the records of a decision, and decides again until they are committed or no longer needed.
    async fn write(
        &mut self,
        mut decided: Decided,
        is_deletion: bool,
    ) -> Result<Decided, ApiError> {
        let broker = self.broker;
        let mut until = now().after(WRITE_TIMEOUT);
        let _turn = deadline(until, broker.registry().writers.wait()).await.ok_or_else(|| {
            ApiError::timeout("earlier changes are not committed yet, so this one was not tried")
        })?;
        if let Some(snapshot) = follower::newest(broker) {
            decided = self.update(decided, snapshot).await;
        }
        // Where the log ended before the first attempt that may have been appended.
        let mut unknown: Option<Offset> = None;
        // If a deletion takes several batches, only the response of the first lists all versions.
        let mut of_first_part = None;
        loop {
            let before = decided.snapshot.position;
            let outcome = match before {
                _ if !decided.writes() => Ok(()),
                None => Ok(topic::create(broker).await.map_err(|why| no_leader(why.text()))?),
                Some(position) => {
                    let outcome = self.append(position, &decided.decision).await;
                    if outcome.is_ok() && decided.decision.is_partial {
                        of_first_part.get_or_insert_with(|| decided.decision.response.clone());
                    } else if outcome.is_ok() {
                        if let Some(response) = of_first_part {
                            decided.decision.response = response;
                        }
                        // The next request of this client may be answered without a round.
                        let _ = follower::catch_up(broker, now().after(LEADER_CHANGE_MAX)).await;
                        return Ok(decided);
                    }
                    outcome
                }
            };
            match outcome.as_ref().map_err(|why| why.code) {
                Ok(()) => (until, unknown) = (now().after(WRITE_TIMEOUT), None),
                Err(ErrorCode::RequestTimedOut) => unknown = unknown.or(before.map(|it| it.end)),
                Err(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) => {
                    let text = format!(
                        "the change is too large for max.message.bytes or segment.bytes of {SCHEMAS_TOPIC}"
                    );
                    return Err(ApiError::new(TOO_LARGE, text));
                }
                Err(_) => {}
            }
            let failed = |why: &str| match unknown {
                Some(_) => ApiError::timeout(format!("the change may have been made: {why}")),
                None => no_leader(why),
            };
            let why = outcome.as_ref().err().map_or_default(Refusal::text);
            let snapshot =
                follower::catch_up(broker, until.max(now().after(LEADER_CHANGE_MAX))).await;
            let snapshot = snapshot.map_err(|why| failed(&why.to_string()))?;
            // Another decision could delete another version.
            if is_deletion && unknown.is_some() && unknown != snapshot.position.map(|it| it.end) {
                return Err(failed(&why));
            }
            if decided.writes() && Arc::ptr_eq(&snapshot, &decided.snapshot) {
                sleep(RETRY).await;
            }
            decided = self.update(decided, snapshot).await;
            if !decided.writes() {
                if let Some(position) =
                    before.filter(|_| outcome.is_err_and(|it| it.code == CONFLICT))
                {
                    let _ = self.ask_leader(position, Bytes::new()).await; // Otherwise the turn expires.
                }
                let is_certain = unknown.is_none() || decided.decision.response.status == 200;
                return if is_certain { Ok(decided) } else { Err(failed(&why)) };
            }
            if now() >= until {
                return Err(failed(&why));
            }
        }
    }

    /// One attempt. The audit log gets the change if it was made, or may have been.
    async fn append(&self, position: Position, decision: &Decision) -> Result<(), Refusal> {
        let mut batch = BatchBuilder::new(Offset::ZERO);
        let time = wall_clock();
        for (key, value) in &decision.records {
            batch.push(time, Some(key), value.as_deref(), &[]);
        }
        let outcome = self.ask_leader(position, batch.build()).await;
        let code = outcome.as_ref().map_or_else(|why| why.code, |()| ErrorCode::None);
        if let (Some(made), ErrorCode::None | ErrorCode::RequestTimedOut) = (&decision.change, code)
        {
            let audit = &self.broker.security.audit;
            audit.registry_changed(self.client, self.call.name(), audited(made, code));
        }
        outcome
    }

    async fn ask_leader(&self, position: Position, batch: Bytes) -> Result<(), Refusal> {
        let broker = self.broker;
        let leader = Leader::of(broker, position.topic)?;
        if leader.epoch != position.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch.into());
        }
        let writer = u64::from(broker.node.id.0.unsigned_abs()) << 32 | broker.index as u64;
        let append = (ConditionalAppend { end: position.end, writer }, batch);
        leader::ask(broker, &broker.registry().links, leader, Some(append)).await.map(drop)
    }

    /// Decides again if the table has changed.
    async fn update(&mut self, decided: Decided, snapshot: Arc<Snapshot>) -> Decided {
        if Arc::ptr_eq(&decided.snapshot, &snapshot) {
            return decided;
        }
        drop(decided); // The next decision may wait for its memory.
        self.decide(snapshot).await
    }

    /// Decides on this shard if that is quick, and else on another thread.
    async fn decide(&mut self, snapshot: Arc<Snapshot>) -> Decided {
        let broker = self.broker;
        let registry = self.broker.registry();
        let fits = |decision: &Decision| {
            decision.response.body.len() <= OWN_RESPONSE_BYTES || registry.responses.free() > 0
        };
        loop {
            let compiled = follower::compiled(broker);
            let now_ms = wall_clock().0;
            let here = situation(&broker.node, &snapshot, compiled, &self.access, now_ms);
            let outcome = match decide_quickly(&self.call, &here) {
                Some(outcome) if outcome.as_ref().ok().is_none_or(fits) => outcome,
                _ => Box::pin(self.decide_elsewhere(Arc::clone(&snapshot))).await,
            };
            match outcome {
                Ok(decision) => {
                    let memory = registry.responses.hold(decision.response.body.len() as u64);
                    return Decided { decision, snapshot, memory };
                }
                Err(questions) => self.check(questions).await,
            }
        }
    }

    async fn decide_elsewhere(
        &mut self,
        snapshot: Arc<Snapshot>,
    ) -> Result<Decision, Vec<Question>> {
        let broker = self.broker;
        let registry = self.broker.registry();
        let _turn = registry.costly.wait().await;
        let _room = registry.responses.take(1).await;
        let node = Arc::clone(&broker.node);
        let compiled = Arc::clone(follower::compiled(broker));
        let access = std::mem::replace(&mut self.access, Access::Answers(BTreeMap::new()));
        let call = Arc::clone(&self.call);
        let now_ms = wall_clock().0;
        let work = move || {
            (decide(&call, &situation(&node, &snapshot, &compiled, &access, now_ms)), access)
        };
        let outcome;
        (outcome, self.access) = offload_costly(work).await;
        outcome
    }

    /// Asks the ACLs or the policy.
    async fn check(&mut self, questions: Vec<Question>) {
        let Access::Answers(answers) = &mut self.access else {
            unreachable!("a client that may do everything is asked nothing");
        };
        for (at, some) in questions.chunks(QUESTIONS_AT_ONCE).enumerate() {
            if at > 0 {
                yield_now().await;
            }
            self.permissions.foresee(some.iter().map(for_authorizer)).await;
            let answer = |it: &Question| (it.clone(), self.permissions.answer(for_authorizer(it)));
            answers.extend(some.iter().map(answer));
        }
    }
}

fn for_authorizer(question: &Question) -> flowstone_access::Question<'_> {
    flowstone_access::Question::new(question.operation, question.resource, &question.name)
}

fn situation<'a>(
    node: &'a Node,
    snapshot: &'a Snapshot,
    compiled: &'a Compiled,
    access: &'a Access,
    now_ms: i64,
) -> Situation<'a> {
    Situation {
        table: &snapshot.table,
        compiled,
        access,
        writer: snapshot.standing.read_only.clone().map_or(Writer::Owner, Writer::NotOwner),
        origin: snapshot.standing.origin,
        memory_bytes_max: node.config.settings.registry_memory_bytes as usize,
        now_ms,
        cluster_id: &node.cluster_id,
        server_version: flowstone_runtime::version::current(),
    }
}

fn no_leader(why: impl std::fmt::Display) -> ApiError {
    ApiError::no_leader(why.to_string())
}

/// A change as the audit log has it.
fn audited(made: &Change, code: ErrorCode) -> flowstone_audit::Change {
    let details = [
        made.version.map(|version| format!("version {version}")),
        made.id.map(|id| format!("id {id}")),
        made.setting.clone(),
        made.is_permanent.then(|| "permanent".to_owned()),
    ];
    let details = listed(details.into_iter().flatten());
    match &made.subject {
        Some(subject) => change("SUBJECT", subject, Some(&details), code as i16),
        None => change("CLUSTER", AclResource::CLUSTER_NAME, Some(&details), code as i16),
    }
}
