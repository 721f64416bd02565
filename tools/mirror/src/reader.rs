//! Reads one partition batch by batch, for comparisons and for the copies of a return.
//!
//! Invariant: only the partition's end offset ends the reading. A broker that is short of memory sends empty responses.

use bytes::Bytes;
use flowstone_batch::{BatchError, BatchHeader, batches};
use flowstone_client::{AbortedTransactions, Cluster, Error, IsolationLevel, Network, check};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_request::FetchPartition;

use crate::lane::resume::{EARLIEST, LATEST};
use crate::lane::{Key, fetch_request};
use crate::unstable::Unstable;

/// The first fetch at an offset gets one batch. Further fetches grow between these sizes.
const FETCH_BYTES_MIN: i32 = 64 << 10;
const FETCH_BYTES_MAX: i32 = 4 << 20;

pub type Batch = (BatchHeader, Bytes);

pub struct Reader<'a, N: Network> {
    cluster: &'a mut Cluster<N>,
    topic: &'a str,
    index: i32,
    /// With `read_committed`, aborted batches and control batches are left out.
    pub isolation: IsolationLevel,
    /// With it, `read_committed` continues after the last stable offset.
    pub unstable: Option<Unstable>,
    offset: i64,
    /// Where the reading ends, according to the last response.
    pub end: i64,
    fetch_bytes: i32,
    fetched: Bytes,
    aborted: AbortedTransactions,
}

impl<'a, N: Network> Reader<'a, N> {
    /// It begins at the partition's start.
    pub fn new(cluster: &'a mut Cluster<N>, topic: &'a str, index: i32) -> Self {
        Self {
            cluster,
            topic,
            index,
            isolation: IsolationLevel::ReadUncommitted,
            unstable: None,
            offset: 0,
            end: i64::MAX,
            fetch_bytes: 1,
            fetched: Bytes::new(),
            aborted: AbortedTransactions::default(),
        }
    }

    /// It reads all batches from this offset on.
    pub fn seek(&mut self, offset: i64) -> &mut Self {
        self.isolation = IsolationLevel::ReadUncommitted;
        self.offset = offset;
        self.end = i64::MAX;
        self.fetch_bytes = 1;
        self.fetched = Bytes::new();
        self
    }

    /// The same with `read_committed`.
    pub fn seek_committed(&mut self, offset: i64) -> &mut Self {
        self.seek(offset).isolation = IsolationLevel::ReadCommitted;
        self
    }

    pub async fn start(&mut self) -> Result<i64, Error> {
        offset_of(self.cluster, self.topic, self.index, EARLIEST).await
    }

    pub async fn next(&mut self) -> Result<Option<Batch>, Error> {
        loop {
            let first = batches(&self.fetched).next().and_then(Result::ok);
            let Some((header, length)) = first.map(|(_, header, batch)| (header, batch.len()))
            else {
                if self.offset >= self.end {
                    return Ok(None);
                }
                Box::pin(self.fetch()).await?;
                continue;
            };
            let batch = self.fetched.split_to(length);
            self.offset = self.offset.max(end_of(&header));
            let is_visible = match self.unstable_at(header.base_offset.0) {
                _ if self.isolation == IsolationLevel::ReadUncommitted => true,
                Some(unstable) => unstable.is_visible(&header),
                None => self.aborted.is_visible(&header, &batch).map_err(|it| self.damaged(&it))?,
            };
            if is_visible {
                return Ok(Some((header, batch)));
            }
        }
    }

    /// The next batch, if it ends at or before `end`.
    pub async fn next_before(&mut self, end: i64) -> Result<Option<Batch>, Error> {
        Ok(self.next().await?.filter(|it| end_of(&it.0) <= end))
    }

    /// The next wanted batch that begins below `end`.
    pub async fn find(
        &mut self,
        end: i64,
        mut is_wanted: impl FnMut(&BatchHeader) -> bool,
    ) -> Result<Option<Batch>, Error> {
        loop {
            match self.next().await?.filter(|it| it.0.base_offset.0 < end) {
                Some(batch) if !is_wanted(&batch.0) => {}
                found => return Ok(found),
            }
        }
    }

    /// Whether a producer's record comes before offset `end`.
    pub async fn has_records(&mut self, end: i64) -> Result<bool, Error> {
        Ok(self.find(end, |it| it.count > 0 && !it.attributes.is_control()).await?.is_some())
    }

    /// The offsets of the control records of promotions, from here to `end`.
    pub async fn promotions(&mut self, end: i64) -> Result<Vec<i64>, Error> {
        let mut all = Vec::new();
        while let Some(found) = self.find(end, |it| it.count > 0 && is_promotion(it)).await? {
            all.push(found.0.base_offset.0);
        }
        Ok(all)
    }

    /// The error for the batch that was read last.
    pub fn damaged(&self, cause: &BatchError) -> Error {
        let topic = self.topic.to_owned();
        let cause = cause.to_string();
        Error::Damaged { topic, partition: self.index, offset: self.offset - 1, cause }
    }

    fn unstable_at(&self, offset: i64) -> Option<&Unstable> {
        self.unstable.as_ref().filter(|it| it.from <= offset)
    }

    async fn fetch(&mut self) -> Result<(), Error> {
        let Self { topic, index, isolation, offset, fetch_bytes, .. } = *self;
        let isolation =
            self.unstable_at(offset).map_or(isolation, |_| IsolationLevel::ReadUncommitted);
        let ends_at_stable = isolation == IsolationLevel::ReadCommitted && self.unstable.is_none();
        let what = || format!("fetch of {topic}-{index} at offset {offset}");
        let attempt = async |cluster: &mut Cluster<N>| {
            let layout = cluster.topic(topic).await?;
            let leader = layout.by_leader(&[index])?.into_keys().next().expect("it has a leader");
            let wanted = FetchPartition::default()
                .with_fetch_offset(offset)
                .with_partition_max_bytes(fetch_bytes);
            let request = |version| {
                fetch_request([(Key::new(version, topic, layout.id, index), wanted)])
                    .with_max_bytes(fetch_bytes)
                    .with_isolation_level(isolation as i8)
            };
            let response = cluster.call(leader, request).await?;
            check(what, response.error_code, None)?;
            let data = response.responses.into_iter().flat_map(|it| it.partitions).next();
            let data = data.ok_or_else(|| Error::Invalid(format!("{} has no answer", what())))?;
            if data.error_code == ErrorCode::OffsetOutOfRange as i16 {
                return Ok(None);
            }
            check(what, data.error_code, None)?;
            let end = if ends_at_stable { data.last_stable_offset } else { data.high_watermark };
            let records = data.records.unwrap_or_default();
            if offset < end
                && !batches(&records).map_while(Result::ok).any(|it| end_of(&it.1) > offset)
            {
                let code = ErrorCode::RequestTimedOut as i16;
                check(what, code, Some("the broker sends no records"))?;
            }
            let aborted = data.aborted_transactions.unwrap_or_default();
            Ok::<_, Error>(Some((records, end, AbortedTransactions::new(&aborted))))
        };
        let fetched = self.cluster.retry(self.cluster.timeout, async |cluster| {
            let fetched = attempt(cluster).await;
            fetched.inspect_err(|_| cluster.forget(topic))
        });
        if let Some(fetched) = fetched.await? {
            (self.fetched, self.end, self.aborted) = fetched;
            self.fetch_bytes = (fetch_bytes * 4).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
        } else {
            let start = self.start().await?;
            (self.offset, self.end) =
                if start > offset { (start, i64::MAX) } else { (offset, offset) };
        }
        Ok(())
    }
}

/// A promotion writes the only control batches outside of transactions.
pub fn is_promotion(header: &BatchHeader) -> bool {
    header.attributes.is_control() && !header.attributes.is_transactional()
}

/// The offset after a batch.
pub fn end_of(header: &BatchHeader) -> i64 {
    header.last_offset().0.saturating_add(1)
}

/// The index, the start offset and the end offset of each of these partitions.
pub async fn ranges(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    indices: &[i32],
) -> Result<Vec<(i32, i64, i64)>, Error> {
    let starts = cluster.offsets(topic, indices, EARLIEST).await?;
    let ends = cluster.offsets(topic, indices, LATEST).await?;
    Ok(starts.into_iter().map(|(index, start)| (index, start, ends[&index])).collect())
}

/// The start offset or the end offset of one partition.
pub async fn offset_of(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    index: i32,
    at: i64,
) -> Result<i64, Error> {
    Ok(cluster.offsets(topic, &[index], at).await?[&index])
}
