//! The life of a broker: registration, heartbeats, fencing and controlled shutdown.
//!
//! Separate from [`crate::register_broker`] because these functions need the sessions and all partitions of a
//! broker.
//!
//! Invariants:
//!
//! - A broker is fenced, unfenced or in controlled shutdown. Heartbeats move it from one state to another.
//! - A broker is unfenced only after it has read its own registration.
//! - A broker that wants to shut down stays unfenced while it [hands over](crate::moves) its partitions.
//! - A broker may shut down once it leads no partition, and every active broker whose metadata advances has read that in the log.

use crate::Decision;
use crate::active::Active;
use crate::brokers::{BrokerRegistration, register_broker};
use crate::change::{Change, Mover, TopicRules, topic_config};
use crate::directories::told_directory;
use crate::error::{ApiError, ErrorKind};
use crate::ids::check_epoch;
use crate::registry::is_owned_by_registry;
use crate::repaired::{INSPECTED_INCARNATION, check_inspection};
use crate::sessions::Silence;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use flowstone_metadata::features::ELR_VERSION;
use flowstone_metadata::records::{
    BrokerRegistrationChangeRecord, ConfigRecord, NO_LEADER_CHANGE, RegisterBrokerRecord,
    UnregisterBrokerRecord,
};
use flowstone_metadata::{ConfigResource, Image, MetadataRecord};
use flowstone_types::{Instant, NodeId, Offset, PartitionId, Uuid};

/// A broker's heartbeat.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// The broker.
    pub id: NodeId,
    /// The broker epoch.
    pub epoch: i64,
    /// The last offset of the metadata log that it has applied.
    pub metadata_offset: Offset,
    /// Whether the broker wants to be fenced.
    pub want_fence: bool,
    /// Whether the broker wants to shut down.
    pub want_shut_down: bool,
    /// Its failed log directories (KIP-858).
    pub offline_log_dirs: Vec<Uuid>,
    /// Its cordoned log directories, which take no new replicas (KIP-1066). `None` if the request has none.
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
}

/// The answer to a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeartbeatAnswer {
    /// Whether the broker has read its own registration.
    pub is_caught_up: bool,
    /// Whether it is fenced.
    pub is_fenced: bool,
    /// Whether it is in controlled shutdown.
    pub in_controlled_shutdown: bool,
    /// Whether it may shut down now.
    pub should_shut_down: bool,
}

/// How the last process of a broker has left its logs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LastRun {
    /// Records may be missing.
    Unknown,
    /// It has shut down cleanly, with this broker epoch.
    Clean(i64),
    /// It has crashed, but has flushed every record before it counted as replicated (`flowstone.durability=flushed`).
    Flushed {
        /// Its broker epoch.
        epoch: i64,
        /// The topics that had a weaker durability at some time.
        except: BTreeSet<Uuid>,
    },
}

impl LastRun {
    /// Whether the logs of a topic have all that the process with this broker epoch has reported.
    fn has_kept(&self, epoch: i64, topic: Uuid) -> bool {
        match self {
            Self::Unknown => false,
            Self::Clean(last) => *last == epoch,
            Self::Flushed { epoch: last, except } => *last == epoch && !except.contains(&topic),
        }
    }
}

/// The state of a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Fenced,
    Unfenced,
    ControlledShutdown,
    ShutdownNow,
}

impl Active {
    /// Registers a broker. Its epoch is the offset of the decision's first record. `kraft_version` is the quorum's level.
    ///
    /// Another incarnation is refused while the registered one may be running, even if that one is fenced: it may
    /// be recovering its logs. It is not running if it is absent, and the new one has its log directories, which one
    /// process at a time can lock. A new incarnation first leaves all ISRs. After an unclean shutdown, it is also no longer
    /// an eligible leader replica, because a power cut may have removed the end of its logs (KIP-966). The same holds for
    /// its replicas in log directories that it does not have any more. So it may copy them from others. Replicas that were
    /// flushed stay eligible.
    pub fn register(
        &mut self,
        registration: BrokerRegistration,
        kraft_version: i16,
        last_run: &LastRun,
    ) -> Result<Decision<i64>, ApiError> {
        let id = registration.id;
        let incarnation = registration.incarnation;
        let known = self.image.brokers.get(&id);
        let another = known.filter(|known| known.incarnation_id != incarnation);
        let inspected = another.filter(|known| known.incarnation_id == INSPECTED_INCARNATION);
        if let (Some(known), LastRun::Clean(epoch) | LastRun::Flushed { epoch, .. }) =
            (inspected, last_run)
        {
            check_inspection(known, *epoch)?;
        }
        let inspected = inspected.map(|known| LastRun::Clean(known.broker_epoch));
        let last_run = inspected.as_ref().unwrap_or(last_run);
        let alive = self.sessions.is_alive(id, &self.settings, self.now);
        // Who read the epoch of the one before from its clean-shutdown file proves that it has ended.
        let in_order = another.is_some_and(|known| *last_run == LastRun::Clean(known.broker_epoch));
        let has_its_disks = another.is_some_and(|known| {
            known.log_dirs.iter().any(|directory| registration.log_dirs.contains(directory))
        });
        let has_ended =
            in_order || (has_its_disks && self.sessions.is_absent(id, &self.settings, self.now));
        if another.is_some() && alive && !has_ended {
            let message = "Another broker is registered with that broker id.";
            return Err(ApiError::new(ErrorKind::DuplicateBrokerRegistration, message));
        }
        let again = known.is_some() && another.is_none();
        let log_dirs = registration.log_dirs.clone();
        let decision = register_broker(&self.image, kraft_version, registration, self.end.0)?;
        let mut records = Vec::new();
        if !again {
            let is_here = |partition: &PartitionId| {
                let told = self.image.topics.partition(*partition).expect("its broker is a member");
                told_directory(told, id).is_none_or(|directory| log_dirs.contains(&directory))
            };
            let is_kept = |partition: &PartitionId| {
                another.is_some_and(|known| last_run.has_kept(known.broker_epoch, partition.topic))
                    && is_here(partition)
            };
            let (kept, lost): (Vec<_>, Vec<_>) = self.members.in_sync(id).partition(is_kept);
            let is_needed = |partition: &PartitionId| self.would_leave_only_silent(id, *partition);
            if !in_order && kept.iter().any(is_needed) {
                self.sessions.successor_waits(id, self.now);
                let message = "It waits until the other in-sync replicas of its partitions have started or are fenced.";
                return Err(ApiError::new(ErrorKind::OperationNotAttempted, message));
            }
            self.move_partitions(Mover::Leaves(id), kept, &mut records);
            self.move_partitions(Mover::Lost(id), lost, &mut records);
        }
        records.extend(decision.records);
        Ok(Decision::each(records, decision.response))
    }

    /// Whether only silent brokers could lead a partition once `id` has left its ISR. After a power failure of all nodes, they may
    /// never come back. If they are fenced first, `id` is the last member of the ISR, and stays eligible.
    fn would_leave_only_silent(&self, id: NodeId, partition: PartitionId) -> bool {
        let isr = &self.image.topics.partition(partition).expect("its broker is a member").isr;
        let is_silent = |other: &NodeId| *other == id || self.sessions.is_silent(*other, self.now);
        let has_elr = self.image.feature(ELR_VERSION) > 0;
        isr.len() > 1
            && isr.contains(&id)
            && isr.iter().all(is_silent)
            && !(has_elr && isr.len() <= self.rules(partition.topic).min_isr)
    }

    /// Unregisters a broker. Its replicas stay assigned to it. If it is running, it will register again. Its cordon and its
    /// drain end, because a new broker may get its id.
    pub fn unregister(&mut self, id: NodeId) -> Result<Decision<()>, ApiError> {
        let known = self.image.brokers.get(&id).ok_or_else(|| {
            let message = format!("Broker ID {id} is not currently registered");
            ApiError::new(ErrorKind::BrokerIdNotRegistered, message)
        })?;
        let broker_epoch = known.broker_epoch;
        let mut records = Vec::new();
        self.move_broker(Mover::Lost(id), &mut records);
        let end = UnregisterBrokerRecord { broker_id: id.0, broker_epoch, ..Default::default() };
        records.push(end.into());
        let resource = ConfigResource::broker(id);
        let is_set = |key: &&str| self.image.config(&resource, key).is_some();
        records.extend(["cordoned.log.dirs", Image::DRAINED].into_iter().filter(is_set).map(
            |key| {
                MetadataRecord::from(ConfigRecord {
                    resource_type: resource.kind.number(),
                    resource_name: resource.name.clone(),
                    name: key.into(),
                    value: None,
                    ..ConfigRecord::default()
                })
            },
        ));
        Ok(Decision::each(records, ()))
    }

    /// Handles a heartbeat.
    pub fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
    ) -> Result<Decision<HeartbeatAnswer>, ApiError> {
        let id = heartbeat.id;
        let epoch = heartbeat.epoch;
        check_epoch(&self.image, id, epoch)?;
        let (before, after) = match self.next_state(heartbeat) {
            (State::Unfenced, State::ControlledShutdown) if self.hands_over_first(id) => {
                (State::Unfenced, State::Unfenced)
            }
            states => states,
        };
        let mut records = Vec::new();
        if before != after {
            match after {
                State::Fenced | State::ShutdownNow => self.fence(id, &mut records),
                State::Unfenced => self.unfence(id, &mut records),
                State::ControlledShutdown => self.shut_down(id, &mut records),
            }
        } else if after == State::ControlledShutdown && self.members.leads(id) {
            // An earlier controller has moved only a part of its partitions.
            self.move_broker(Mover::Leaves(id), &mut records);
        }
        let has_moved = !records.is_empty();
        self.sessions.heard(id, heartbeat.metadata_offset, self.committed_end, self.now);
        if after == State::ShutdownNow {
            self.sessions.told_to_shut_down(id);
        }
        if after == State::ControlledShutdown {
            let offset = Offset(self.end.0 + records.len() as i64 - 1);
            self.sessions.shuts_down(id, offset, has_moved);
        }
        self.directories(heartbeat, has_moved, &mut records);
        if after == State::Unfenced && records.is_empty() {
            self.leave_unknown_leaders(id, &mut records);
        }
        let registered_at = self.sessions.get(id).expect("its epoch was checked").registered_at;
        let answer = HeartbeatAnswer {
            is_caught_up: heartbeat.metadata_offset >= registered_at,
            is_fenced: matches!(after, State::Fenced | State::ShutdownNow),
            in_controlled_shutdown: after == State::ControlledShutdown,
            should_shut_down: after == State::ShutdownNow,
        };
        Ok(Decision::each(records, answer))
    }

    /// Notes a heartbeat without a decision. This is for a heartbeat that has waited too long in the
    /// controller's queue: a busy controller must not fence brokers because of its own delay.
    pub fn heard(&mut self, heartbeat: &Heartbeat) -> Result<(), ApiError> {
        check_epoch(&self.image, heartbeat.id, heartbeat.epoch)?;
        self.sessions.heard(heartbeat.id, heartbeat.metadata_offset, self.committed_end, self.now);
        Ok(())
    }

    fn next_state(&self, heartbeat: &Heartbeat) -> (State, State) {
        let id = heartbeat.id;
        let session = self.sessions.get(id).expect("its epoch was checked");
        let broker = &self.image.brokers[&id];
        let leads = || self.members.leads(id);
        if broker.fenced {
            let caught_up = heartbeat.metadata_offset >= session.registered_at;
            let lost = self.newly_lost(heartbeat);
            let after = match heartbeat {
                Heartbeat { want_shut_down: true, .. } => State::ShutdownNow,
                // Lost directories are stored first. The partitions that it can lead are determined at the next
                // heartbeat.
                Heartbeat { want_fence: false, .. } if caught_up && lost.is_empty() => {
                    State::Unfenced
                }
                _ => State::Fenced,
            };
            return (State::Fenced, after);
        }
        if broker.in_controlled_shutdown {
            let read_by_all = session.shutdown_offset.is_some_and(|it| self.is_read_by_all(it));
            let done = !leads() && read_by_all;
            let after = if done { State::ShutdownNow } else { State::ControlledShutdown };
            return (State::ControlledShutdown, after);
        }
        let after = match (heartbeat.want_fence, heartbeat.want_shut_down) {
            (true, false) => State::Fenced,
            (false, true) if leads() || self.moves.is_stopping(id) => State::ControlledShutdown,
            (true | false, true) => State::ShutdownNow,
            (false, false) => State::Unfenced,
        };
        (State::Unfenced, after)
    }

    /// Removes the broker from all ISRs, then fences it.
    pub(crate) fn fence(&mut self, id: NodeId, records: &mut Vec<MetadataRecord>) {
        self.move_broker(Mover::Leaves(id), records);
        records.push(BrokerRegistrationChangeRecord { fenced: 1, ..self.change_of(id) }.into());
    }

    /// Unfences the broker, then makes it the leader of partitions without one, if possible.
    fn unfence(&mut self, id: NodeId, records: &mut Vec<MetadataRecord>) {
        records.push(BrokerRegistrationChangeRecord { fenced: -1, ..self.change_of(id) }.into());
        let leaderless: Vec<_> = self.members.leaderless.iter().collect();
        self.move_partitions(Mover::Comes(id), leaderless, records);
    }

    fn shut_down(&mut self, id: NodeId, records: &mut Vec<MetadataRecord>) {
        let change =
            BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..self.change_of(id) };
        records.push(change.into());
        self.move_broker(Mover::Leaves(id), records);
    }

    /// The directories that were online and are now reported as failed.
    fn newly_lost(&self, heartbeat: &Heartbeat) -> Vec<Uuid> {
        if !self.image.metadata_version().has_directories() {
            return Vec::new();
        }
        let online = &self.image.brokers[&heartbeat.id].log_dirs;
        let lost = |directory: &&Uuid| heartbeat.offline_log_dirs.contains(directory);
        online.iter().filter(lost).copied().collect()
    }

    /// Stores failed and cordoned directories. A broker that `has_moved` has left all ISRs already.
    fn directories(
        &self,
        heartbeat: &Heartbeat,
        has_moved: bool,
        records: &mut Vec<MetadataRecord>,
    ) {
        let id = heartbeat.id;
        let version = self.image.metadata_version();
        let broker = &self.image.brokers[&id];
        let lost = self.newly_lost(heartbeat);
        if !lost.is_empty() {
            let lies_there = |partition: &PartitionId| {
                let p = self.image.topics.partition(*partition).expect("its broker is a member");
                p.replicas.iter().zip(&p.directories).any(|(r, d)| *r == id && lost.contains(d))
            };
            if !has_moved {
                let hit: Vec<_> = self.members.in_sync(id).filter(lies_there).collect();
                self.move_partitions(Mover::Leaves(id), hit, records);
            }
            let stays_online = |directory: &&Uuid| !lost.contains(*directory);
            let log_dirs: Vec<_> = broker.log_dirs.iter().filter(stays_online).copied().collect();
            // The record cannot contain an empty list. A broker without directories stops anyway.
            if !log_dirs.is_empty() {
                let change = BrokerRegistrationChangeRecord { log_dirs, ..self.change_of(id) };
                records.push(change.into());
            }
        }
        if let Some(cordoned) = &heartbeat.cordoned_log_dirs
            && version.has_cordoned_directories()
        {
            let same = |known: &Vec<Uuid>| {
                known.len() == cordoned.len() && known.iter().all(|d| cordoned.contains(d))
            };
            if !broker.cordoned_log_dirs.as_ref().is_some_and(same) {
                let cordoned_log_dirs = Some(cordoned.clone());
                let change =
                    BrokerRegistrationChangeRecord { cordoned_log_dirs, ..self.change_of(id) };
                records.push(change.into());
            }
        }
    }

    fn change_of(&self, id: NodeId) -> BrokerRegistrationChangeRecord {
        let broker: &RegisterBrokerRecord = &self.image.brokers[&id];
        BrokerRegistrationChangeRecord {
            broker_id: id.0,
            broker_epoch: broker.broker_epoch,
            ..BrokerRegistrationChangeRecord::default()
        }
    }

    /// Changes the partitions in which the broker is in the ISR or an eligible leader replica.
    fn move_broker(&self, mover: Mover, records: &mut Vec<MetadataRecord>) {
        let (Mover::Leaves(id) | Mover::Lost(id)) = mover else { return };
        self.move_partitions(mover, self.members.in_sync(id).collect(), records);
    }

    /// The elections come first, because a partition without a leader serves nobody, and brokers need seconds to apply 100,000 records.
    pub(crate) fn move_partitions(
        &self,
        mover: Mover,
        partitions: Vec<PartitionId>,
        records: &mut Vec<MetadataRecord>,
    ) {
        let mut rules = BTreeMap::new(); // The rules of each topic are looked up once.
        let mut later = Vec::new();
        for id in partitions {
            let rules = rules.entry(id.topic).or_insert_with(|| self.rules(id.topic));
            let before = self.image.topics.partition(id).expect("a member of the image");
            let change = Change::new(self, id, before, *rules, mover);
            match change.build() {
                Some(record) if record.leader == NO_LEADER_CHANGE => later.push(record.into()),
                election => records.extend(election.map(MetadataRecord::from)),
            }
        }
        records.append(&mut later);
    }

    /// The configs of a topic that affect its partitions.
    pub(crate) fn rules(&self, topic: Uuid) -> TopicRules {
        let image = &self.image;
        let settings = &self.settings;
        let topic = image.topics.with_id(topic).expect("a topic of the image");
        let told = topic_config(image, &topic.name, "min.insync.replicas");
        let min_isr = told.and_then(|value| value.parse().ok());
        let min_isr: i32 = min_isr.unwrap_or(settings.min_insync_replicas);
        let factor = topic.partition(0).map_or(1, |partition| partition.replicas.len());
        TopicRules {
            min_isr: (min_isr.max(0) as usize).min(factor),
            unclean: unclean_enabled(image, settings.node_id, &topic.name)
                .unwrap_or(settings.unclean_leader_election),
        }
    }

    /// The unfenced broker whose session ends first, and when.
    pub(crate) fn next_to_fence(&self) -> Option<(Instant, NodeId, Silence)> {
        self.sessions.next_to_end(&self.image, &self.settings)
    }
}

/// `unclean.leader.election.enable` of the topic, else of this controller, else of the cluster. `None` if no dynamic config has it.
/// The topic of the schema registry allows none.
pub fn unclean_enabled(image: &Image, controller: NodeId, topic: &str) -> Option<bool> {
    const KEY: &str = "unclean.leader.election.enable";
    if is_owned_by_registry(image, topic) {
        return Some(false);
    }
    let own = image.config(&ConfigResource::topic(topic), KEY);
    let of_node = || image.config(&ConfigResource::broker(controller), KEY);
    let of_all = || image.config(&ConfigResource::all_brokers(), KEY);
    own.or_else(of_node).or_else(of_all).map(|value| value.eq_ignore_ascii_case("true"))
}
