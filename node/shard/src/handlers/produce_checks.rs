//! Checks a produced batch against the settings of its topic, and against its schemas. A batch that takes long is checked on another thread.

use crate::connections::client::Client;
use crate::shard::Shard;
use crate::time_slice::TimeSlice;
use bytes::Bytes;
use flowstone_audit::kept;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{self as batch, BatchHeader, Checked, Codec, Compression, Rejected, Rules};
use flowstone_config::Validation;
use flowstone_runtime::{now, offload, wall_clock};
use flowstone_types::{PartitionId, Timestamp};
use flowstone_wire::ErrorCode;
use flowstone_wire::symptoms::Kind;
use std::fmt::Display;
use std::future::ready;
use std::iter::once;
use std::rc::Rc;
use std::sync::Arc;

/// From this version on, batches may be compressed with zstd (KIP-110).
const ZSTD_SINCE_VERSION: i16 = 7;

/// If more bytes than this have to be recompressed, the batch is checked on another thread. gzip needs 1 ms for
/// these bytes, and 17 ms for a batch of 1 MiB. The shard would serve nobody meanwhile.
const CONVERTED_HERE_BYTES_MAX: usize = 64 << 10;
/// The same limit for the other codecs, up to the default level of zstd. That level needs 1 ms for
/// these bytes.
const CONVERTED_FAST_BYTES_MAX: usize = 256 << 10;
const ZSTD_FAST_LEVEL_MAX: i32 = 3;
/// If more bytes than this have to be decompressed, the batch is checked on another thread. gzip
/// needs 2 ms for these bytes.
const INFLATED_HERE_BYTES_MAX: usize = 1 << 20;

/// Checks a client's batch for a partition that it may write to.
pub async fn check(
    shard: &Rc<Shard>,
    client: &Client,
    id: PartitionId,
    records: Bytes,
    slice: &mut TimeSlice,
) -> Result<Checked, Refusal> {
    let settings = shard.view.settings(id.topic)?;
    let bytes = records.len();
    if settings.is_internal && !client.is_admin() {
        let text = format!("clients may not write to the internal topic {}", settings.topic);
        return Err(Refusal::new(ErrorCode::InvalidTopicException, &text));
    }
    settings.check_writable()?;
    let rules = settings.rules(client.version >= ZSTD_SINCE_VERSION);
    let now = wall_clock();
    let checked = if is_plain(&records, &rules, now) {
        batch::check(records, &rules, now)
    } else {
        client.stay();
        let header = BatchHeader::parse(&records);
        let checked = Box::pin(check_with_codec(shard, records, rules, now, slice)).await;
        if let (Ok(header), Err(Rejected::NoMemory)) = (header, &checked) {
            Box::pin(expect_retry(shard, id, header)).await;
        }
        checked
    };
    let batch = checked.map_err(|why| {
        shard.metrics.batch_refused(id.topic, bytes);
        note_refused(shard, client, &settings.topic, why.into())
    })?;
    if let Some(validation) = settings.validation {
        let topic = &settings.topic;
        Box::pin(validate(shard, client, (topic, id), validation, &batch, slice)).await?;
    }
    client.count_use(&shard.node.status.users, id.topic, true, bytes, now);
    Ok(batch)
}

/// Checks the records of a batch against their schemas.
async fn validate(
    shard: &Rc<Shard>,
    client: &Client,
    (topic, id): (&Arc<str>, PartitionId),
    validation: Validation,
    batch: &Checked,
    slice: &mut TimeSlice,
) -> Result<(), Refusal> {
    client.stay();
    slice.yield_if_over().await;
    let found = shard.services().validate(Arc::clone(topic), validation, batch.bytes.clone()).await;
    if found.invalid_records > 0 {
        shard.metrics.records_invalid(id.topic, found.invalid_records);
    }
    let Some(refusal) = found.refusal else {
        if let Some(fault) = found.reported {
            note(shard, client, topic, (Kind::InvalidRecords, "accepted"), &fault);
        }
        return Ok(());
    };
    if refusal.code == ErrorCode::NotEnoughReplicas {
        expect_retry(shard, id, batch.header).await;
    }
    shard.metrics.batch_refused(id.topic, batch.bytes.len());
    Err(note_refused(shard, client, topic, refusal))
}

/// Tells the partition that the producer will send this batch again. Later batches must not
/// overtake it.
async fn expect_retry(shard: &Rc<Shard>, id: PartitionId, header: BatchHeader) {
    let note_refusal = move |owner: &Rc<Shard>| {
        if let Some(partition) = owner.replicas.find(id) {
            partition.note_refusal(&header);
        }
        ready(())
    };
    shard.owners.settled(once(id)).await;
    shard.call(shard.owners.of(id), note_refusal).await;
}

/// Records an invalid or oversized batch among the broker's recent problems, for the operator. The
/// producer may ignore the error that it gets.
#[cold]
fn note_refused(shard: &Shard, client: &Client, topic: &str, refusal: Refusal) -> Refusal {
    note(shard, client, topic, (Kind::RefusedBatches, "refused"), &refusal);
    refusal
}

fn note(
    shard: &Shard,
    client: &Client,
    topic: &str,
    (kind, verb): (Kind, &str),
    why: &dyn Display,
) {
    shard.metrics.symptoms.borrow_mut().note(now(), kind, format!("topic {topic}"), || {
        let id = kept(client.id.as_deref().unwrap_or(""));
        let host = client.address.ip();
        format!("{verb} a batch of client {id:?} at {host}: {}", kept(&why.to_string()))
    });
}

/// Whether the check of a batch neither decompresses nor compresses.
fn is_plain(records: &[u8], rules: &Rules, now: Timestamp) -> bool {
    batch::conversion_bytes(records, rules) == 0 && batch::inflated_bytes(records, rules, now) == 0
}

/// Checks a batch that must be decompressed or recompressed: a small one on this shard, a large one
/// on another thread.
pub async fn check_with_codec(
    shard: &Shard,
    records: Bytes,
    rules: Rules,
    now: Timestamp,
    slice: &mut TimeSlice,
) -> Result<Checked, Rejected> {
    let converted = batch::conversion_bytes(&records, &rules);
    let inflated = batch::inflated_bytes(&records, &rules, now);
    let bytes_max = match rules.compression {
        _ if converted == 0 => INFLATED_HERE_BYTES_MAX,
        Compression::Fixed { codec: Codec::Gzip, .. } => CONVERTED_HERE_BYTES_MAX,
        Compression::Fixed { codec: Codec::Zstd, level } if level > Some(ZSTD_FAST_LEVEL_MAX) => {
            CONVERTED_HERE_BYTES_MAX
        }
        Compression::Fixed { .. } | Compression::Producer => CONVERTED_FAST_BYTES_MAX,
    };
    let memory = &shard.connections.memory;
    let check_here =
        || batch::check_within(&records, &rules, now, bytes_max, &mut memory.codecs.borrow_mut());
    slice.yield_if_over().await;
    if converted.max(inflated) <= bytes_max
        && let Some(checked) = check_here()
    {
        return checked;
    }
    let window = batch::window_bytes(&records) as u64;
    let _window = memory.windows.take(window).await;
    offload(move || batch::check(records, &rules, now)).await
}
