//! The batches on which `flowstone mirror plan` tries a field rule.

use bytes::Bytes;
use flowstone_client::{Cluster, Error, Network, Topic};

use crate::reader::{Reader, end_of, ranges};

/// Partitions with records that are read.
const PARTITIONS_MAX: usize = 8;
/// The newest records begin so many offsets before the end.
const NEWEST_OFFSETS: i64 = 100;
/// The reading at the start, and that at the end, stops after so many bytes.
const READ_BYTES: usize = 256 << 10;

/// Batches from the start and from the end of some partitions. Their schemas may differ.
pub async fn sample(
    source: &mut Cluster<impl Network>,
    topic: &Topic,
) -> Result<Vec<Bytes>, Error> {
    let ranges = ranges(source, &topic.name, &topic.indices()).await?.into_iter();
    let mut all = Vec::new();
    for (index, mut next, end) in ranges.filter(|(_, start, end)| start < end).take(PARTITIONS_MAX)
    {
        let mut reader = Reader::new(source, &topic.name, index);
        for from in [next, end - NEWEST_OFFSETS] {
            let reader = reader.seek(from.max(next));
            let mut bytes = 0;
            while bytes < READ_BYTES
                && let Some((header, batch)) = reader.next().await?
            {
                next = end_of(&header);
                bytes += batch.len();
                all.extend((!header.attributes.is_control()).then_some(batch));
            }
        }
    }
    Ok(all)
}
