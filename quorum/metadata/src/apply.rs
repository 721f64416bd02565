//! The effect of each record on the image.
//!
//! Invariants:
//!
//! - A refused record does not change the image.
//! - No record is refused that Apache Kafka can write and apply. A refusal ends all nodes, and again at each start.

use crate::delta::Delta;
use crate::features::{KRAFT_VERSION, METADATA_VERSION, MetadataVersion};
use crate::image::{ConfigResource, Image, ResourceKind};
use crate::record::MetadataRecord;
#[allow(clippy::wildcard_imports, reason = "every record, each by its own name")]
use crate::records::*;
use crate::replay::ReplayError;
use crate::topics::{Partition, Topic, nodes};
use alloc::sync::Arc;
use alloc::vec;
use flowstone_types::{LeaderEpoch, NodeId, PartitionId, Uuid};

impl Image {
    /// Applies one record, and notes the changes in `delta`.
    ///
    /// Records that begin or end transactions have no effect here: see [`Replay`](crate::Replay).
    pub fn apply(&mut self, record: MetadataRecord, delta: &mut Delta) -> Result<(), ReplayError> {
        use MetadataRecord as R;
        match record {
            R::FeatureLevelRecord(record) => self.feature_level(*record, delta),
            R::RegisterBrokerRecord(mut record) => {
                let id = NodeId(record.broker_id);
                sort(&mut record.features);
                record.log_dirs.sort();
                self.brokers.insert(id, Arc::from(record));
                delta.brokers.insert(id);
                Ok(())
            }
            R::UnregisterBrokerRecord(record) => {
                let id = NodeId(record.broker_id);
                delta.brokers.extend(self.brokers.remove(&id).map(|_| id));
                Ok(())
            }
            R::FenceBrokerRecord(record) => self.fence(record.id, record.epoch, true, delta),
            R::UnfenceBrokerRecord(record) => self.fence(record.id, record.epoch, false, delta),
            R::BrokerRegistrationChangeRecord(record) => self.registration_change(*record, delta),
            R::RegisterControllerRecord(mut record) => {
                sort(&mut record.features);
                self.controllers.insert(NodeId(record.controller_id), Arc::from(record));
                delta.controllers = true;
                Ok(())
            }
            R::UnregisterControllerRecord(record) => {
                delta.controllers |=
                    self.controllers.remove(&NodeId(record.controller_id)).is_some();
                Ok(())
            }
            R::TopicRecord(record) => self.topic(&record, delta),
            R::PartitionRecord(record) => self.partition(*record, delta),
            R::PartitionChangeRecord(record) => self.partition_change(*record, delta),
            R::RemoveTopicRecord(record) => self.remove_topic(&record, delta),
            R::ClearElrRecord(record) => self.clear_elr(&record.topic_name, delta),
            R::ConfigRecord(record) => {
                self.config_record(*record, delta);
                Ok(())
            }
            R::ClientQuotaRecord(record) => {
                self.client_quota(*record);
                delta.client_quotas = true;
                Ok(())
            }
            R::ProducerIdsRecord(record) => {
                // The next id never goes back, or an id would be handed out twice.
                delta.producer_ids |= record.next_producer_id > self.next_producer_id;
                self.next_producer_id = self.next_producer_id.max(record.next_producer_id);
                Ok(())
            }
            R::AccessControlEntryRecord(record) => {
                self.acls.insert(record.id, Arc::from(record));
                delta.acls = true;
                Ok(())
            }
            R::RemoveAccessControlEntryRecord(record) => {
                delta.acls |= self.acls.remove(&record.id).is_some();
                Ok(())
            }
            R::UserScramCredentialRecord(record) => {
                self.scram.insert((record.mechanism, record.name.clone()), Arc::from(record));
                delta.scram = true;
                Ok(())
            }
            R::RemoveUserScramCredentialRecord(record) => {
                delta.scram |= self.scram.remove(&(record.mechanism, record.name)).is_some();
                Ok(())
            }
            R::DelegationTokenRecord(record) => {
                self.delegation_tokens.insert(record.token_id.clone(), Arc::from(record));
                delta.delegation_tokens = true;
                Ok(())
            }
            R::RemoveDelegationTokenRecord(record) => {
                delta.delegation_tokens |=
                    self.delegation_tokens.remove(&record.token_id).is_some();
                Ok(())
            }
            R::NoOpRecord(record) => {
                self.kept.end(&record);
                delta.hand_overs.extend(crate::hand_over::asked(&record));
                Ok(())
            }
            R::ZkMigrationStateRecord(_)
            | R::BeginTransactionRecord(_)
            | R::EndTransactionRecord(_)
            | R::AbortTransactionRecord(_) => Ok(()),
        }
    }

    fn feature_level(
        &mut self,
        record: FeatureLevelRecord,
        delta: &mut Delta,
    ) -> Result<(), ReplayError> {
        if record.name == KRAFT_VERSION {
            // The quorum has its own record for it. Apache Kafka has written this one by mistake (KAFKA-18979).
            return Ok(());
        }
        let level = record.feature_level;
        if record.name == METADATA_VERSION && !MetadataVersion(level).is_known() {
            return Err(ReplayError::UnknownMetadataVersion(level));
        }
        if level == 0 {
            self.features.remove(&record.name);
        } else {
            self.features.insert(record.name, level);
        }
        delta.features = true;
        Ok(())
    }

    /// The registration of `broker`, if it has this epoch.
    fn broker_mut(
        &mut self,
        id: NodeId,
        epoch: i64,
    ) -> Result<&mut RegisterBrokerRecord, ReplayError> {
        let broker = self.brokers.get_mut(&id).ok_or(ReplayError::UnknownBroker(id))?;
        if broker.broker_epoch != epoch {
            let current = broker.broker_epoch;
            return Err(ReplayError::OtherBrokerEpoch { broker: id, epoch, current });
        }
        Ok(Arc::make_mut(broker))
    }

    fn fence(
        &mut self,
        id: i32,
        epoch: i64,
        fenced: bool,
        delta: &mut Delta,
    ) -> Result<(), ReplayError> {
        self.broker_mut(NodeId(id), epoch)?.fenced = fenced;
        delta.brokers.insert(NodeId(id));
        Ok(())
    }

    fn registration_change(
        &mut self,
        mut change: BrokerRegistrationChangeRecord,
        delta: &mut Delta,
    ) -> Result<(), ReplayError> {
        let id = NodeId(change.broker_id);
        let bad = |field, value: i8| ReplayError::BadValue { field, value: value.into() };
        if !(-1..=1).contains(&change.fenced) {
            return Err(bad("BrokerRegistrationChangeRecord.fenced", change.fenced));
        }
        if !(0..=1).contains(&change.in_controlled_shutdown) {
            let field = "BrokerRegistrationChangeRecord.in_controlled_shutdown";
            return Err(bad(field, change.in_controlled_shutdown));
        }
        let broker = self.broker_mut(id, change.broker_epoch)?;
        match change.fenced {
            0 => {}
            fenced => broker.fenced = fenced == 1,
        }
        broker.in_controlled_shutdown |= change.in_controlled_shutdown == 1;
        if !change.log_dirs.is_empty() {
            // Sorted as in the registration, because snapshots store them there.
            change.log_dirs.sort();
            broker.log_dirs = change.log_dirs;
        }
        if change.cordoned_log_dirs.is_some() {
            broker.cordoned_log_dirs = change.cordoned_log_dirs;
        }
        delta.brokers.insert(id);
        Ok(())
    }

    fn topic(&mut self, record: &TopicRecord, delta: &mut Delta) -> Result<(), ReplayError> {
        let id = record.topic_id;
        // Kafka's controller refuses such a record too.
        if self.topics.with_id(id).is_some() || self.topics.named(&record.name).is_some() {
            return Err(ReplayError::TopicExists { id, name: record.name.clone() });
        }
        let name = Arc::from(record.name.as_str());
        self.topics.insert(Arc::new(Topic { id, name, partitions: imbl::Vector::new() }));
        self.kept.remove(id);
        delta.topic_created(id, &record.name);
        Ok(())
    }

    fn partition(&mut self, record: PartitionRecord, delta: &mut Delta) -> Result<(), ReplayError> {
        let id = PartitionId { topic: record.topic_id, index: record.partition_id };
        let partition = partition_from(record)?;
        let topic = self.topics.topic_mut(id.topic).ok_or(ReplayError::UnknownTopic(id.topic))?;
        // A topic has no gaps. Snapshots and transactions hold back partitions that come early.
        let count = topic.partitions.len();
        match usize::try_from(id.index) {
            Ok(index) if index == count => topic.partitions.push_back(Arc::new(partition)),
            Ok(index) if index < count => drop(topic.partitions.set(index, Arc::new(partition))),
            _ => return Err(ReplayError::PartitionOutOfOrder { id, count }),
        }
        delta.partitions.insert((id.topic, id.index));
        Ok(())
    }

    fn partition_change(
        &mut self,
        change: PartitionChangeRecord,
        delta: &mut Delta,
    ) -> Result<(), ReplayError> {
        let id = PartitionId { topic: change.topic_id, index: change.partition_id };
        let before = self.topics.partition(id).ok_or(ReplayError::UnknownPartition(id))?;
        let after = Arc::new(before.changed(change)?);
        let topic = self.topics.topic_mut(id.topic).expect("its partition was found");
        topic.partitions.set(id.index as usize, after);
        delta.partitions.insert((id.topic, id.index));
        Ok(())
    }

    fn remove_topic(
        &mut self,
        record: &RemoveTopicRecord,
        delta: &mut Delta,
    ) -> Result<(), ReplayError> {
        let id = record.topic_id;
        let topic = self.topics.remove(id).ok_or(ReplayError::UnknownTopic(id))?;
        let resource = ConfigResource::topic(&topic.name);
        let configs = self.configs.remove(&resource);
        if configs.is_some() {
            delta.configs.insert(resource);
        }
        self.kept.keep(record, &topic, configs);
        delta.topic_deleted(topic);
        Ok(())
    }

    fn clear_elr(&mut self, name: &str, delta: &mut Delta) -> Result<(), ReplayError> {
        let ids = if name.is_empty() {
            self.topics.ids()
        } else {
            let topic = self.topics.named(name);
            vec![topic.ok_or_else(|| ReplayError::UnknownTopicName(name.into()))?.id]
        };
        for id in ids {
            let topic = self.topics.with_id(id).expect("the id is of a topic");
            let holders = topic.partitions().filter(|(_, p)| p.has_eligible());
            let holders: vec::Vec<i32> = holders.map(|(index, _)| index).collect();
            for partition_id in holders {
                let change = PartitionChangeRecord {
                    partition_id,
                    topic_id: id,
                    eligible_leader_replicas: Some(vec![]),
                    last_known_elr: Some(vec![]),
                    ..PartitionChangeRecord::default()
                };
                self.partition_change(change, delta)?;
            }
        }
        Ok(())
    }

    fn config_record(&mut self, record: ConfigRecord, delta: &mut Delta) {
        // Resources of other types have no configs that a broker uses.
        let Some(kind) = ResourceKind::from_number(record.resource_type) else { return };
        let resource = ConfigResource { kind, name: record.resource_name };
        let mut configs = self.configs.get(&resource).cloned().unwrap_or_default();
        match record.value {
            Some(value) => {
                Arc::make_mut(&mut configs).insert(record.name, value);
            }
            None => {
                Arc::make_mut(&mut configs).remove(&record.name);
            }
        }
        if configs.is_empty() {
            self.configs.remove(&resource);
        } else {
            self.configs.insert(resource.clone(), configs);
        }
        delta.configs.insert(resource);
    }

    fn client_quota(&mut self, record: ClientQuotaRecord) {
        let mut entity: vec::Vec<_> =
            record.entity.into_iter().map(|part| (part.entity_type, part.entity_name)).collect();
        entity.sort();
        let mut quotas = self.client_quotas.get(&entity).cloned().unwrap_or_default();
        if record.remove {
            Arc::make_mut(&mut quotas).remove(&record.key);
        } else {
            Arc::make_mut(&mut quotas).insert(record.key, record.value);
        }
        if quotas.is_empty() {
            self.client_quotas.remove(&entity);
        } else {
            self.client_quotas.insert(entity, quotas);
        }
    }
}

/// Sorts a set. Kafka writes it in hash order, but equal images must have the same order.
fn sort(features: &mut [BrokerFeature]) {
    features.sort_by(|a, b| a.name.cmp(&b.name));
}

fn partition_from(record: PartitionRecord) -> Result<Partition, ReplayError> {
    let directories = directories(record.directories, record.replicas.len())?;
    Ok(Partition {
        replicas: nodes(record.replicas),
        directories,
        isr: nodes(record.isr),
        removing: nodes(record.removing_replicas),
        adding: nodes(record.adding_replicas),
        eligible: nodes(record.eligible_leader_replicas.unwrap_or_default()),
        last_known: nodes(record.last_known_elr.unwrap_or_default()),
        leader: NodeId(record.leader),
        leader_epoch: LeaderEpoch(record.leader_epoch),
        partition_epoch: record.partition_epoch,
        recovering: recovering(record.leader_recovery_state)?,
        recovered_ends: crate::recovered::read(&record.unknown_tags).unwrap_or_default(),
        unclean_epoch: crate::unclean::read(&record.unknown_tags),
    })
}

/// Records before metadata.version 3.7-IV2 have no directories.
fn directories(
    told: vec::Vec<Uuid>,
    replicas: usize,
) -> Result<alloc::boxed::Box<[Uuid]>, ReplayError> {
    match told.len() {
        0 => Ok(vec![Uuid::ZERO; replicas].into()),
        count if count == replicas => Ok(told.into()),
        directories => Err(ReplayError::DirectoryCount { directories, replicas }),
    }
}

fn recovering(state: i8) -> Result<bool, ReplayError> {
    match state {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(ReplayError::BadValue { field: "leader_recovery_state", value: state.into() }),
    }
}

impl Partition {
    /// The partition after `change`. Every change increases the partition epoch. Every change with a leader
    /// also increases the leader epoch.
    pub fn changed(&self, change: PartitionChangeRecord) -> Result<Self, ReplayError> {
        let mut after = self.clone();
        let has_replicas = change.replicas.is_some();
        if let Some(replicas) = change.replicas {
            after.replicas = nodes(replicas);
        }
        match change.directories.map(|told| directories(told, after.replicas.len())) {
            Some(Ok(told)) => after.directories = told,
            // Kafka compares the two counts only within one record.
            Some(Err(error)) if has_replicas => return Err(error),
            _ if after.directories.len() == after.replicas.len() => {}
            _ => {
                let known = |node: &NodeId| {
                    let place = self.replicas.iter().position(|replica| replica == node);
                    place.map_or(Uuid::ZERO, |place| self.directories[place])
                };
                after.directories = after.replicas.iter().map(known).collect();
            }
        }
        let lists = [
            (change.isr, &mut after.isr),
            (change.removing_replicas, &mut after.removing),
            (change.adding_replicas, &mut after.adding),
            (change.eligible_leader_replicas, &mut after.eligible),
            (change.last_known_elr, &mut after.last_known),
        ];
        for (told, list) in lists {
            if let Some(told) = told {
                *list = nodes(told);
            }
        }
        if change.leader != NO_LEADER_CHANGE {
            after.leader = NodeId(change.leader);
            after.leader_epoch = LeaderEpoch(self.leader_epoch.0 + 1);
        }
        if change.leader_recovery_state != -1 {
            after.recovering = recovering(change.leader_recovery_state)?;
        }
        if let Some(ends) = crate::recovered::read(&change.unknown_tags) {
            after.recovered_ends = ends;
        }
        after.unclean_epoch = crate::unclean::read(&change.unknown_tags).or(self.unclean_epoch);
        after.partition_epoch = self.partition_epoch + 1;
        Ok(after)
    }
}
