//! Reads one partition for a consumer or a follower, as far as the response has room.

use super::empty_batches::for_consumer;
use super::memory::{DISK_READ_BYTES_MIN, Memory, Source};
use super::reader::{MayRead, Reader};
use super::session::Wanted;
use crate::partition::Partition;
use crate::traffic::add;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_log::AbortedTransaction;
use flowstone_partition::{EpochEnd, Isolation};
use flowstone_store::{ReadOut, RestOfWrite};
use flowstone_types::{NodeId, Offset};

/// What was read from one partition.
pub struct PartitionRead {
    /// Whole batches, as they are on disk.
    pub parts: Vec<Bytes>,
    /// Their length.
    pub bytes: usize,
    /// Other batches that stay in memory with them.
    pub rests: Vec<RestOfWrite>,
    /// Whether a limit kept further records out.
    pub has_more: bool,
    /// The high watermark at the time of the read.
    pub high_watermark: Offset,
    /// The last stable offset at the time of the read.
    pub last_stable_offset: Offset,
    /// The aborted transactions among the records. Only for [`Isolation::ReadCommitted`].
    pub aborted: Vec<AbortedTransaction>,
    /// The log start offset at the time of the read.
    pub log_start: Offset,
    /// Where the reader's log diverges from ours, if its last fetched epoch shows that (KIP-595).
    pub diverging: Option<EpochEnd>,
    /// The replica that the consumer should read from instead (KIP-392).
    pub elsewhere: Option<NodeId>,
    /// Whether the follower is answered without records, too.
    pub has_news: bool,
    /// Whether the same read finds nothing to tell until the partition changes.
    pub is_at_rest: bool,
}

impl PartitionRead {
    /// Whether the partition has records, but the response has room for none of them.
    pub fn is_left_out(&self) -> bool {
        self.has_more && self.bytes == 0
    }

    /// Whether the reader must be told something at once, even without records.
    pub fn is_urgent(&self) -> bool {
        self.diverging.is_some() || self.elsewhere.is_some() || self.has_news || self.has_more
    }
}

/// The same, or the reason why nothing can be read.
pub type ReadResult = Result<PartitionRead, Refusal>;

/// The room that a response has for one partition.
#[derive(Clone, Copy)]
pub struct Room {
    /// Bytes that are left of the response's limit.
    pub bytes: usize,
    /// Whether nothing was found yet. The next batch may then be larger than the room.
    pub is_empty: bool,
    /// Whether all partitions before it were served. Until then, it is served only if all of its records fit.
    pub is_its_turn: bool,
    /// Bytes of the partition that earlier rounds of this fetch have counted as sent.
    pub counted: usize,
}

/// One attempt to read a partition.
pub struct Attempt {
    /// The result.
    pub result: ReadResult,
    /// Whether the same response needs another attempt.
    pub again: Again,
}

/// When to read a partition again.
pub enum Again {
    /// Not in this response.
    No,
    /// After the partitions before it have been served. It has about this many bytes.
    InTurn(usize),
    /// Once there is memory to read its records from disk.
    WithMemory(Lack),
}

/// The memory that a read from disk waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lack {
    /// That of the smallest read.
    Read,
    /// That of the response's first batch, which has this many bytes and is sent whatever the limits are.
    FirstBatch(usize),
}

impl Lack {
    /// The bytes to wait for.
    pub fn bytes(self) -> usize {
        match self {
            Self::Read => DISK_READ_BYTES_MIN,
            Self::FirstBatch(bytes) => bytes.max(DISK_READ_BYTES_MIN),
        }
    }
}

impl Attempt {
    /// An attempt that needs no other.
    pub fn last(result: ReadResult) -> Self {
        Self { result, again: Again::No }
    }
}

/// Reads one partition.
pub async fn read_partition<K>(
    partition: &Partition,
    wanted: &Wanted<K>,
    reader: &Reader,
    room: Room,
    memory: &mut impl Memory,
) -> Attempt {
    let traffic = &partition.traffic;
    // Most partitions of a consumer at the tail have no new records. They return without a future of their own.
    let attempt = match check(partition, wanted, reader) {
        Ok((read, None)) => Attempt::last(Ok(read)),
        Ok((read, Some(end))) => {
            read_records(partition, wanted, (reader, end), room, read, memory).await
        }
        Err(refusal) => Attempt::last(Err(refusal)),
    };
    if !matches!(attempt.again, Again::No) {
        // Counted at the last attempt.
        return attempt;
    }
    add(&traffic.fetch_requests, 1);
    match &attempt.result {
        Ok(read) => {
            let more = read.bytes.saturating_sub(room.counted);
            if reader.is_follower() {
                add(&traffic.replicated_out, more as u64);
                partition.has_sent(more);
            } else {
                traffic.count_out(more as u64);
            }
        }
        Err(_) => add(&traffic.fetch_failed, 1),
    }
    attempt
}

/// Checks the request, and fills in everything but the records. The second value is the end of the records, if there
/// are some.
fn check<K>(
    partition: &Partition,
    wanted: &Wanted<K>,
    reader: &Reader,
) -> Result<(PartitionRead, Option<Offset>), Refusal> {
    let may_read = reader.reads(partition, wanted)?;
    let mut read = PartitionRead {
        parts: Vec::new(),
        bytes: 0,
        rests: Vec::new(),
        has_more: false,
        high_watermark: partition.high_watermark(),
        last_stable_offset: partition.readable_end(Isolation::ReadCommitted),
        aborted: Vec::new(),
        log_start: partition.log.log_start(),
        diverging: None,
        elsewhere: None,
        has_news: false,
        is_at_rest: false,
    };
    let mut end = None;
    match may_read {
        MayRead::Diverging(parted) => read.diverging = Some(parted),
        MayRead::Elsewhere(replica) => read.elsewhere = Some(replica),
        MayRead::Next(next) => {
            read.has_news = next.has_news;
            read.is_at_rest =
                next.from >= next.below && !next.has_news && reader.may_rest(partition);
            let may_read = next.from < next.below && !reader.is_held_back(partition);
            end = may_read.then_some(next.below);
        }
    }
    Ok((read, end))
}

/// Reads the records that the room, the request and the memory allow, below the end for the reader.
async fn read_records<K>(
    partition: &Partition,
    wanted: &Wanted<K>,
    (reader, end): (&Reader, Offset),
    room: Room,
    mut read: PartitionRead,
    memory: &mut impl Memory,
) -> Attempt {
    let (log, from) = (&partition.log, Offset(wanted.offset));
    let mut most = usize::try_from(wanted.max_bytes).unwrap_or(0);
    read.has_more = true;
    if !room.is_its_turn {
        let has = log.bytes_from(from).min(most);
        // With a limit of 0, the partition may still give the response its first batch.
        if has == 0 || has > room.bytes {
            return Attempt { result: Ok(read), again: Again::InTurn(has) };
        }
    }
    most = most.min(room.bytes);
    if most == 0 && !room.is_empty {
        return Attempt::last(Ok(read));
    }
    let source = if log.is_at_hand(from) { Source::Tail } else { Source::Disk };
    let least = if source == Source::Disk { DISK_READ_BYTES_MIN } else { 0 };
    let mut reserved = memory.reserve(source, most.max(least));
    if reserved < least {
        memory.settle(source, reserved, 0);
        return Attempt { result: Ok(read), again: Again::WithMemory(Lack::Read) };
    }
    let most = most.min(reserved);
    let mut records = log.read(from, end, most, room.is_empty && source == Source::Tail).await;
    records = match records {
        Ok(records) if records.has_empty_batch && !reader.is_follower() => {
            Box::pin(for_consumer(log, records, end, most, room.is_empty)).await
        }
        other => other,
    };
    // A first batch beyond the limits gets its memory before it is read from disk. Many consumers may ask for one at once.
    if let Ok(ReadOut { bytes: 0, left_out, next, .. }) = records
        && room.is_empty
        && source == Source::Disk
    {
        reserved += memory.reserve(source, left_out.saturating_sub(reserved));
        if reserved < left_out {
            memory.settle(source, reserved, 0);
            let again = Again::WithMemory(Lack::FirstBatch(left_out));
            return Attempt { result: Ok(read), again };
        }
        records = Box::pin(log.read(next, end, most, true)).await;
    }
    let held = records.as_ref().map_or(0, |records| match source {
        Source::Tail => records.bytes,
        Source::Disk => records.held_bytes,
    });
    memory.settle(source, reserved, held);
    let records = match records {
        Ok(records) => records,
        Err(error) => return Attempt::last(Err(error.into())),
    };
    if reader.isolation() == Isolation::ReadCommitted && records.bytes > 0 {
        match log.aborted(from..records.next).await {
            Ok(aborted) => read.aborted = aborted,
            Err(error) => return Attempt::last(Err(error.into())),
        }
    }
    read.has_more = records.next < end;
    (read.parts, read.bytes, read.rests) = (records.parts, records.bytes, records.rests);
    // This may still become the response's first partition with records. Its first batch is then sent whatever
    // its size.
    let is_passed_over = read.bytes == 0 && read.has_more && !room.is_its_turn;
    let again = if is_passed_over { Again::InTurn(most) } else { Again::No };
    Attempt { result: Ok(read), again }
}
