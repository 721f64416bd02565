//! Writes the dead letters of a share partition (KIP-1191), one batch at a time, and then archives their records.
//!
//! Records wait as ranges of offsets. They count as in flight, so a slow dead-letter topic slows its group down.

use super::dead_letter_writes::WRITING_BYTES_MAX;
use super::partitions::Led;
use super::read;
use super::settings::GroupSettings;
use crate::broker::Broker;
use crate::cluster::auto_create;
use crate::cluster::own_produce::produce;
use bytes::Bytes;
use flowstone_audit::kept;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{batches, window_bytes};
use flowstone_metadata::ConfigResource;
use flowstone_runtime::{local, now, offload, sleep, spawn, wall_clock};
use flowstone_shard::shard::Shard;
use flowstone_share::{
    DEAD_LETTER_BATCH_BYTES, DeadLetterBatch, DeadLetterRetries, DeadLetterSource,
    DeadLetterTopicRules, DeadLetters, Key, Text,
};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use std::convert::Infallible;
use std::rc::Rc;
use tracing::{debug, error, warn};

/// The config with which a topic takes dead letters.
const ENABLED_KEY: &str = "errors.deadletterqueue.group.enable";

/// Where the dead letters of a share partition go.
struct Destination {
    topic: String,
    id: PartitionId,
    /// The largest batch that the topic takes.
    bytes_max: usize,
    copies_records: bool,
}

/// The dead letters that need no further attempt.
struct Settled {
    /// They are those below this offset.
    end: i64,
    /// Whether they are committed, or why they are dropped.
    result: Result<(), Refusal>,
}

/// Runs until the share partition ends.
pub async fn run(broker: &Rc<Broker>, led: &Rc<Led>) -> Result<Infallible, Refusal> {
    loop {
        let limits = led.delivery.get().limits;
        let found = led.with(|core| (core.dead_letters(&limits), core.version()))?;
        let (waiting, version) = found.expect("it was loaded");
        if waiting.is_empty() {
            led.settled.notified().await;
            continue;
        }
        // Until then, another leader may deliver these records again.
        led.until_stored(version).await?;
        // In a task of its own, so that no request is abandoned on a connection that other share partitions use.
        let broker = Rc::clone(broker);
        let led = Rc::clone(led);
        let (sender, ended) = local::oneshot();
        spawn(async move { drop(sender.send(write_all(&broker, &led, waiting).await)) });
        ended.await.expect("a task runs to its end")?;
    }
}

/// Archives all records of `waiting`, unless the share partition ends.
async fn write_all(
    broker: &Rc<Broker>,
    led: &Led,
    mut waiting: Vec<DeadLetters>,
) -> Result<(), Refusal> {
    let group = &led.key.group;
    let mut retries = DeadLetterRetries::default();
    while let Some(first_offset) = waiting.first().map(|it| it.offsets.start) {
        led.with(|_| ())?;
        led.check_leader()?;
        let Settled { end, result } = match write_batch(broker, led, &waiting, &retries).await {
            Ok(settled) => settled,
            Err(why) => {
                if let Some(pause) = retries.failed(now()) {
                    debug!(group = ?kept(group), "dead letters will be written again: {why}");
                    sleep(pause).await;
                    continue;
                }
                Settled { end: i64::MAX, result: Err(why) }
            }
        };
        retries = DeadLetterRetries::default();
        let last_offset = waiting[waiting.len() - 1].offsets.end.min(end) - 1;
        let records =
            led.with(|core| core.archive_dead_letters(&mut waiting, end))?.unwrap_or(0) as u64;
        led.changed.notify_all();
        let writes = &broker.shares().dead_letters;
        let Err(why) = result else {
            writes.count(group, |counts| counts.written += records);
            continue;
        };
        writes.count(group, |counts| {
            counts.dropped += records;
            counts.failures += 1;
        });
        writes.dropped_log.line(|left_out| {
            error!(
                group = ?kept(group),
                topic = &*led.partition.topic,
                partition = led.key.partition.index,
                records,
                first_offset,
                last_offset,
                left_out,
                "records of a share group are archived without dead letters: {}",
                why.text()
            );
        });
    }
    Ok(())
}

/// One attempt to write the first dead letters of `waiting`. An error may pass.
async fn write_batch(
    broker: &Rc<Broker>,
    led: &Led,
    waiting: &[DeadLetters],
    retries: &DeadLetterRetries,
) -> Result<Settled, Refusal> {
    let to = match destination(broker, &led.key).await {
        Err(why) if is_lasting(&why) => return Ok(Settled { end: i64::MAX, result: Err(why) }),
        found => found?,
    };
    let writes = &broker.shares().dead_letters;
    let mut memory = writes.memory.take((to.bytes_max as u64).min(WRITING_BYTES_MAX / 2)).await;
    let DeadLetterBatch { bytes, end, not_copied } =
        build(broker, led, waiting, &to, retries).await?;
    memory.set(bytes.len() as u64);
    led.check_leader()?;
    writes.count(&led.key.group, |counts| counts.requests += 1);
    match produce(broker, &writes.links, (&to.topic, to.id), bytes).await {
        Err(why) if is_lasting(&why) => return Ok(Settled { end, result: Err(why) }),
        produced => produced?,
    }
    if to.copies_records && not_copied > 0 {
        broker.peer_log.line(|left_out| {
            warn!(
                group = ?kept(&led.key.group),
                topic = to.topic,
                records = not_copied,
                left_out,
                "dead letters have no key and value: the records are deleted, unreadable, or too large for max.message.bytes of this topic"
            );
        });
    }
    Ok(Settled { end, result: Ok(()) })
}

/// Whether only an operator can remove the cause. Kafka does not retry after these errors either.
fn is_lasting(why: &Refusal) -> bool {
    matches!(
        why.code,
        ErrorCode::InvalidConfig
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidRequest
            | ErrorCode::InvalidTimestamp
            | ErrorCode::MessageTooLarge
            | ErrorCode::TopicAuthorizationFailed
    )
}

/// Checks the dead-letter topic of a group, and creates it if that is allowed.
async fn destination(broker: &Rc<Broker>, key: &Key) -> Result<Destination, Refusal> {
    let config = broker.view.config();
    let image = broker.view.image();
    let group = GroupSettings::of(&config, &image, &key.group);
    let name = group.dead_letter_topic();
    let topic = image.topics.named(name);
    let enabled = image.config(&ConfigResource::topic(name), ENABLED_KEY);
    let is_enabled = enabled.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
    let rules = DeadLetterTopicRules {
        prefix: &config.settings.dead_letter_prefix,
        may_create: config.settings.dead_letter_auto_create,
    };
    rules.check(name, topic.map(|_| is_enabled)).map_err(|why| {
        Refusal::new(ErrorCode::InvalidConfig, format!("{:?}: {why}", kept(name)))
    })?;
    let Some(topic) = topic.filter(|topic| topic.partition_count() > 0) else {
        auto_create::ensure(
            broker,
            name,
            &[(ENABLED_KEY, "true"), ("message.timestamp.type", "CreateTime")],
        )
        .await?;
        // The next attempt checks the topic, which someone else may have created first.
        return Err(ErrorCode::UnknownTopicOrPartition.into());
    };
    let limits = broker.view.settings(topic.id)?.rules(true);
    Ok(Destination {
        topic: name.to_owned(),
        id: PartitionId {
            topic: topic.id,
            index: key.partition.index % topic.partition_count() as i32,
        },
        bytes_max: limits.max_message_bytes.min(limits.segment_bytes),
        copies_records: group.copies_dead_letters(),
    })
}

/// Reads the first records of `waiting` if they are to be copied, and builds their dead letters on another thread.
async fn build(
    shard: &Shard,
    led: &Led,
    waiting: &[DeadLetters],
    to: &Destination,
    retries: &DeadLetterRetries,
) -> Result<DeadLetterBatch, Refusal> {
    let from = waiting[0].offsets.start;
    let log_start = led.partition.log.log_start().0;
    let memory = &shard.connections.memory;
    let (originals, end, _held) = if !to.copies_records {
        (Bytes::new(), i64::MAX, None)
    } else if from < log_start {
        (Bytes::new(), log_start, None)
    } else {
        match read::copy(led, from, DEAD_LETTER_BATCH_BYTES, memory.for_responses(false)).await {
            Ok((originals, end, held)) => (originals, end, Some(held)),
            Err(why) if retries.awaits_originals(now()) => return Err(why),
            Err(_) => (Bytes::new(), i64::MAX, None),
        }
    };
    let window = batches(&originals).map_while(Result::ok).map(|(_, _, it)| window_bytes(it)).max();
    let _window = memory.windows.take(window.unwrap_or(0) as u64).await;
    let source = DeadLetterSource {
        group: Text::clone(&led.key.group),
        topic: Text::from(&*led.partition.topic),
        partition: led.key.partition.index,
        originals,
        end,
    };
    let waiting = waiting.to_vec();
    let bytes_max = to.bytes_max;
    let time = wall_clock();
    Ok(offload(move || source.batch(&waiting, bytes_max, time)).await)
}
