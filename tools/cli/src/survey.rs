//! The sizes and offsets of many partitions, with few requests to each broker.

use std::collections::BTreeMap;

use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{BrokerId, DescribeLogDirsRequest, ListOffsetsRequest};
use flowstone_wire::tiered::{TieredPartition, TieredStatus};
use flowstone_wire::topic_name;
use flowstone_wire::traffic::Traffic;

use crate::client::Cluster;
use crate::commands::partitions::{Place, by_topic};
use crate::failure::{Failure, check};

/// The partitions in one ListOffsets request.
const PARTITIONS_AT_ONCE: usize = 10_000;

/// The timestamp in ListOffsets that asks for the log start offset.
pub const START: i64 = -2;
/// The one that asks for the first offset on the leader's disk.
pub const LOCAL_START: i64 = -4;
/// Brokers without this version of ListOffsets have no tiered storage.
const LOCAL_START_SINCE: i16 = 8;
/// The one that asks for the high watermark.
pub const END: i64 = -1;

/// What the online log directories of a broker hold.
#[derive(Default)]
pub struct DiskUsage {
    /// The size of their file systems. 0 if the broker does not tell.
    pub disk_bytes: u64,
    /// The free space of their file systems.
    pub usable_bytes: u64,
    /// Their paths.
    pub dirs: Vec<String>,
    /// The size of each replica.
    pub replicas: BTreeMap<Place, u64>,
}

/// Asks one broker.
pub fn stored(cluster: &mut Cluster, broker: i32) -> Result<DiskUsage, Failure> {
    let response = cluster.call(broker, |_| DescribeLogDirsRequest::default().with_topics(None))?;
    check(|| format!("log directories of broker {broker}"), response.error_code, None)?;
    let mut stored = DiskUsage::default();
    for dir in response.results.iter().filter(|dir| dir.error_code == 0) {
        stored.disk_bytes += u64::try_from(dir.total_bytes).unwrap_or(0);
        stored.usable_bytes += u64::try_from(dir.usable_bytes).unwrap_or(0);
        stored.dirs.push(dir.log_dir.to_string());
        for topic in &dir.topics {
            for it in topic.partitions.iter().filter(|it| !it.is_future_key) {
                let bytes = u64::try_from(it.partition_size).unwrap_or(0);
                stored.replicas.insert((topic.name.to_string(), it.partition_index), bytes);
            }
        }
    }
    Ok(stored)
}

/// Asks one broker for its tiered storage. `None` if it has no store, or runs Apache Kafka.
pub fn tiered(cluster: &mut Cluster, broker: i32) -> Result<Option<TieredStatus>, Failure> {
    let request = DescribeLogDirsRequest::default().with_topics(Some(Vec::new()));
    let response = cluster.call(broker, |_| TieredStatus::ask(request))?;
    check(|| format!("tiered storage of broker {broker}"), response.error_code, None)?;
    Ok(TieredStatus::of(&response))
}

/// Asks each of these brokers for the traffic of its topics. `None` if one of them refuses or does not tell it, as Apache Kafka.
pub fn traffic(cluster: &mut Cluster, brokers: &[i32]) -> Option<BTreeMap<i32, Traffic>> {
    let ask = |id: &i32| {
        let response = cluster.call(*id, |_| Traffic::request()).ok()?;
        Some((*id, Traffic::of(&response)?))
    };
    brokers.iter().map(ask).collect()
}

/// The tiered partitions that these brokers lead. A partition is left out if its leader refuses or does not answer.
pub fn tiered_partitions(
    cluster: &mut Cluster,
    brokers: &[i32],
) -> BTreeMap<Place, TieredPartition> {
    let all = brokers.iter().filter_map(|id| tiered(cluster, *id).ok()?);
    all.flat_map(|status| status.partitions).map(|it| ((it.topic.clone(), it.index), it)).collect()
}

/// The size of each partition: that of its largest replica.
pub fn sizes<'a>(brokers: impl IntoIterator<Item = &'a DiskUsage>) -> BTreeMap<Place, u64> {
    let mut sizes = BTreeMap::new();
    for (place, bytes) in brokers.into_iter().flat_map(|stored| &stored.replicas) {
        let largest: &mut u64 = sizes.entry(place.clone()).or_default();
        *largest = (*largest).max(*bytes);
    }
    sizes
}

/// The offsets at [`START`], [`LOCAL_START`] or [`END`] of all partitions that these brokers lead, in the topics that `is_wanted`.
/// A partition is left out if its leader refuses or does not answer.
pub fn offsets(
    cluster: &mut Cluster,
    brokers: &[i32],
    is_wanted: impl Fn(&str) -> bool,
    at: i64,
) -> BTreeMap<Place, i64> {
    let mut led: BTreeMap<i32, Vec<Place>> = BTreeMap::new();
    for topic in cluster.topics().values().filter(|topic| is_wanted(&topic.name)) {
        for it in topic.partitions.iter().filter(|it| brokers.contains(&it.leader)) {
            led.entry(it.leader).or_default().push((topic.name.clone(), it.index));
        }
    }
    let mut offsets = BTreeMap::new();
    for (leader, places) in led {
        for some in places.chunks(PARTITIONS_AT_ONCE) {
            let Ok(response) = cluster.call(leader, |version| request(some, at, version)) else {
                break;
            };
            for topic in response.topics {
                let known = topic.partitions.iter().filter(|it| it.error_code == 0);
                offsets.extend(
                    known.map(|it| ((topic.name.to_string(), it.partition_index), it.offset)),
                );
            }
        }
    }
    offsets
}

fn request(places: &[Place], at: i64, version: i16) -> ListOffsetsRequest {
    let at = if at == LOCAL_START && version < LOCAL_START_SINCE { START } else { at };
    let partition = ListOffsetsPartition::default().with_timestamp(at);
    let partitions = places.iter().map(|it| (it, partition.clone().with_partition_index(it.1)));
    let topics = by_topic(partitions).into_iter().map(|(name, partitions)| {
        ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(partitions)
    });
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics.collect())
}
