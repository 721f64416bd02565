//! Fetches schemas in the background, and decides when a schema counts as unknown.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use flowstone_protect::{Cause, SchemaId, SchemaText, Schemas};
use flowstone_runtime::local::Notify;
use flowstone_runtime::{block_on, deadline, now, spawn};

use crate::client::Registry;

/// After this time, the registry is asked again for a schema that it did not have.
const PERIOD: Duration = Duration::from_secs(1);
/// How long the caller waits for all new lookups of a period. A healthy registry answers sooner.
const LOOKUP_WAIT: Duration = Duration::from_millis(50);
/// Lookups that are not answered, or whose answer nobody has taken yet. Each has a connection.
const LOOKUPS_MAX: usize = 16;
/// The partition that began a lookup may have stopped, or may have got its schemas from another lookup.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// An unknown id that no record has had for so long is waited for again.
const FORGOTTEN_AFTER: Duration = Duration::from_hours(1);

type Wanted = (String, BTreeSet<SchemaId>);

struct Answer {
    schemas: Vec<(SchemaId, Option<SchemaText>)>,
    /// The registry has one of these schemas, or the topic's subject.
    knows_topic: bool,
}

/// Schemas that a task fetches.
struct Lookup {
    reply: Rc<Reply>,
    /// When a batch last needed them.
    wanted: Instant,
}

#[derive(Default)]
struct Reply {
    answer: RefCell<Option<Result<Answer, String>>>,
    arrived: Notify,
}

impl Lookup {
    fn start(registry: Rc<Registry>, (topic, ids): Wanted) -> Self {
        let reply = Rc::<Reply>::default();
        let lookup = Self { reply: Rc::clone(&reply), wanted: Instant::now() };
        let task = async move {
            reply.answer.replace(Some(fetch(&registry, &topic, &ids).await));
            reply.arrived.notify_all();
        };
        block_on(async { spawn(task) }); // Only a future may spawn on a command's thread.
        lookup
    }

    /// Takes the answer, if it comes within `time`.
    fn wait(&self, time: Duration) -> Option<Result<Answer, String>> {
        if self.reply.answer.borrow().is_none() {
            block_on(deadline(now().after(time), self.reply.arrived.notified()));
        }
        self.reply.answer.take()
    }
}

/// Each context of a registry has its own ids, so topics do not share their schemas.
#[derive(Default)]
struct OfTopic {
    schemas: Schemas,
    is_known: bool,
    /// When the registry first lacked an id, and when it last did.
    unknown: BTreeMap<SchemaId, (Instant, Instant)>,
}

/// The schemas of all topics.
pub struct Lookups {
    /// Whether a record waits for a lagging registry before it is dropped. Only a process that copies drops records.
    pub is_patient: bool,
    registry: Option<Rc<Registry>>,
    topics: BTreeMap<String, OfTopic>,
    running: BTreeMap<Wanted, Lookup>,
    /// The start of this period.
    period: Instant,
    /// What is left of [`LOOKUP_WAIT`] in it.
    wait_left: Duration,
}

impl Lookups {
    pub fn new(registry: Option<Registry>) -> Self {
        Self {
            is_patient: false,
            registry: registry.map(Rc::new),
            topics: BTreeMap::new(),
            running: BTreeMap::new(),
            period: Instant::now(),
            wait_left: LOOKUP_WAIT,
        }
    }

    pub fn registry(&self) -> Option<&Registry> {
        self.registry.as_deref()
    }

    /// The schemas of a topic that were fetched.
    pub fn schemas(&mut self, topic: &str) -> &Schemas {
        &self.topics.entry(topic.to_owned()).or_default().schemas
    }

    /// Once in each period, forgets which schemas the registry lacks.
    pub fn tick(&mut self) {
        if self.period.elapsed() >= PERIOD {
            for topic in self.topics.values_mut() {
                topic.schemas.trim();
                topic.unknown.retain(|_, (_, last)| last.elapsed() < FORGOTTEN_AFTER);
            }
            self.period = Instant::now();
            self.wait_left = LOOKUP_WAIT;
        }
    }

    /// Fetches schemas, and waits for them.
    pub fn fetch_now(
        &mut self,
        topic: &str,
        ids: &BTreeSet<SchemaId>,
        drops: bool,
    ) -> Result<(), Cause> {
        let registry = self.registry.clone().ok_or_else(|| Cause::SchemasNeeded(ids.clone()))?;
        let answer = block_on(fetch(&registry, topic, ids)).map_err(Cause::Registry)?;
        let needs_evidence = drops && !registry.unknown_wait.is_zero();
        self.insert(topic, answer, needs_evidence.then_some(Duration::ZERO)).map(drop)
    }

    /// Fetches schemas in the background. Returns false if the caller must try again later. With `drops`, an unknown schema
    /// costs a record.
    pub fn fetch_soon(
        &mut self,
        topic: &str,
        ids: &BTreeSet<SchemaId>,
        drops: bool,
    ) -> Result<bool, Cause> {
        let registry = self.registry.clone().ok_or_else(|| Cause::SchemasNeeded(ids.clone()))?;
        let began = Instant::now();
        let wait = registry.unknown_wait;
        let answer = self.look_up(registry, (topic.to_owned(), ids.clone()));
        self.wait_left = self.wait_left.saturating_sub(began.elapsed());
        let Some(answer) = answer else { return Ok(false) };
        let patience = if self.is_patient { wait } else { Duration::ZERO };
        self.insert(
            topic,
            answer.map_err(Cause::Registry)?,
            (drops && !wait.is_zero()).then_some(patience),
        )
    }

    /// With `patience`, a schema is unknown once it has been missing for so long in a registry that knows the topic. Returns
    /// false if a schema is still waited for.
    fn insert(
        &mut self,
        topic: &str,
        answer: Answer,
        patience: Option<Duration>,
    ) -> Result<bool, Cause> {
        let own = self.topics.entry(topic.to_owned()).or_default();
        let now = Instant::now();
        own.is_known |= answer.knows_topic;
        let mut is_complete = true;
        for (id, text) in answer.schemas {
            if let (None, Some(patience)) = (&text, patience) {
                let times = own.unknown.entry(id).and_modify(|times| times.1 = now);
                if now.duration_since(times.or_insert((now, now)).0) < patience {
                    is_complete = false;
                    continue;
                }
                if !own.is_known {
                    return Err(Cause::Registry(format!(
                        "it has neither the record's schema nor the subject {topic}-value, so it may be the wrong registry. Check schema.registry.url. With schema.registry.unknown.wait.ms = 0, the record is dropped"
                    )));
                }
            }
            own.schemas.insert(id, text.as_ref());
        }
        Ok(is_complete)
    }

    /// Takes the answer for these schemas, or lets a task fetch them and waits a moment.
    fn look_up(
        &mut self,
        registry: Rc<Registry>,
        wanted: Wanted,
    ) -> Option<Result<Answer, String>> {
        self.running.retain(|_, it| {
            it.reply.answer.borrow().is_none() || it.wanted.elapsed() < ABANDONED_AFTER
        });
        let (mut lookup, wait) = match self.running.remove(&wanted) {
            Some(lookup) => (lookup, Duration::ZERO),
            None if self.running.len() >= LOOKUPS_MAX => return None,
            None => (Lookup::start(registry, wanted.clone()), self.wait_left),
        };
        let answer = lookup.wait(wait);
        if answer.is_none() {
            lookup.wanted = Instant::now();
            self.running.insert(wanted, lookup);
        }
        answer
    }
}

async fn fetch(
    registry: &Registry,
    topic: &str,
    ids: &BTreeSet<SchemaId>,
) -> Result<Answer, String> {
    let mut schemas = Vec::with_capacity(ids.len());
    for id in ids {
        schemas.push((*id, registry.fetch(*id, topic).await.map_err(|it| it.why)?));
    }
    let knows_topic =
        schemas.iter().any(|(_, text)| text.is_some()) || registry.latest(topic).await.is_some();
    Ok(Answer { schemas, knows_topic })
}
