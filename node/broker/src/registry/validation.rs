//! Checks a producer's batch against its schemas: performs what `flowstone_registry::validation` decides.
//!
//! A check begins on the shard, with the node's current table of schemas. A long check continues on
//! another thread. If a schema is unknown, the check waits for a newer table.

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
/// The longest time that one batch is checked on another thread. Only a schema that is deliberately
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
    let window = window_bytes(&batch) as u64;
    let mut check = BatchCheck::new(topic, validation, batch);
    let table = table(broker).unwrap_or_default();
    let compiled = Arc::clone(compiled(broker));
    let mut schemas = Schemas { table, is_current: false, compiled };
    let mut result = run(&mut check, &schemas, Place::Shard);
    let unfinished = loop {
        match result {
            Ok(()) => break None,
            Err(Stop::UnknownSchema) => match newer_table(broker, validation).await {
                Ok(table) => {
                    schemas.table = table;
                    schemas.is_current = true;
                    result = run(&mut check, &schemas, Place::Shard);
                }
                // NOT_ENOUGH_REPLICAS is used because every producer retries after that error.
                Err(why) => break Some(Refusal::new(ErrorCode::NotEnoughReplicas, why)),
            },
            Err(stop @ (Stop::Large | Stop::Uncompiled)) => {
                let _window = broker.connections.memory.windows.take(window).await;
                let work = move || (run(&mut check, &schemas, Place::Thread), check, schemas);
                let is_costly = stop == Stop::Uncompiled;
                (result, check, schemas) =
                    if is_costly { offload_costly(work).await } else { offload(work).await };
            }
            Err(Stop::OutOfTime) => {
                let why = format!(
                    "its records cannot be checked against their schemas within {} s. Send smaller batches",
                    OFF_SHARD_MAX.as_secs()
                );
                break Some(Refusal::new(ErrorCode::MessageTooLarge, why));
            }
        }
    };
    let Faults { count, refused, reported } = check.into_faults();
    let refusal = invalid_records(refused).or(unfinished.filter(|_| validation.may_refuse()));
    Findings { invalid_records: count, refusal, reported }
}

fn run(check: &mut BatchCheck, schemas: &Schemas, place: Place) -> Result<(), Stop> {
    let until = now().after(if place == Place::Shard { ON_SHARD_MAX } else { OFF_SHARD_MAX });
    check.run(schemas, place, || now() >= until)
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
