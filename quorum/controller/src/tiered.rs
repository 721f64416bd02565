//! When tiered storage may be turned on or off for a topic, which brokers may join a cluster that uses it, and how a topic
//! or a partition comes back from the store.

use crate::active::Active;
use crate::batch::check_batch;
use crate::change::{Change, Election, Mover};
use crate::error::{ApiError, ErrorKind};
use crate::partitions::default_directory;
use crate::topics::{CreatedTopic, NewTopic, TopicDefaults, create_topics};
use crate::{Decision, Random};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use flowstone_config::{Config, Overrides, TopicTiering};
use flowstone_metadata::features::{self, TIERED};
use flowstone_metadata::records::BrokerFeature;
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, Partition, ResourceKind, Topic};
use flowstone_types::{LeaderEpoch, PartitionId, Uuid};

/// Kafka reserves the ids below this one.
const RESERVED_IDS: u128 = 100;
/// The highest epoch of a restore. It leaves room for a billion elections.
const RESTORED_EPOCH_MAX: i32 = 1 << 30;

const DISABLED: &str = "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.";

/// Checks a change of a topic's configs. A new topic has none `before`.
pub(crate) fn check_tiering(
    image: &Image,
    topic: &str,
    before: Option<&Overrides>,
    after: &Overrides,
    config: &Config,
) -> Result<(), ApiError> {
    let message = match (before.is_some_and(TopicTiering::is_set), TopicTiering::is_set(after)) {
        (false, true) => {
            // The registration of an Apache Kafka broker does not tell. As in Kafka, the controller's key decides then.
            let has_kafka = image.brokers.values().any(|it| !features::is_flowstone(&it.features));
            if let Some(id) = image.broker_without(TIERED) {
                format!("{DISABLED} Start broker {id} with remote.log.storage.system.enable=true and a store, or unregister it if it is gone.")
            } else if has_kafka && !config.settings.remote_storage_enable {
                format!("{DISABLED} Set remote.log.storage.system.enable=true on the controllers too.")
            } else if config.tiered.as_ref().is_some_and(|it| !it.backend.can_hold(topic)) {
                "The topic's name is too long for tiered storage in a directory: with its id, it must fit into a file name of 255 bytes.".into()
            } else {
                return Ok(());
            }
        }
        (true, false) if !config.topic(Some(after)).remote_delete_on_disable => {
            "It is invalid to disable remote storage without deleting remote data. To keep the remote data and stop uploads, set \
             `remote.storage.enable=true,remote.log.copy.disable=true`. To delete all remote data, set \
             `remote.storage.enable=false,remote.log.delete.on.disable=true`.".into()
        }
        _ => return Ok(()),
    };
    Err(ApiError::new(ErrorKind::InvalidConfig, message))
}

/// Refuses a Flowstone broker that does not know tiered topics. As a leader, it would announce its local start as the log
/// start, and the next leader would delete the remote records.
pub(crate) fn check_knows_tiering(image: &Image, listed: &[BrokerFeature]) -> Result<(), ApiError> {
    let level = |listed: &[BrokerFeature]| {
        listed.iter().find(|it| it.name == TIERED).map(|it| it.max_supported_version)
    };
    let has_store = image.brokers.values().any(|broker| level(&broker.features) > Some(0));
    if !has_store || !features::is_flowstone(listed) || level(listed).is_some() {
        return Ok(());
    }
    let mut topics = image.configs.iter().filter(|(it, _)| it.kind == ResourceKind::Topic);
    let Some((topic, _)) = topics.find(|(_, set)| TopicTiering::is_set(set)) else { return Ok(()) };
    let message = format!(
        "The topic {} uses tiered storage, which this broker's release does not support. Upgrade the broker.",
        topic.name
    );
    Err(ApiError::new(ErrorKind::UnsupportedVersion, message))
}

/// A topic whose records are in the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restore {
    /// How it is created, if the cluster lacks it.
    pub topic: NewTopic,
    /// The id in the names of its objects.
    pub id: Uuid,
    /// Above all leader epochs of its objects.
    pub leader_epoch: LeaderEpoch,
}

/// Creates a topic with the id of its objects. If it exists, only its leader epochs are raised. Its leaders then continue behind
/// the store's records.
pub fn restore_topic(
    image: &Image,
    restore: &Restore,
    defaults: TopicDefaults,
    config: &Config,
    random: &mut Random<'_>,
) -> Result<Decision<CreatedTopic>, ApiError> {
    let Restore { topic, id, leader_epoch } = restore;
    let refuse = |message: &str| Err(ApiError::new(ErrorKind::InvalidRequest, message));
    if id.0 < RESERVED_IDS || !(1..=RESTORED_EPOCH_MAX).contains(&leader_epoch.0) {
        return refuse("The topic id or the leader epoch cannot be that of a tiered topic.");
    }
    match image.topics.with_id(*id) {
        Some(known) if *known.name == *topic.name => {
            return Ok(raise_epochs(image, known, *leader_epoch));
        }
        Some(_) => return refuse("Another topic has this id."),
        None if image.kept.with_id(*id).is_some() => {
            return refuse("The topic was deleted. `flowstone topics undelete` brings it back.");
        }
        None => {}
    }
    let topics = core::slice::from_ref(topic);
    let Decision { mut records, mut response, .. } =
        create_topics(image, topics, defaults, false, &config.without_topic_rules(), random);
    let created = response.pop().expect("each topic has an answer").1?;
    if !TopicTiering::is_set(&created.configs) {
        return refuse("A restored topic needs remote.storage.enable=true.");
    }
    for record in &mut records {
        match record {
            MetadataRecord::TopicRecord(it) => it.topic_id = *id,
            MetadataRecord::PartitionRecord(it) => {
                it.topic_id = *id;
                it.leader_epoch = leader_epoch.0;
                it.partition_epoch = leader_epoch.0;
            }
            _ => {}
        }
    }
    records.extend(crate::schema_ids::for_restored_topic(image));
    check_batch(image, &records)?;
    Ok(Decision::atomic(records, CreatedTopic { id: *id, ..created }))
}

/// A PartitionChangeRecord can raise an epoch only by one.
fn raise_epochs(image: &Image, topic: &Topic, leader_epoch: LeaderEpoch) -> Decision<CreatedTopic> {
    let behind = topic.partitions().filter(|(_, it)| it.leader_epoch < leader_epoch);
    let records: Vec<MetadataRecord> = behind
        .map(|(index, before)| {
            let partition_epoch = leader_epoch.0.max(before.partition_epoch + 1);
            let after = Partition { leader_epoch, partition_epoch, ..Partition::clone(before) };
            after.to_record(PartitionId { topic: topic.id, index }, image.metadata_version()).into()
        })
        .collect();
    let existing = CreatedTopic {
        id: topic.id,
        partitions: topic.partition_count() as i32,
        replication_factor: topic.partition(0).map_or(0, |it| it.replicas.len() as i16),
        configs: BTreeMap::new(),
    };
    Decision::each(records, existing)
}

/// Whether a topic has `remote.storage.enable=true`.
pub(crate) fn is_tiered(image: &Image, topic: Uuid) -> bool {
    let configs = image
        .topics
        .with_id(topic)
        .and_then(|it| image.configs.get(&ConfigResource::topic(&it.name)));
    configs.is_some_and(|it| TopicTiering::is_set(it))
}

impl Active {
    /// An operator's unclean election, if the log directories of all running replicas are gone. The leader of a tiered partition
    /// begins a log on a new disk, and continues behind the store's records.
    pub(crate) fn elect_new_disk(&self, id: PartitionId) -> Option<MetadataRecord> {
        let image = &self.image;
        let before = image.topics.partition(id).filter(|_| is_tiered(image, id.topic))?;
        let broker = *before.replicas.iter().find(|it| image.is_active(**it))?;
        let mut change = Change::new(self, id, before, self.rules(id.topic), Mover::Nobody);
        change.election = Election::Unclean;
        change.directory = Some((broker, default_directory(image, broker)));
        change.build().map(MetadataRecord::from)
    }
}
