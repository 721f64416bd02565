//! Checks a producer's batch against its schemas: performs what `flowstone_registry::validation` decides.
//!
//! A check begins on the shard, with the node's current table of schemas. A long check continues on
//! another thread, in short turns. If a schema is unknown, the check waits for a newer table.
//!
//! Invariant: a check holds no memory that other work needs, and only one check of the node holds a thread for long.

use super::state::HOME_SHARD;
use super::{caught_up, compiled, table};
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_batch::window_bytes;
use flowstone_config::Validation;
use flowstone_registry::Table;
use flowstone_registry::validation::{BatchCheck, Faults, Place, Schemas, Stop};
use flowstone_runtime::{deadline, now, offload, offload_costly};
use flowstone_shard::services::Findings;
use flowstone_wire::ErrorCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long one batch is checked on the shard.
const ON_SHARD_MAX: Duration = Duration::from_millis(1);
/// After this time, a check gives its thread and its memory back, and waits for its next turn.
const TURN_MAX: Duration = Duration::from_millis(25);
/// The decompressed pieces of a batch.
const PIECES_BYTES: usize = 2 << 20;
/// The node's one costly check has one in so many bytes of the node's memory. The cache leaves that much free.
const COSTLY_PART: u64 = 4;
/// It has at least this much, which suffices for any value of 1 MiB.
const COSTLY_BYTES_MIN: u64 = 64 << 20;
/// The longest time that one batch is checked on other threads. Only a schema that is deliberately
/// slow to check comes near this limit.
const OFF_SHARD_MAX: Duration = Duration::from_secs(10);
/// How long a batch waits for a newer table of schemas, if its topic only reports invalid records
/// and does not refuse them.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);
/// After a wait of `REPORT_WAIT_MAX` has failed, topics that only report invalid records use the
/// node's current table for this long, without waiting.
const REPORT_PAUSE: Duration = Duration::from_secs(10);

/// Checks the records of a batch against the schemas of their topic.
pub async fn validate(
    broker: &Rc<Broker>,
    topic: Arc<str>,
    validation: Validation,
    batch: Bytes,
) -> Findings {
    let window_bytes = window_bytes(&batch);
    let table = table(broker).unwrap_or_default();
    let compiled = Arc::clone(compiled(broker));
    let schemas = Schemas { table, is_current: false, compiled };
    let check = BatchCheck::new(topic, validation, batch);
    let mut job = Job { check, schemas, window_bytes, place: Place::Shard, spent: Duration::ZERO };
    let mut result = job.run();
    let unfinished = loop {
        match result {
            Ok(()) => break None,
            Err(Stop::UnknownSchema) => match newer_table(broker, validation).await {
                Ok(table) => {
                    job.schemas.table = table;
                    job.schemas.is_current = true;
                }
                // NOT_ENOUGH_REPLICAS is used because every producer retries after that error.
                Err(why) => break Some(Refusal::new(ErrorCode::NotEnoughReplicas, why)),
            },
            Err(Stop::Large | Stop::Uncompiled) => job.place = job.place.next(costly_bytes(broker)),
            Err(Stop::OutOfTime) if job.spent < OFF_SHARD_MAX => {}
            Err(Stop::OutOfTime) => {
                let why = format!(
                    "its records cannot be checked against their schemas within {} s. Send smaller batches",
                    OFF_SHARD_MAX.as_secs()
                );
                break Some(Refusal::new(ErrorCode::MessageTooLarge, why));
            }
        }
        (result, job) = Box::pin(job.take_turn(broker, result == Err(Stop::Uncompiled))).await;
    };
    let Faults { count, refused, reported } = job.check.into_faults();
    let refusal = invalid_records(refused).or(unfinished.filter(|_| validation.may_refuse()));
    Findings { invalid_records: count, refusal, reported }
}

fn costly_bytes(broker: &Broker) -> usize {
    let node = &broker.node;
    let bytes = node.memory.shard_bytes * node.data_shards.len() as u64;
    COSTLY_BYTES_MIN.max(bytes / COSTLY_PART) as usize
}

/// A check between its turns.
struct Job {
    check: BatchCheck,
    schemas: Schemas,
    /// The memory of the batch's decompressor.
    window_bytes: usize,
    place: Place,
    /// The time of all turns.
    spent: Duration,
}

impl Job {
    /// Waits for memory and a thread, and runs one turn. `compiles` says that the turn begins with a compilation.
    async fn take_turn(mut self, broker: &Rc<Broker>, compiles: bool) -> (Result<(), Stop>, Self) {
        let place = self.place;
        let inflating_bytes = self.window_bytes + PIECES_BYTES;
        let work = move || (self.run(), self);
        match place {
            Place::Shard => work(),
            Place::Thread(effort) => {
                let bytes = effort.memory_bytes + inflating_bytes;
                let _memory = broker.registry().validations.take(bytes as u64).await;
                if compiles { offload_costly(work).await } else { offload(work).await }
            }
            Place::Alone(_) => {
                let in_turn = async move |home: Rc<Broker>| {
                    let _turn = home.registry().costly_validations.wait().await;
                    offload_costly(work).await
                };
                broker.call(HOME_SHARD, move |home| in_turn(Rc::clone(home))).await
            }
        }
    }

    /// A turn on a thread first decompresses the records that are checked already. It then goes on for at least that long.
    fn run(&mut self) -> Result<(), Stop> {
        let began = now();
        let mut until = (self.place == Place::Shard).then(|| began.after(ON_SHARD_MAX));
        let is_over = || {
            let time = now();
            time >= *until.get_or_insert_with(|| time.after(TURN_MAX.max(time.since(began))))
        };
        let result = self.check.run(&self.schemas, self.place, is_over);
        if self.place != Place::Shard {
            self.spent += now().since(began);
        }
        result
    }
}

/// A table with every schema that was registered before the batch arrived. A topic that only
/// reports invalid records must not block its producers. So it may get an older table, in which a
/// new schema counts as unknown.
async fn newer_table(broker: &Rc<Broker>, validation: Validation) -> Result<Arc<Table>, String> {
    if validation.may_refuse() {
        let table = caught_up(broker).await;
        return table.map_err(|why| format!("the schemas of this batch are not known yet: {why}"));
    }
    let pause = &broker.registry().reports_pause_until;
    if now() >= pause.get() {
        if let Some(Ok(table)) = deadline(now().after(REPORT_WAIT_MAX), caught_up(broker)).await {
            return Ok(table);
        }
        pause.set(now().after(REPORT_PAUSE));
    }
    Ok(table(broker).unwrap_or_default())
}

/// The refusal for these invalid records. librdkafka shows only the batch's error message, so that
/// message repeats the first record's fault.
fn invalid_records(refused: Vec<(i32, String)>) -> Option<Refusal> {
    let refusal = Refusal::new(ErrorCode::InvalidRecord, &refused.first()?.1);
    let record_errors = refused.into_iter().map(|(index, why)| (index, Some(why))).collect();
    Some(Refusal { record_errors, ..refusal })
}
