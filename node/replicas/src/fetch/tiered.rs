//! What consumers read of a partition whose older records are only in tiered storage.

use super::empty_batches::thin;
use super::reader::Reader;
use crate::partition::Partition;
use flowstone_base::refusal::Refusal;
use flowstone_log::AbortedTransaction;
use flowstone_partition::Isolation;
use flowstone_remote::{RemoteFetch, RemoteLog};
use flowstone_runtime::give_way;
use flowstone_store::{ReadError, ReadOut};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};
use std::ops::Range;
use std::rc::Rc;

pub use flowstone_remote::ConsumerId;

/// Why a read has no result.
pub(super) enum NotRead {
    /// The records are on their way from the store.
    Coming,
    /// Local retention has deleted a segment during the read. The next fetch finds its copy.
    Moved,
    /// The read has failed.
    Refused(Refusal),
}

impl From<ReadError> for NotRead {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLocal(_) => Self::Moved,
            error => Self::Refused(error.into()),
        }
    }
}

/// Whether an earlier fetch of the reader has asked the store for these offsets, and they have not come yet.
#[cold]
pub(super) fn is_coming(partition: &Partition, reader: &Reader, offsets: &Range<Offset>) -> bool {
    question(partition, reader, offsets, 0).is_some_and(|(remote, fetch)| remote.is_reading(&fetch))
}

/// Reads from below the local start offset. It never waits for the store.
pub(super) async fn read(
    partition: &Partition,
    reader: &Reader,
    offsets: Range<Offset>,
    bytes_max: usize,
) -> Result<(ReadOut, Vec<AbortedTransaction>), NotRead> {
    let (remote, fetch) = question(partition, reader, &offsets, bytes_max).ok_or(NotRead::Moved)?;
    let result = remote.fetch(fetch).ok_or(NotRead::Coming)?;
    let (records, aborts) = result.map_err(|error| NotRead::Refused(error.into()))?;
    give_way().await;
    let mut aborted = aborts.remote;
    if let Some(markers_from) = aborts.local_from {
        aborted.extend(partition.log.aborted(markers_from..records.next).await?);
    }
    Ok((if records.has_empty_batch { thin(records) } else { records }, aborted))
}

fn question(
    partition: &Partition,
    reader: &Reader,
    offsets: &Range<Offset>,
    bytes_max: usize,
) -> Option<(Rc<RemoteLog>, RemoteFetch)> {
    let fetch = RemoteFetch {
        consumer: reader.consumer()?,
        from: offsets.start,
        below: offsets.end.min(partition.log.local_start()),
        bytes_max,
        needs_aborts: reader.isolation() == Isolation::ReadCommitted,
        epoch: partition.log.latest_epoch(),
    };
    Some((partition.remote()?, fetch))
}

/// Calls `wake` when a reader whose read awaits the store should read again. Nothing may be awaited between that read and this call.
#[cold]
pub fn wake_later(partition: &Partition, reader: &Reader, wake: impl FnOnce() + 'static) {
    match partition.remote().zip(reader.consumer()) {
        Some((remote, consumer)) => remote.wake_for(consumer, wake),
        None => wake(),
    }
}

/// The first record of both tiers at or after `timestamp`: its offset, its timestamp, and the epoch of its batch.
pub async fn offset_for_timestamp(
    partition: &Partition,
    timestamp: Timestamp,
    below: Offset,
    consumer: ConsumerId,
) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, Refusal> {
    let found = match partition.remote() {
        Some(remote) => Box::pin(remote.offset_for_timestamp(timestamp, below, consumer)).await,
        None => partition.log.offset_for_timestamp(timestamp, below).await.map_err(Refusal::from),
    };
    found.map_err(|refusal| partition.for_client(refusal))
}

/// As `offset_for_timestamp`, for the largest timestamp.
pub async fn offset_of_max_timestamp(
    partition: &Partition,
    below: Offset,
    consumer: ConsumerId,
) -> Result<Option<(Offset, Timestamp, LeaderEpoch)>, Refusal> {
    let Some(remote) = partition.remote() else {
        let found = partition.log.offset_of_max_timestamp(below).await;
        return found.map_err(|error| partition.for_client(error.into()));
    };
    match Box::pin(remote.largest_timestamp(consumer)).await? {
        Some(largest) => offset_for_timestamp(partition, largest, below, consumer).await,
        None => Ok(None),
    }
}
