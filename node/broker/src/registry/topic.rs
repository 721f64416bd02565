//! `_schemas` in the cluster's metadata: its leader, its owner, and its creation.

use super::state::Standing;
use crate::broker::Broker;
use crate::cluster::auto_create;
use flowstone_base::node::Node;
use flowstone_base::refusal::Refusal;
use flowstone_config::{MirrorState, Value};
use flowstone_controller::{NewTopic, REGISTRY_OWNER_KEY, SCHEMAS_TOPIC, is_owned_by_registry};
use flowstone_links::{CallError, Links};
use flowstone_metadata::{ConfigResource, Image, features};
use flowstone_registry::{BATCH_BYTES_MAX, Table, TopicOrigin};
use flowstone_replicas::replication::broker_address;
use flowstone_runtime::sleep;
use flowstone_schema::Request;
use flowstone_types::{LeaderEpoch, NodeId, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

/// `max.message.bytes` of a new topic. Every change fits, whatever the cluster's default is.
const MESSAGE_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;
/// How long the leader may take for a response.
const CALL_MAX: Duration = Duration::from_secs(10);
/// How often a call checks whether the leader was replaced.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The leader of the topic in one epoch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    pub partition: PartitionId,
    pub node: NodeId,
    pub epoch: LeaderEpoch,
    /// False for Apache Kafka and for older versions of Flowstone.
    pub has_registry: bool,
}

impl Leader {
    /// The leader that this shard knows.
    pub fn of(broker: &Broker, topic: Uuid) -> Result<Self, Refusal> {
        let image = broker.view.image();
        let partition = PartitionId { topic, index: 0 };
        let leader = image.topics.partition(partition).and_then(|told| {
            let has_registry = features::has_registry(&image.brokers.get(&told.leader)?.features);
            Some(Self { partition, node: told.leader, epoch: told.leader_epoch, has_registry })
        });
        leader.ok_or_else(|| unavailable(format!("{SCHEMAS_TOPIC} has no leader")))
    }

    /// Sends a request to another broker, and gives up once that broker no longer leads. After REQUEST_TIMED_OUT, the request
    /// may have arrived.
    pub async fn call<R: Request>(
        self,
        broker: &Broker,
        links: &Links,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, Refusal> {
        let node = self.node;
        let listener = &broker.node.config.inter_broker_listener;
        let address = broker_address::address(&broker.view.image(), node, listener);
        let address = address
            .ok_or_else(|| unavailable(format!("broker {node} has no listener {listener}")))?;
        links.retain(|known| *known == address);
        let link = links.to(&address);
        let replaced = async || {
            while Self::of(broker, self.partition.topic) == Ok(self) {
                sleep(LEADER_POLL_INTERVAL).await;
            }
            link.close("another broker leads");
            CallError::TimedOut { to: address.clone() }
        };
        let connected = or(link.connect(CALL_MAX), async { Err(replaced().await) }).await;
        connected.map_err(|why| unavailable(why.to_string()))?;
        let response = link.call_in(versions, request, CALL_MAX);
        let response = or(response, async { Err(replaced().await) }).await;
        response.map_err(|why| Refusal::new(ErrorCode::RequestTimedOut, why.to_string()))
    }

    /// Turns the error code of a response into a result.
    pub fn check(self, broker: &Broker, code: i16, message: Option<&str>) -> Result<(), Refusal> {
        let node = self.node;
        broker.own_rights.note(code, format_args!("broker {node}"), "ClusterAction on the cluster");
        match ErrorCode::from_number(code).unwrap_or(ErrorCode::UnknownServerError) {
            ErrorCode::None => Ok(()),
            code => {
                let why = message.unwrap_or(code.message());
                Err(Refusal::new(code, format!("broker {node} answers: {why}")))
            }
        }
    }
}

/// An error that may pass, and after which nothing was appended.
pub fn unavailable(why: String) -> Refusal {
    Refusal::new(ErrorCode::LeaderNotAvailable, why)
}

/// Whether clients must not create this topic by using it. It would get the broker's defaults, and keep the registry read-only.
pub fn is_reserved(node: &Node, name: &str) -> bool {
    name == SCHEMAS_TOPIC && !node.config.settings.registry_listener.is_empty()
}

/// Whether the registry may write the topic, or create it. `highest_id` is the highest id that the broker knows of.
pub fn standing(broker: &Broker, table: &Table, highest_id: u32) -> Standing {
    let image = &*broker.view.image();
    let Some(topic) = image.topics.named(SCHEMAS_TOPIC) else {
        let old = image.brokers.iter().find(|(_, it)| !features::has_registry(&it.features));
        let read_only = old.map(|(id, _)| {
            format!(
                "{SCHEMAS_TOPIC} cannot be created while broker {id} has no schema registry. Upgrade that broker, or unregister it if it is gone."
            )
        });
        return Standing { read_only, origin: TopicOrigin::default() };
    };
    let config = |key| image.config(&ConfigResource::topic(SCHEMAS_TOPIC), key).unwrap_or_default();
    let state = MirrorState::parse(config(MirrorState::KEY).trim()).unwrap_or(MirrorState::None);
    let source = config(MirrorState::SOURCE_KEY);
    let partitions = topic.partition_count();
    let read_only = if !state.is_writable() {
        Some(format!(
            "{SCHEMAS_TOPIC} is a mirror topic, so this registry is read-only. `flowstone mirror promote` makes it writable."
        ))
    } else if partitions != 1 {
        Some(format!(
            "{SCHEMAS_TOPIC} has {partitions} partitions, and the registry needs exactly one. If the topic is empty, delete it: the registry creates it again."
        ))
    } else if is_owned_by_registry(image, SCHEMAS_TOPIC) {
        None
    } else {
        Some(format!(
            "This registry is read-only, because another registry may write to {SCHEMAS_TOPIC}. To take over, stop that registry, run `flowstone registry check`, and set the topic's configs cleanup.policy=compact and {REGISTRY_OWNER_KEY}=true."
        ))
    };
    let digest = flowstone_tls::sha256(format!("{} {source}", topic.id).as_bytes());
    let identity = u64::from_be_bytes(*digest.first_chunk().expect("a digest is longer"));
    let is_copy = state != MirrorState::None
        || !source.is_empty()
        || (table.counts().schemas == 0 && may_have_foreign_ids(image));
    Standing { read_only, origin: TopicOrigin { identity, is_copy, highest_id } }
}

/// Whether records may name the ids of another `_schemas`, which a mirror or a restore has left behind.
fn may_have_foreign_ids(image: &Image) -> bool {
    /// MirrorMaker 2 and `mode = copy` mark no topic, but keep their progress in topics with this prefix.
    const OF_MIRRORS: &str = "mm2-";
    image.topics.iter_from(OF_MIRRORS).next().is_some_and(|it| it.name.starts_with(OF_MIRRORS))
        || image.configs.values().any(|configs| configs.contains_key(MirrorState::SOURCE_KEY))
}

/// Creates the topic, with as many replicas as `__consumer_offsets` gets. Both use the cluster's `min.insync.replicas`.
pub async fn create(broker: &Rc<Broker>) -> Result<(), Refusal> {
    let configs = [
        ("cleanup.policy", "compact".to_owned()),
        ("max.message.bytes", MESSAGE_BYTES_MAX.to_string()),
        (REGISTRY_OWNER_KEY, "true".to_owned()),
    ];
    let topic = NewTopic {
        name: SCHEMAS_TOPIC.to_owned(),
        partitions: 1,
        replication_factor: broker.node.config.settings.offsets_topic_replication_factor,
        assignments: Vec::new(),
        configs: configs.map(|(key, value)| (key.to_owned(), Some(value))).into(),
    };
    auto_create::ensure_as_described(broker, topic).await
}
