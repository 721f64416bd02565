//! Fetches the batches for the repair of a damaged segment from the other replicas.
//!
//! The request is a consumer's Fetch with the replica id -2, as Kafka's ReplicaVerificationTool
//! sends it. With that id, followers answer too, only committed records are returned, and a leader
//! does not count the request as a follower's progress. Each damaged log has a task, and the store gives them their turns.

use super::broker_address;
use super::context::Context;
use crate::fetch::reader::ANY_REPLICA;
use flowstone_base::life::Stage;
use flowstone_controller::LOST_DIRECTORY;
use flowstone_links::Links;
use flowstone_log::repair::Fetched;
use flowstone_metadata::features;
use flowstone_runtime::spawn;
use flowstone_store::{Log, Sources};
use flowstone_types::{NodeId, Offset, PartitionId, millis};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::messages::{BrokerId, FetchRequest};
use flowstone_wire::tombstones::ExpiredBelow;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// The versions of Fetch that have both topic ids and the field `replica_id`.
const VERSIONS: RangeInclusive<i16> = 13..=14;
/// The size of one response. A replica sends the first batch whatever its size.
const RESPONSE_BYTES: i32 = 256 << 10;
/// How long a replica may wait for records, such as from tiered storage.
const WAIT_MS: i32 = 500;
/// The most consecutive damaged bytes that are repaired in place. The limit is higher for a topic with a
/// large `max.message.bytes`.
const HOLE_BYTES_MAX: usize = 8 << 20;
/// A repair must be able to hold this many of the topic's largest batches: damage may span two
/// batches, and the next two show where it ends.
const HOLE_BATCHES: usize = 4;

/// Repairs the logs that ask for it, until the node stops.
pub async fn run(context: Rc<Context>) {
    let Context { base, replicas, to_brokers, .. } = &*context;
    let running = Rc::new(RefCell::new(BTreeSet::new()));
    // The running repairs share their connections, which close after the last one.
    let mut shared = Weak::new();
    while base.life.stage() < Stage::Stopping {
        let Some(id) = replicas.work.take_repair() else {
            replicas.work.repairs_wait.notified().await;
            continue;
        };
        // A log asks again for as long as a repair is due.
        if !running.borrow_mut().insert(id) {
            continue;
        }
        let new = || Rc::new(Links::new(format!("broker-{}-repair", base.node.id), to_brokers));
        let links = shared.upgrade().unwrap_or_else(new);
        shared = Rc::downgrade(&links);
        let context = Rc::clone(&context);
        let running = Rc::clone(&running);
        spawn(async move {
            repair(&context, id, &links).await;
            running.borrow_mut().remove(&id);
        });
    }
}

async fn repair(context: &Context, id: PartitionId, links: &Links) {
    let Some(log) = context.replicas.find(id).map(|it| Log::clone(&it.log)) else { return };
    let Ok(settings) = context.base.view.settings(id.topic) else { return };
    let bytes_max = HOLE_BYTES_MAX.max(HOLE_BATCHES * settings.rules(true).max_message_bytes);
    log.repair(&OtherReplicas { context, id, links }, bytes_max).await;
}

/// The other in-sync replicas of a partition, followed by the replicas that have left the ISR
/// because of their disk. The damage of those replicas may be at other offsets.
struct OtherReplicas<'a> {
    context: &'a Context,
    id: PartitionId,
    links: &'a Links,
}

impl Sources for OtherReplicas<'_> {
    fn brokers(&self) -> Vec<NodeId> {
        let base = &self.context.base;
        let image = self.context.base.view.image();
        let Some(told) = image.topics.partition(self.id) else { return Vec::new() };
        let places = told.replicas.iter().zip(&*told.directories);
        let left = places.filter(|(_, directory)| **directory == LOST_DIRECTORY).map(|(id, _)| id);
        let left = left.filter(|id| image.is_active(**id) && !told.isr.contains(id));
        told.isr.iter().chain(left).copied().filter(|id| *id != base.node.id).collect()
    }

    async fn fetch(&self, broker: NodeId, from: Offset) -> Result<Fetched, String> {
        let answer = self.ask(broker, from).await?;
        let code = answer.error_code;
        if code != 0 {
            let name = ErrorCode::from_number(code).map_or("an unknown error", ErrorCode::name);
            return Err(format!("{name} at offset {from}"));
        }
        let image = self.context.base.view.image();
        Ok(Fetched {
            tells_expiry: image
                .brokers
                .get(&broker)
                .is_some_and(|it| features::is_flowstone(&it.features)),
            high_watermark: Offset(answer.high_watermark),
            expired_below: ExpiredBelow::of(&answer.unknown_tags).map(|it| it.0),
            records: answer.records.unwrap_or_default(),
        })
    }

    async fn all_lack(&self, offset: Offset) -> Option<bool> {
        let base = &self.context.base;
        let told = Arc::clone(base.view.image().topics.partition(self.id)?);
        for broker in told.replicas.iter().filter(|id| **id != base.node.id) {
            let answer = self.ask(*broker, offset).await.ok()?;
            match ErrorCode::from_number(answer.error_code)? {
                ErrorCode::None => return Some(false),
                // The replica has deleted these records, or has lost them too.
                ErrorCode::OffsetOutOfRange | ErrorCode::CorruptMessage
                    if told.isr.contains(broker) => {}
                _ => return None,
            }
        }
        Some(true)
    }
}

impl OtherReplicas<'_> {
    async fn ask(&self, broker: NodeId, from: Offset) -> Result<PartitionData, String> {
        let Context { base, responses, .. } = self.context;
        let (link, timeout) = {
            let config = base.view.config();
            let image = base.view.image();
            let address = broker_address::address(&image, broker, &config.inter_broker_listener);
            let link = self.links.to(&address.ok_or("it is not registered")?);
            (link, millis(config.settings.replica_socket_timeout_ms))
        };
        let partition = FetchPartition::default()
            .with_partition(self.id.index)
            .with_fetch_offset(from.0)
            .with_partition_max_bytes(RESPONSE_BYTES);
        let topic =
            FetchTopic::default().with_topic_id(self.id.topic).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(ANY_REPLICA.0))
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(RESPONSE_BYTES)
            .with_topics(vec![topic]);
        let _memory = responses.hold(RESPONSE_BYTES as u64);
        let response = link.call_in(VERSIONS, &request, timeout).await;
        let topics = response.map_err(|error| error.to_string())?.responses;
        let answer = topics.into_iter().flat_map(|topic| topic.partitions).next();
        let answer = answer.ok_or("its response lacks the partition")?;
        let by = format_args!("broker {broker}");
        base.own_rights.note(answer.error_code, by, "Read on all topics");
        Ok(answer)
    }
}
