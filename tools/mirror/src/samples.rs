//! The batches on which `flowstone mirror plan` tries a field rule.

use bytes::Bytes;
use flowstone_batch::batches;
use flowstone_client::{Cluster, Error, Network, Topic};

use crate::lane::resume::{EARLIEST, LATEST, batches_from};

/// Partitions with records that are read.
const PARTITIONS_MAX: usize = 8;
/// The newest records begin so many offsets before the end.
const NEWEST_OFFSETS: i64 = 100;
const FETCH_BYTES: i32 = 256 << 10;

/// Batches from the start and from the end of some partitions. Their schemas may differ.
pub async fn sample(
    source: &mut Cluster<impl Network>,
    topic: &Topic,
) -> Result<Vec<Bytes>, Error> {
    let starts = source.offsets(&topic.name, &topic.indices(), EARLIEST).await?;
    let ends = source.offsets(&topic.name, &topic.indices(), LATEST).await?;
    let ranges = starts.into_iter().zip(ends.into_values()).filter(|((_, start), end)| start < end);
    let mut all = Vec::new();
    for ((index, mut next), end) in ranges.take(PARTITIONS_MAX) {
        for from in [next, end - NEWEST_OFFSETS] {
            let leader = source.node(topic.partition(index)?.leader).await?;
            let bytes =
                batches_from(leader, (&topic.name, topic.id, index), from.max(next), FETCH_BYTES)
                    .await?;
            for (_, header, batch) in batches(&bytes).map_while(Result::ok) {
                next = header.last_offset().0.saturating_add(1);
                all.extend((!header.attributes.is_control()).then(|| bytes.slice_ref(batch)));
            }
        }
    }
    Ok(all)
}
