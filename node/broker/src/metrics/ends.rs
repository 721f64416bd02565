//! Asks other brokers where the partitions end that they lead. A group's coordinator needs that to tell the group's lag.

use super::scrape::ReadableEnds;
use crate::broker::Broker;
use flowstone_replicas::replication::broker_address;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::spawn;
use flowstone_types::NodeId;
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{BrokerId, ListOffsetsRequest};
use flowstone_wire::topic_name;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::debug;

/// How long a scrape waits for another broker.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The high watermark, if a consumer asks.
const LATEST: i64 = -1;
/// The versions of ListOffsets that are used.
const VERSIONS: RangeInclusive<i16> = 8..=10;

/// The partitions of one leader, by topic.
type Partitions = BTreeMap<Arc<str>, BTreeSet<i32>>;
/// Partitions by leader.
pub type Wanted = BTreeMap<NodeId, Partitions>;

/// Asks all leaders at once. Partitions whose leader does not answer are left out.
pub async fn ask(broker: &Rc<Broker>, wanted: Wanted) -> ReadableEnds {
    let image = broker.view.image();
    let config = broker.view.config();
    let address = |id: &NodeId| broker_address::address(&image, *id, &config.inter_broker_listener);
    let addresses: BTreeSet<_> = image.brokers.keys().filter_map(address).collect();
    broker.to_leaders().retain(|address| addresses.contains(address));
    let mut coming = Vec::with_capacity(wanted.len());
    for (leader, partitions) in wanted {
        let Some(address) = address(&leader) else { continue };
        let link = broker.to_leaders().to(&address);
        let broker = Rc::clone(broker);
        let (done, answer) = oneshot();
        spawn(async move {
            let request = request(&partitions);
            let answer = link.call_in(VERSIONS, &request, WAIT_MAX).await;
            let _ = done.send(answer.map(|answer| (broker, leader, answer)));
        });
        coming.push(answer);
    }
    let mut ends = ReadableEnds::new();
    for answer in coming {
        let (broker, leader, answer) = match answer.await.expect("a task runs to its end") {
            Ok(answer) => answer,
            Err(why) => {
                debug!("cannot get the end offsets of partitions for consumer lag: {why}");
                continue;
            }
        };
        for topic in answer.topics {
            let of_topic = ends.entry(Arc::from(topic.name.as_str())).or_default();
            for partition in topic.partitions {
                let by = format_args!("broker {}", leader.0);
                broker.own_rights.note(partition.error_code, by, "Describe on all topics");
                if partition.error_code == 0 && partition.offset >= 0 {
                    of_topic.insert(partition.partition_index, partition.offset);
                }
            }
        }
    }
    ends
}

fn request(partitions: &Partitions) -> ListOffsetsRequest {
    let partition = |index: &i32| {
        ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(LATEST)
    };
    let topic = |(name, partitions): (&Arc<str>, &BTreeSet<i32>)| {
        let partitions = partitions.iter().map(partition).collect();
        ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(partitions)
    };
    let topics = partitions.iter().map(topic).collect();
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics)
}
