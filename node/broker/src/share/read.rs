//! Reads one share partition, on the shard that leads it, and acquires records of the read.

use super::partitions::Led;
use bytes::Bytes;
use flowstone_base::budget::Held;
use flowstone_base::refusal::Refusal;
use flowstone_log::AbortedTransaction;
use flowstone_log::windows::headers;
use flowstone_partition::Isolation;
use flowstone_replicas::fetch::memory::{
    Allowance, DISK_READ_BYTES_MIN, ResponseBudgets, memory_for,
};
use flowstone_replicas::fetch::partition_read::{Again, Room, read_partition};
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::Wanted;
use flowstone_replicas::fetch::tiered::{ConsumerId, wake_later};
use flowstone_runtime::{local, now};
use flowstone_share::{Acquired, Ask, LogBatch};
use flowstone_wire::ErrorCode;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// The most that is read of one partition for one response, unless its first batch is larger.
pub const READ_BYTES_MAX: usize = 8 << 20;

/// What is left of a response's limits.
#[derive(Clone, Copy)]
pub struct Budget {
    /// The session, and the records that it may still acquire.
    pub ask: Ask,
    /// The bytes that the response has room for.
    pub bytes: usize,
    /// Whether the response has no records yet. Its first batch may be of any size.
    pub is_empty: bool,
    /// The memory that its first batch lacks.
    pub lack: Option<usize>,
}

/// The records of one partition for a response.
#[derive(Default)]
pub struct Records {
    /// Whole batches.
    pub parts: Vec<Bytes>,
    /// The records in them that are locked now.
    pub acquired: Vec<Acquired>,
}

/// Acquires records as far as `budget` allows, and takes them from it.
pub async fn acquire(
    led: &Rc<Led>,
    budget: &mut Budget,
    memory: &mut Allowance,
) -> Result<Records, Refusal> {
    if led.next_offset()?.is_none() {
        return Ok(Records::default());
    }
    let _turn = led.reading.acquire().await;
    let Some(from) = led.next_offset()? else { return Ok(Records::default()) };
    let delivery = led.delivery.get();
    // The limit is in records, and what is read beyond it is read again for the next consumer.
    let records = budget.ask.records_max.min(delivery.limits.in_flight_max) as usize;
    let expected =
        records.saturating_mul(led.record_bytes.get()).saturating_add(DISK_READ_BYTES_MIN);
    let wanted = wanted(led, from, expected.min(READ_BYTES_MAX));
    let id = ConsumerId::ShareGroup(led.group_hash());
    let reader = Reader::of_leader(id, delivery.isolation);
    let room = Room { bytes: budget.bytes, is_empty: budget.is_empty, is_its_turn: true };
    let attempt = read_partition(&led.partition, &wanted, &reader, room, memory).await;
    if let Again::WithMemory(lack) = attempt.again {
        budget.lack = Some(lack);
    }
    led.awaits_store.set(attempt.awaits_store());
    if attempt.awaits_store() {
        let waiting = Rc::downgrade(led);
        wake_later(&led.partition, &reader, move || {
            if let Some(led) = waiting.upgrade() {
                led.awaits_store.set(false);
                led.changed.notify_all();
            }
        });
        return Ok(Records::default());
    }
    let read = match attempt.result {
        // Retention has just deleted the offset. The next read begins at the new log start offset.
        Err(why) if why.code == ErrorCode::OffsetOutOfRange => return Ok(Records::default()),
        read => read?,
    };

    let (mut batches, positions) = list_batches(&read.parts, &read.aborted);
    if let Some(last) = batches.last() {
        let offsets = last.offsets.end - batches[0].offsets.start;
        led.record_bytes.set(read.bytes.div_ceil(offsets.max(1) as usize));
    } else if !read.has_more {
        // The log ends in a gap.
        let end = match delivery.isolation {
            Isolation::ReadCommitted => read.last_stable_offset,
            Isolation::ReadUncommitted => read.high_watermark,
        };
        batches.push(LogBatch { offsets: from..end.0, is_deliverable: false });
    }
    led.check_leader()?;
    let acquired =
        led.with(|core| core.acquire(from, &batches, budget.ask, &delivery.limits, now()));
    let acquired = acquired?.unwrap_or_default();
    led.changed.notify_all();

    let batch_of = |offset| batches.partition_point(|batch| batch.offsets.end <= offset);
    let sent = acquired.first().zip(acquired.last()).map_or(0..0, |(first, last)| {
        positions[batch_of(first.offsets.start)]..positions[batch_of(last.offsets.end - 1) + 1]
    });
    let count = acquired.iter().map(|it| it.offsets.end - it.offsets.start).sum::<i64>();
    let unsent_offsets = read.offsets.saturating_sub(count.unsigned_abs());
    led.partition.traffic.take_back((read.bytes - sent.len()) as u64, unsent_offsets);
    budget.ask.records_max -= count;
    budget.bytes = budget.bytes.saturating_sub(sent.len());
    budget.is_empty &= sent.is_empty();
    Ok(Records { parts: slice(read.parts, sent), acquired })
}

/// Reads about `bytes` of committed batches from the offset `from` on, without acquiring them. Also returns the offset up to
/// which the log has no other records, which is above `from`, and the memory of the batches.
pub async fn copy(
    led: &Led,
    from: i64,
    bytes: usize,
    budgets: &ResponseBudgets,
) -> Result<(Bytes, i64, Held), Refusal> {
    let id = ConsumerId::DeadLetters(led.group_hash());
    let reader = Reader::of_leader(id, Isolation::ReadUncommitted);
    let room = Room { bytes, is_empty: true, is_its_turn: true };
    let mut needed = memory_for(bytes);
    loop {
        let mut memory = budgets.response_with(needed).await;
        let attempt = read_partition(
            &led.partition,
            &wanted(led, from, bytes),
            &reader,
            room,
            &mut memory.allow(0),
        )
        .await;
        if let Again::WithMemory(lack) = attempt.again {
            needed += lack;
            continue;
        }
        if attempt.awaits_store() {
            drop(memory);
            let (wake, woken) = local::oneshot::<()>();
            wake_later(&led.partition, &reader, move || drop(wake));
            woken.await;
            led.with(|_| ())?;
            continue;
        }
        let read = attempt.result?;
        led.partition.traffic.take_back(read.bytes as u64, read.offsets);
        let end = match list_batches(&read.parts, &[]).0.last() {
            Some(last) => last.offsets.end,
            None if read.has_more => from,
            None => read.high_watermark.0,
        };
        if end <= from {
            // The high watermark of a new leader may be behind.
            return Err(ErrorCode::OffsetNotAvailable.into());
        }
        return Ok((read.parts.concat().into(), end, memory.held));
    }
}

fn wanted(led: &Led, offset: i64, bytes: usize) -> Wanted<()> {
    Wanted {
        key: (),
        offset,
        durable: offset,
        max_bytes: bytes as i32,
        current_leader_epoch: led.leader_epoch.get().0,
        last_fetched_epoch: -1,
        log_start: -1,
        high_watermark: i64::MAX,
    }
}

/// The batches in `parts`, and the byte positions of their beginnings and of their end.
fn list_batches(parts: &[Bytes], aborted: &[AbortedTransaction]) -> (Vec<LogBatch>, Vec<usize>) {
    let first_by_last: BTreeMap<_, _> =
        aborted.iter().map(|it| ((it.producer.0, it.last.0), it.first.0)).collect();
    let mut batches = Vec::new();
    let mut positions = vec![0];
    for (batch, header) in headers(parts) {
        let producer = header.producer_id.0;
        let offset = header.base_offset.0;
        let next_abort = first_by_last.range((producer, offset)..=(producer, i64::MAX)).next();
        let is_aborted = header.attributes.is_transactional()
            && next_abort.is_some_and(|(_, first)| *first <= offset);
        batches.push(LogBatch {
            offsets: offset..header.last_offset().0 + 1,
            is_deliverable: header.count > 0 && !header.attributes.is_control() && !is_aborted,
        });
        positions.push(batch.end);
    }
    (batches, positions)
}

/// The bytes of `range`, as if the parts were one.
fn slice(parts: Vec<Bytes>, range: Range<usize>) -> Vec<Bytes> {
    let mut end = 0;
    let cut = parts.into_iter().map(|part| {
        let start = end;
        end += part.len();
        part.slice(range.start.clamp(start, end) - start..range.end.clamp(start, end) - start)
    });
    cut.filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::{Offset, ProducerId, Timestamp};

    #[test]
    fn batches_are_found_wherever_the_parts_end() {
        let batch = |at: i64, producer: i64| {
            let mut builder =
                BatchBuilder::new(Offset(at)).producer(ProducerId(producer), 0, 0).transactional();
            builder.push(Timestamp(0), None, Some(b"value"), &[]);
            builder.build()
        };
        let log = Bytes::from([batch(0, 7), batch(1, 8), batch(5, 7)].concat());
        let first = Offset(0);
        let last = Offset(4);
        let size = log.len() / 3;
        let aborted =
            [AbortedTransaction { producer: ProducerId(7), first, last, last_stable: last }];
        let want = [(0..1, false), (1..2, true), (5..6, true)];
        let want = want.map(|(offsets, is_deliverable)| LogBatch { offsets, is_deliverable });
        for part_len in 1..=log.len() {
            let parts: Vec<_> = log.chunks(part_len).map(Bytes::copy_from_slice).collect();
            let (batches, positions) = list_batches(&parts, &aborted);
            assert_eq!(
                (&batches[..], &positions[..]),
                (&want[..], &[0, size, 2 * size, 3 * size][..])
            );
            assert_eq!(slice(parts, size..2 * size).concat(), batch(1, 8));
        }
    }
}
