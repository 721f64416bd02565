//! Reads one partition for a consumer or a follower, as far as the response has room.

use super::empty_batches::for_consumer;
use super::memory::{Allowance, DISK_READ_BYTES_MIN, Kept};
use super::reader::{MayRead, Reader};
use super::session::{Said, Wanted};
use super::tiered::{self, NotRead};
use crate::causes::{self, Cause};
use crate::partition::Partition;
use crate::traffic::add;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_log::AbortedTransaction;
use flowstone_partition::{EpochEnd, Isolation};
use flowstone_runtime::turn_began;
use flowstone_store::ReadError;
use flowstone_types::{NodeId, Offset};
use flowstone_wire::ErrorCode;
use flowstone_wire::tombstones::ExpiredBelow;

/// What was read from one partition.
pub struct PartitionRead {
    /// Whole batches, as they are on disk.
    pub parts: Vec<Bytes>,
    /// The total length of `parts`.
    pub bytes: usize,
    /// The memory that the response counts besides `bytes`, and that a copy of `parts` would free.
    /// It is 0 unless that copy is worthwhile.
    pub borrowed_bytes: usize,
    /// How many offsets the reader passes with `parts`.
    pub offsets: u64,
    /// The offset after `parts`. It has no meaning without records.
    pub next: Offset,
    /// Whether the partition has further records that a limit kept out of this read.
    pub has_more: bool,
    /// Whether those records are on their way from tiered storage. The reader then calls [`tiered::wake_later`].
    pub awaits_store: bool,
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
    /// Whether a follower gets OFFSET_MOVED_TO_TIERED_STORAGE. Apache Kafka needs the log start offset with that error.
    pub is_moved: bool,
    /// The offset after the last tombstone or transaction marker that compaction has removed from
    /// this log. It is set for a replica that repairs a segment, and for a follower of a compacted
    /// partition that is behind.
    pub expired: Option<ExpiredBelow>,
    /// Whether the follower must get a response even without records, for example to learn a new
    /// high watermark.
    pub has_news: bool,
    /// Whether the partition is *at rest*: a read after `parts` finds nothing new until the
    /// partition changes.
    pub is_at_rest: bool,
    /// How many nanoseconds the read has waited, and for what.
    pub wait: Option<(u64, Cause)>,
}

impl PartitionRead {
    /// The offsets of a partition, and no records.
    #[inline]
    fn offsets_of(partition: &Partition) -> Self {
        Self {
            parts: Vec::new(),
            bytes: 0,
            borrowed_bytes: 0,
            offsets: 0,
            next: Offset::ZERO,
            has_more: false,
            awaits_store: false,
            high_watermark: partition.high_watermark(),
            last_stable_offset: partition.readable_end(Isolation::ReadCommitted),
            aborted: Vec::new(),
            log_start: partition.log.log_start(),
            diverging: None,
            elsewhere: None,
            is_moved: false,
            expired: None,
            has_news: false,
            is_at_rest: false,
            wait: None,
        }
    }

    /// Whether the partition has records, but the response has room for none of them.
    pub fn is_left_out(&self) -> bool {
        self.has_more && self.bytes == 0
    }

    /// The offsets that a response would report for the partition.
    pub const fn said(&self) -> Said {
        Said { high_watermark: self.high_watermark.0, log_start: self.log_start.0 }
    }

    /// The offsets of a partition that is at rest. `None` if it is not at rest.
    pub fn resting(&self) -> Option<Said> {
        self.is_at_rest.then_some(self.said())
    }

    /// Whether the reader must be told something at once, even without records.
    pub fn is_urgent(&self) -> bool {
        self.diverging.is_some()
            || self.elsewhere.is_some()
            || self.is_moved
            || self.has_news
            || (self.has_more && !self.awaits_store)
    }
}

/// What was read from one partition, or the reason why nothing can be read.
pub type ReadResult = Result<PartitionRead, Refusal>;

/// The room that a response has for one partition.
#[derive(Clone, Copy)]
pub struct Room {
    /// Bytes that are left of the response's limit.
    pub bytes: usize,
    /// Whether the response has no records yet. The next batch may then exceed the limit (KIP-74).
    pub is_empty: bool,
    /// Whether all earlier partitions of the request were served. Until then, this partition is
    /// served only if all of its records fit.
    pub is_its_turn: bool,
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
    /// The partition is not read again for this response.
    No,
    /// After the earlier partitions have been served. The partition has about this many bytes to
    /// return.
    InTurn(usize),
    /// Once the response has this much memory for its first batch, which is sent whatever the limits are.
    WithMemory(usize),
}

impl Attempt {
    /// The final attempt for this response.
    pub fn last(result: ReadResult) -> Self {
        Self { result, again: Again::No }
    }

    /// Whether its records are on their way from tiered storage.
    #[inline]
    pub fn awaits_store(&self) -> bool {
        self.result.as_ref().is_ok_and(|read| read.awaits_store)
    }
}

/// Reads one partition.
pub async fn read_partition<K>(
    partition: &Partition,
    wanted: &Wanted<K>,
    reader: &Reader,
    room: Room,
    memory: &mut Allowance,
) -> Attempt {
    let may_read = match reader.reads(partition, wanted) {
        Ok(may_read) => may_read,
        Err(refusal) => return refused(partition, refusal),
    };
    let mut read = PartitionRead::offsets_of(partition);
    let mut again = Again::No;
    match may_read {
        MayRead::Diverging(parted) => read.diverging = Some(parted),
        MayRead::Elsewhere(replica) => read.elsewhere = Some(replica),
        MayRead::Moved => read.is_moved = true,
        MayRead::Next(next) => {
            read.has_news = next.has_news;
            read.is_at_rest =
                next.from >= next.below && !next.has_news && reader.may_rest(partition, wanted);
            if next.from < next.below && !reader.is_held_back(partition) {
                let end = next.below;
                let began = turn_began();
                match read_records(partition, wanted, (reader, end), room, &mut read, memory).await
                {
                    Ok(when) => {
                        again = when;
                        read.is_at_rest = read.bytes > 0
                            && !read.has_more
                            && !next.has_news
                            && reader.may_rest_behind(partition, wanted);
                    }
                    Err(NotRead::Coming) => read.awaits_store = true,
                    Err(NotRead::Moved) => {}
                    Err(NotRead::Refused(refusal)) => return refused(partition, refusal),
                }
                read.wait = causes::of_read(&partition.log, Offset(wanted.offset), began);
            }
        }
    }
    if reader.is_replica() && wanted.offset < read.high_watermark.0 {
        // This is looked up after the read, because compaction may have removed a tombstone
        // meanwhile. A topic that is not compacted now may have been compacted earlier.
        let matters = |offset: &Offset| {
            *offset > partition.log.log_start() || partition.replica().rules().is_compacted
        };
        let expired_below = partition.log.tombstone_state().expired_below;
        read.expired = expired_below.filter(matters).map(ExpiredBelow);
    }
    if matches!(again, Again::No) {
        count(partition, reader, &read);
    }
    Attempt { result: Ok(read), again }
}

/// Counts a read in the metrics. Only its last attempt is counted.
fn count(partition: &Partition, reader: &Reader, read: &PartitionRead) {
    let bytes = read.bytes;
    let traffic = &partition.traffic;
    add(&traffic.fetch_requests, 1);
    partition.log.count_read(bytes);
    if reader.is_follower() {
        add(&traffic.replicated_out, bytes as u64);
        partition.has_sent(bytes);
    } else {
        traffic.bytes_out.add(bytes as u64);
        traffic.offsets_out.add(read.offsets);
    }
}

/// Counts a failed read in the metrics, and returns it as the final attempt.
#[cold]
fn refused(partition: &Partition, refusal: Refusal) -> Attempt {
    add(&partition.traffic.fetch_requests, 1);
    add(&partition.traffic.fetch_failed, 1);
    Attempt::last(Err(refusal))
}

#[cold]
fn not_read(partition: &Partition, reader: &Reader, error: ReadError) -> NotRead {
    match error.into() {
        NotRead::Refused(refusal) if !reader.is_replica() => {
            NotRead::Refused(partition.for_client(refusal))
        }
        other => other,
    }
}

/// Adds records below the offset `end` to `read`, as many as the response, the request's limit and
/// the memory allow.
async fn read_records<K>(
    partition: &Partition,
    wanted: &Wanted<K>,
    (reader, end): (&Reader, Offset),
    room: Room,
    read: &mut PartitionRead,
    memory: &mut Allowance,
) -> Result<Again, NotRead> {
    let log = &partition.log;
    let from = Offset(wanted.offset);
    let mut most = usize::try_from(wanted.max_bytes).unwrap_or(0);
    read.has_more = true;
    let local_start = log.local_start();
    if from < local_start && tiered::is_coming(partition, reader, &(from..end)) {
        return Err(NotRead::Coming);
    }
    if !room.is_its_turn {
        let has = log.bytes_between(from, end).min(most);
        // The read waits for the earlier partitions unless all its records fit. That includes
        // `has == 0`: even with a limit of 0, the partition may have the response's first batch.
        if has == 0 || has > room.bytes.min(memory.record_bytes()) {
            return Ok(Again::InTurn(has));
        }
    }
    most = most.min(room.bytes);
    if most == 0 && !room.is_empty {
        return Ok(Again::No);
    }
    if memory.bytes() < DISK_READ_BYTES_MIN && !log.is_at_hand(from) {
        return Ok(match room {
            Room { is_empty: true, .. } => Again::WithMemory(DISK_READ_BYTES_MIN),
            Room { is_its_turn: true, .. } => Again::No,
            Room { .. } => Again::InTurn(most),
        });
    }
    let mut next = from;
    let mut bytes_max = most.min(memory.record_bytes());
    let mut records = loop {
        let records = if next < local_start {
            let remote = Box::pin(tiered::read(partition, reader, next..end, bytes_max)).await;
            remote.map(|(records, aborted)| {
                read.aborted = aborted;
                records
            })
        } else {
            let local = match log.read_for_fetch(next, end, bytes_max).await {
                Ok(records) if records.has_empty_batch && !reader.is_replica() => {
                    Box::pin(for_consumer(log, records, end, bytes_max)).await
                }
                other => other,
            };
            local.map_err(|error| not_read(partition, reader, error))
        };
        match records {
            Ok(first) if first.left_out > 0 && room.is_empty => {
                next = first.next;
                bytes_max = first.left_out;
            }
            // The remote records end with a gap in the offsets. Continue after the gap.
            Ok(gap)
                if gap.bytes == 0
                    && next < local_start
                    && (next.plus(1)..end).contains(&gap.next) =>
            {
                next = gap.next;
            }
            Ok(records) => break records,
            Err(why) => return Err(why),
        }
        // A first batch that exceeds the limits is read only once its memory is reserved, because
        // many consumers may ask for such a batch at once.
        if memory.bytes() < bytes_max {
            return Ok(Again::WithMemory(bytes_max));
        }
    };
    // A follower would keep a damaged leader epoch. Only another in-sync replica can show whether it is damaged.
    if reader.is_follower()
        && log.awaits_comparison(&(from..records.next))
        && partition.isr_len() > 1
    {
        return Err(NotRead::Refused(ErrorCode::KafkaStorageError.into()));
    }
    let kept = memory.spend(&mut records);
    if kept != Kept::InPlace {
        partition.log.note_copy(records.bytes);
    }
    if kept == Kept::Borrowed {
        read.borrowed_bytes = records.held_bytes - records.bytes;
    }
    if reader.isolation() == Isolation::ReadCommitted && records.bytes > 0 && next >= local_start {
        let aborted = log.aborted(from.max(local_start)..records.next).await;
        read.aborted = aborted.map_err(|error| not_read(partition, reader, error))?;
    }
    read.has_more = records.next < end;
    read.parts = records.parts;
    read.bytes = records.bytes;
    read.next = records.next;
    read.offsets = if records.bytes > 0 { records.next.0.abs_diff(from.0) } else { 0 };
    // If the earlier partitions turn out to be empty, this one has the response's first batch,
    // which is sent whatever its size (KIP-74). So it is read again after them.
    let is_passed_over = read.bytes == 0 && read.has_more && !room.is_its_turn;
    Ok(if is_passed_over { Again::InTurn(most) } else { Again::No })
}
