//! Gives the answer of a leader to its replica.

use crate::partition::Partition;
use crate::traffic::add;
use bytes::Bytes;
use flowstone_batch::{BatchError, BatchHeader};
use flowstone_partition::{EpochEnd, Expired, FetchError, FetchPosition, Fetched, FetchedBatches};
use flowstone_types::Offset;
use flowstone_wire::ErrorCode;
use flowstone_wire::fetch::LeaderAnswer;
use flowstone_wire::tombstones::ExpiredBelow;

/// Gives an answer to its replica. Returns the offset after its whole batches, if it has any.
pub fn take(partition: &Partition, asked: &FetchPosition, answer: LeaderAnswer) -> Option<Offset> {
    let fail = |error| {
        partition.fetch_failed(asked, error);
        None
    };
    match ErrorCode::from_number(answer.error_code) {
        Some(ErrorCode::None) => {}
        Some(ErrorCode::OffsetOutOfRange) => return fail(FetchError::OffsetOutOfRange),
        Some(ErrorCode::OffsetMovedToTieredStorage) if partition.remote().is_some() => {
            return fail(FetchError::OffsetOutOfRange);
        }
        Some(ErrorCode::FencedLeaderEpoch) => return fail(FetchError::FencedLeaderEpoch),
        Some(
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::UnknownTopicId
            | ErrorCode::UnknownTopicOrPartition,
        ) => {
            partition.not_led_yet(asked);
            return None;
        }
        other => {
            let error = other.map_or("an unknown error", ErrorCode::name);
            partition.cannot_copy(asked, format_args!("the leader answers {error}"));
            return None;
        }
    }
    let records = answer.records;
    let (batches, count) = match range(&records) {
        Ok(range) => range,
        Err(why) => {
            partition.cannot_copy(asked, why);
            return None;
        }
    };
    let diverging = answer.diverging.map(|(epoch, end)| EpochEnd { epoch, end });
    let has_gaps = batches.is_some_and(|it| asked.offset.plus(count) < it.end);
    let expired = match answer.expired {
        Some(ExpiredBelow(offset)) => Expired::Below(offset),
        None => {
            Expired::Untold { has_old_gaps: has_gaps && partition.log.is_older_than_tombstones() }
        }
    };
    let mut log_start = answer.log_start;
    if log_start > asked.log_start && partition.leader_hides_remote_records() {
        log_start = asked.log_start;
    }
    let fetched =
        Fetched { diverging, high_watermark: answer.high_watermark, log_start, expired, batches };
    let bytes = records.len();
    partition.fetched(asked, &fetched, answer.last_stable_offset, records);
    add(&partition.traffic.replicated_in, bytes as u64);
    partition.has_received(bytes);
    batches.map(|it| it.end)
}

/// The offsets of the whole batches, if there are any, and the number of their records.
fn range(records: &Bytes) -> Result<(Option<FetchedBatches>, i64), BatchError> {
    let mut range: Option<FetchedBatches> = None;
    let mut rest = &records[..];
    let mut count = 0;
    while !rest.is_empty() {
        let header = match BatchHeader::parse(rest) {
            Err(BatchError::Truncated { .. }) => break,
            parsed => parsed?,
        };
        let Some(behind) = rest.get(header.total_len()..) else { break };
        let base = range.map_or(header.base_offset, |range| range.base);
        range = Some(FetchedBatches { base, end: header.last_offset().plus(1) });
        rest = behind;
        count += i64::from(header.count);
    }
    Ok((range, count))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::BatchBuilder;
    use flowstone_types::Timestamp;

    fn batch(base: i64, records: usize) -> Bytes {
        let mut builder = BatchBuilder::new(Offset(base));
        for _ in 0..records {
            builder.push(Timestamp(1), None, Some(b"value"), &[]);
        }
        builder.build()
    }

    #[test]
    fn only_whole_batches_count() {
        let first = batch(5, 2);
        let second = batch(7, 3);
        let both = Bytes::from([first.clone(), second].concat());
        let ends =
            |records: &Bytes| range(records).unwrap().0.map(|range| (range.base.0, range.end.0));
        assert_eq!(ends(&both), Some((5, 10)));
        assert_eq!(ends(&both.slice(..both.len() - 1)), Some((5, 7)));
        assert_eq!(ends(&first.slice(..20)), None);
        assert_eq!(ends(&Bytes::new()), None);
        assert!(range(&Bytes::from(vec![7; 100])).is_err());
    }
}
