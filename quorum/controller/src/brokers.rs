//! The first records of a cluster, and the registration of brokers and controllers.

use crate::Decision;
use crate::error::{ApiError, ErrorKind};
use crate::tiered::check_knows_tiering;
use crate::transactions::in_transaction;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use flowstone_metadata::features::{
    self, ELR_VERSION, KRAFT_VERSION, METADATA_VERSION, MetadataVersion,
};
use flowstone_metadata::records::{
    AbortTransactionRecord, BrokerEndpoint, BrokerFeature, BrokerRegistrationChangeRecord,
    ConfigRecord, PartitionChangeRecord, RegisterBrokerRecord, RegisterControllerRecord,
    UnregisterControllerRecord,
};
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, Partition, ResourceKind, raw};
use flowstone_types::{NodeId, PartitionId, Uuid};

/// The first decision of a new active controller.
///
/// It aborts an unfinished transaction. For an empty log, it also writes the records from formatting
/// (`bootstrap`, from `bootstrap.checkpoint`), or default features if there are none. If eligible leader
/// replicas are enabled, it writes the cluster's `min.insync.replicas` (KIP-966).
pub fn activate(
    image: &Image,
    in_transaction: bool,
    bootstrap: Vec<MetadataRecord>,
    min_insync_replicas: i32,
) -> Decision<()> {
    let mut records = Vec::new();
    if in_transaction {
        let reason = Some("A new controller became active.".to_string());
        records.push(AbortTransactionRecord { reason, ..AbortTransactionRecord::default() }.into());
    }
    if image.features.contains_key(METADATA_VERSION) {
        return Decision::atomic(records, ());
    }
    let first = first_records(bootstrap, min_insync_replicas);
    records.extend(first.records);
    Decision { records, atomic: first.atomic, response: () }
}

fn first_records(mut bootstrap: Vec<MetadataRecord>, min_insync_replicas: i32) -> Decision<()> {
    if bootstrap.is_empty() {
        let levels = features::bootstrap_records(MetadataVersion::LATEST, &[]);
        let levels = levels.expect("the latest version is known");
        bootstrap = levels.into_iter().map(Into::into).collect();
    }
    let level = |wanted: &str| {
        bootstrap.iter().rev().find_map(|record| match record {
            MetadataRecord::FeatureLevelRecord(level) if level.name == wanted => {
                Some(level.feature_level)
            }
            _ => None,
        })
    };
    let version = level(METADATA_VERSION).map_or(MetadataVersion::MIN, MetadataVersion);
    let elr = level(ELR_VERSION).unwrap_or(0) > 0;
    if elr {
        let config = ConfigRecord {
            resource_type: ResourceKind::Broker.number(),
            resource_name: ConfigResource::all_brokers().name,
            name: "min.insync.replicas".to_string(),
            value: Some(min_insync_replicas.to_string()),
            ..ConfigRecord::default()
        };
        bootstrap.push(config.into());
    }
    in_transaction(version, "Bootstrap records", bootstrap, ())
}

/// The registration of a controller.
#[derive(Clone, PartialEq, Debug)]
pub struct ControllerRegistration {
    /// Its node id.
    pub id: NodeId,
    /// A random id of this process.
    pub incarnation: Uuid,
    /// Its endpoints.
    pub end_points: Vec<BrokerEndpoint>,
}

/// Registers a controller. Each controller asks for it once after a start. `features` has the levels that it
/// supports, which may differ from those of this controller.
pub fn register_controller(
    image: &Image,
    controller: ControllerRegistration,
    features: Vec<BrokerFeature>,
) -> Result<Decision<()>, ApiError> {
    if !image.metadata_version().has_controller_registration() {
        let message = "The current MetadataVersion is too old to support controller registrations.";
        return Err(ApiError::new(ErrorKind::UnsupportedVersion, message));
    }
    let known = image.controllers.get(&controller.id);
    if known.is_some_and(|known| known.incarnation_id == controller.incarnation) {
        return Ok(Decision::atomic(Vec::new(), ()));
    }
    let record = RegisterControllerRecord {
        controller_id: controller.id.0,
        incarnation_id: controller.incarnation,
        end_points: controller.end_points,
        features,
        ..RegisterControllerRecord::default()
    };
    Ok(Decision::atomic(vec![record.into()], ()))
}

/// Removes the registration of a controller (KIP-1312). `active` is the controller that decides.
pub fn unregister_controller(
    image: &Image,
    id: NodeId,
    active: NodeId,
) -> Result<Decision<()>, ApiError> {
    if id == active {
        let message = "Controller cannot unregister itself while it is active.";
        return Err(ApiError::new(ErrorKind::InvalidRequest, message));
    } else if !image.metadata_version().has_controller_unregistration() {
        let message = "Unregistering a controller needs metadata.version 4.4-IV2 or higher.";
        return Err(ApiError::new(ErrorKind::UnsupportedVersion, message));
    } else if !image.controllers.contains_key(&id) {
        let message = format!("Controller ID {id} is not currently registered.");
        return Err(ApiError::new(ErrorKind::ControllerIdNotRegistered, message));
    }
    let record = UnregisterControllerRecord { controller_id: id.0, ..Default::default() };
    Ok(Decision::atomic(vec![record.into()], ()))
}

/// The registration of a broker.
#[derive(Clone, PartialEq, Debug)]
pub struct BrokerRegistration {
    /// Its node id.
    pub id: NodeId,
    /// A random id of this process.
    pub incarnation: Uuid,
    /// Its endpoints.
    pub end_points: Vec<BrokerEndpoint>,
    /// The feature levels that it supports.
    pub features: Vec<BrokerFeature>,
    /// Its rack.
    pub rack: Option<String>,
    /// The ids of its log directories.
    pub log_dirs: Vec<Uuid>,
}

/// Registers a broker. `kraft_version` is the quorum's level, which the broker must support too. `next_offset` is the
/// end of the metadata log, and becomes the broker epoch. The broker is fenced at first. [`unfence_broker`] follows once
/// it has read the log up to this record.
pub fn register_broker(
    image: &Image,
    kraft_version: i16,
    broker: BrokerRegistration,
    next_offset: i64,
) -> Result<Decision<i64>, ApiError> {
    check_features(image, kraft_version, &broker)?;
    check_knows_tiering(image, &broker.features)?;
    check_directories(image, &broker)?;
    let version = image.metadata_version();
    let again = image.brokers.get(&broker.id).filter(|b| b.incarnation_id == broker.incarnation);
    let mut record = RegisterBrokerRecord {
        broker_id: broker.id.0,
        incarnation_id: broker.incarnation,
        broker_epoch: next_offset,
        end_points: broker.end_points,
        features: broker.features,
        rack: broker.rack,
        log_dirs: if version.has_directories() { broker.log_dirs } else { Vec::new() },
        ..RegisterBrokerRecord::default()
    };
    if let Some(known) = again {
        // The same process updates its registration. It keeps its epoch and state.
        record.broker_epoch = known.broker_epoch;
        record.fenced = known.fenced;
        record.in_controlled_shutdown = known.in_controlled_shutdown;
        record.cordoned_log_dirs.clone_from(&known.cordoned_log_dirs);
    }
    let epoch = record.broker_epoch;
    Ok(Decision::atomic(vec![record.into()], epoch))
}

/// Checks the broker's feature levels. A feature that the broker does not list counts as 0..0.
fn check_features(
    image: &Image,
    kraft_version: i16,
    broker: &BrokerRegistration,
) -> Result<(), ApiError> {
    let range = |name: &str| {
        let listed = broker.features.iter().find(|feature| feature.name == name);
        listed.map(|feature| (feature.min_supported_version, feature.max_supported_version))
    };
    if range(METADATA_VERSION).is_none() {
        let message = format!("Broker {} lists no levels of metadata.version.", broker.id);
        return Err(ApiError::new(ErrorKind::InvalidRegistration, message));
    }
    let finalized = image.features.iter().map(|(name, level)| (name.as_str(), *level));
    for (name, level) in finalized.chain([(KRAFT_VERSION, kraft_version)]) {
        let (min, max) = range(name).unwrap_or((0, 0));
        if !(min..=max).contains(&level) {
            let message = format!(
                "Unable to register because the broker does not support finalized version {level} of {name}. \
                 The broker wants a version between {min} and {max}, inclusive."
            );
            return Err(ApiError::new(ErrorKind::UnsupportedVersion, message));
        }
    }
    Ok(())
}

/// Ids below this are reserved by Kafka (KIP-858).
const RESERVED_IDS: u128 = 100;

fn check_directories(image: &Image, broker: &BrokerRegistration) -> Result<(), ApiError> {
    let refuse = |message: String| Err(ApiError::new(ErrorKind::InvalidRegistration, message));
    if !image.metadata_version().has_directories() {
        return Ok(());
    }
    if broker.log_dirs.is_empty() {
        return refuse("No directories specified in request".into());
    }
    for (index, directory) in broker.log_dirs.iter().enumerate() {
        if directory.0 < RESERVED_IDS {
            return refuse(format!("Reserved directory ID in request: {directory}"));
        }
        if broker.log_dirs[..index].contains(directory) {
            return refuse(format!("Duplicate directory ID in request: {directory}"));
        }
        let holds = |other: &RegisterBrokerRecord| other.log_dirs.contains(directory);
        let others = image.brokers.iter().filter(|(id, _)| **id != broker.id);
        if let Some((id, _)) = others.into_iter().find(|(_, other)| holds(other)) {
            return refuse(format!("Broker {id} is already registered with directory {directory}"));
        }
    }
    Ok(())
}

/// Unfences a registered broker, and makes it the leader of the partitions that it can lead. Returns their
/// number.
///
/// The decision is not atomic, because a broker may have many partitions. Each change can take effect alone.
pub fn unfence_broker(image: &Image, id: NodeId, epoch: i64) -> Result<Decision<usize>, ApiError> {
    crate::ids::check_epoch(image, id, epoch)?;
    let unfence = BrokerRegistrationChangeRecord {
        broker_id: id.0,
        broker_epoch: epoch,
        fenced: -1,
        ..BrokerRegistrationChangeRecord::default()
    };
    let mut records = vec![unfence.into()];
    for topic in image.topics.iter() {
        for (index, partition) in topic.partitions() {
            let partition_id = PartitionId { topic: topic.id, index };
            let change = leadership(image, partition_id, partition, id);
            records.extend(change.map(MetadataRecord::from));
        }
    }
    let led = records.len() - 1;
    Ok(Decision { records, atomic: false, response: led })
}

/// The change of a partition when `broker` returns, if the broker should lead it. There are two cases:
///
/// - It was the leader before. It gets a new leader epoch, because it may have lost unacknowledged records.
/// - There is no leader, and the broker is in the ISR. If the ISR is empty, it must be an eligible leader
///   replica. If there are none, it must be the last known leader (KIP-966).
fn leadership(
    image: &Image,
    id: PartitionId,
    partition: &Partition,
    broker: NodeId,
) -> Option<PartitionChangeRecord> {
    let others_lead = partition.leader != broker && image.is_active(partition.leader);
    if others_lead || !partition.replicas.contains(&broker) {
        return None;
    }
    let in_sync = partition.isr.contains(&broker);
    let isr_ran_out = partition.isr.is_empty();
    let eligible = isr_ran_out && partition.eligible.contains(&broker);
    let last_known =
        isr_ran_out && partition.eligible.is_empty() && *partition.last_known == [broker];
    if !in_sync && !eligible && !last_known {
        return None;
    }
    let mut change = PartitionChangeRecord {
        partition_id: id.index,
        topic_id: id.topic,
        leader: broker.0,
        ..PartitionChangeRecord::default()
    };
    if !in_sync {
        change.isr = Some(vec![broker.0]);
    }
    if eligible {
        let left: Vec<_> = partition.eligible.iter().copied().filter(|n| *n != broker).collect();
        change.eligible_leader_replicas = Some(raw(&left));
    }
    if !partition.last_known.is_empty() {
        change.last_known_elr = Some(vec![]);
    }
    let alone = *partition.replicas == [broker];
    if last_known && !alone {
        // It may lack committed records, so the election is unclean.
        change.leader_recovery_state = 1;
    } else if partition.recovering && alone {
        change.leader_recovery_state = 0; // No other replica is left to recover from.
    }
    Some(change)
}
