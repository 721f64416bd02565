//! The requests of brokers and controllers to the active controller: what they ask for, and what they are told.
//!
//! The rules are in `flowstone_controller`.

use super::clock;
use crate::broker::Broker;
use flowstone_base::refusal::Refusal;
use flowstone_controller::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, AlterPartitionRequest,
    AlterPartitionResponse, AlteredPartition, AlteredTopic, AssignReplicasToDirsRequest,
    AssignReplicasToDirsResponse, AssignedDirectory, AssignedPartition, AssignedTopic,
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    BrokerRegistrationResponse, ControllerRegistrationRequest, ControllerRegistrationResponse,
    IsrPartition, RegisteredFeature, RegisteredListener,
};
use flowstone_controller::{
    Active, ApiError, BrokerRegistration, ControllerRegistration, Decision, HandOver, Heartbeat,
    IsrAlteration, LastRun, Verdict, allocate_producer_ids, end_kept, register_controller,
};
use flowstone_metadata::records::{BrokerEndpoint, BrokerFeature};
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{guarded_clock, now};
use flowstone_schema::Request;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid};
use flowstone_wire::ErrorCode;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// A request of a broker or controller to the active controller. The response has an error code, if this node is not
/// the active controller, too.
pub trait ToController: Request<Response: Send> + Send + 'static {
    /// The versions in which this node sends it.
    fn versions() -> RangeInclusive<i16> {
        Self::VERSION_MIN..=Self::VERSION_MAX
    }

    /// Answers it. Runs on the shard with the metadata quorum.
    fn answer(self, broker: &Rc<Broker>) -> impl Future<Output = Self::Response>;
}

/// Lets the active controller decide. The error has its code.
async fn decide<T>(
    quorum: Option<&MetadataQuorum>,
    decide: impl FnOnce(&mut Active) -> Result<Decision<T>, ApiError>,
) -> Result<T, Refusal> {
    let quorum = quorum.ok_or(ErrorCode::NotController)?;
    let decided = quorum.decide(|active| Decision::of(decide(active))).await?;
    Ok(decided.response?)
}

fn endpoints(listeners: Vec<RegisteredListener>) -> Vec<BrokerEndpoint> {
    let endpoint = |listener: RegisteredListener| BrokerEndpoint {
        name: listener.name,
        host: listener.host,
        port: listener.port,
        security_protocol: listener.security_protocol,
        ..BrokerEndpoint::default()
    };
    listeners.into_iter().map(endpoint).collect()
}

fn features(features: Vec<RegisteredFeature>) -> Vec<BrokerFeature> {
    let feature = |feature: RegisteredFeature| BrokerFeature {
        name: feature.name,
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
        ..BrokerFeature::default()
    };
    features.into_iter().map(feature).collect()
}

impl ToController for BrokerRegistrationRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let quorum = broker.quorum().replica();
        let kraft_version = quorum.map_or(0, MetadataQuorum::kraft_version);
        let last_run = match (self.previous_broker_epoch, self.flushed_broker_epoch) {
            (epoch @ 0.., _) => LastRun::Clean(epoch),
            (_, epoch @ 0..) => {
                LastRun::Flushed { epoch, except: self.unflushed_topics.into_iter().collect() }
            }
            _ => LastRun::Unknown,
        };
        let registration = BrokerRegistration {
            id: NodeId(self.broker_id),
            incarnation: self.incarnation_id,
            end_points: endpoints(self.listeners),
            features: features(self.features),
            rack: self.rack,
            log_dirs: self.log_dirs,
        };
        let registered = if self.cluster_id == broker.node.cluster_id {
            decide(quorum, |active| active.register(registration, kraft_version, &last_run)).await
        } else {
            Err(ErrorCode::InconsistentClusterId.into())
        };
        match registered {
            Ok(broker_epoch) => {
                BrokerRegistrationResponse { broker_epoch, ..BrokerRegistrationResponse::default() }
            }
            Err(refusal) => {
                log_refusal(broker, self.broker_id, &refusal);
                BrokerRegistrationResponse {
                    error_code: refusal.code as i16,
                    ..BrokerRegistrationResponse::default()
                }
            }
        }
    }
}

fn log_refusal(broker: &Broker, id: i32, refusal: &Refusal) {
    const EVERY: Duration = Duration::from_secs(30);
    let mut logged = broker.quorum().refusals_logged.borrow_mut();
    logged.retain(|_, at| now().since(*at) < EVERY);
    logged.entry(id).or_insert_with(|| {
        info!(broker = id, "refused to register a broker: {refusal}");
        now()
    });
}

impl ToController for BrokerHeartbeatRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let heartbeat = Heartbeat {
            id: NodeId(self.broker_id),
            epoch: self.broker_epoch,
            metadata_offset: Offset(self.current_metadata_offset),
            want_fence: self.want_fence,
            want_shut_down: self.want_shut_down,
            offline_log_dirs: self.offline_log_dirs,
            cordoned_log_dirs: self.cordoned_log_dirs,
        };
        let id = heartbeat.id;
        let quorum = broker.quorum().replica();
        if let Some(quorum) = quorum {
            let unreachable = self.unreachable_brokers.into_iter().map(NodeId).collect();
            quorum.cannot_reach(id, heartbeat.epoch, unreachable);
            let reached = self.reached_voters.map(|ids| ids.into_iter().map(NodeId).collect());
            quorum.reaches(id, heartbeat.epoch, reached);
        }
        let beat = |active: &mut Active| {
            active.note_recovered_logs(id, heartbeat.epoch, &self.recovered_logs);
            let decision = active.heartbeat(&heartbeat)?;
            log_verdict(active, id);
            let was_fenced = active.image().brokers.get(&id).is_none_or(|broker| broker.fenced);
            if decision.response.is_fenced && !was_fenced {
                let why = if heartbeat.want_shut_down {
                    "it shuts down"
                } else {
                    "it has asked for that; see its log"
                };
                info!("fencing broker {id}: {why}");
            }
            Ok(decision)
        };
        let answer = decide(quorum, beat).await;
        if answer.is_ok() && id != broker.node.id && self.wall_clock_ms >= 0 {
            clock::compare_with_broker(broker, Timestamp(self.wall_clock_ms));
        }
        match answer {
            Ok(answer) => BrokerHeartbeatResponse {
                is_caught_up: answer.is_caught_up,
                is_fenced: answer.is_fenced,
                should_shut_down: answer.should_shut_down,
                wants_reached_voters: broker.node.config.settings.controller_witness,
                ..BrokerHeartbeatResponse::default()
            },
            Err(refusal) => {
                if let Some(quorum) = quorum {
                    quorum.heard(&heartbeat);
                }
                BrokerHeartbeatResponse {
                    error_code: refusal.code as i16,
                    ..BrokerHeartbeatResponse::default()
                }
            }
        }
    }
}

fn log_verdict(active: &mut Active, id: NodeId) {
    match active.new_verdict(id) {
        Some(Verdict::Avoided(why)) => {
            info!("avoiding broker {id} in elections and in the ISRs of new partitions: {why}");
        }
        Some(Verdict::Recovered) => info!("no longer avoiding broker {id}"),
        None => {}
    }
}

impl ToController for ControllerRegistrationRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let registration = ControllerRegistration {
            id: NodeId(self.controller_id),
            incarnation: self.incarnation_id,
            end_points: endpoints(self.listeners),
        };
        let features = features(self.features);
        let register =
            |active: &mut Active| register_controller(active.image(), registration, features);
        match decide(broker.quorum().replica(), register).await {
            Ok(()) => ControllerRegistrationResponse::default(),
            Err(refusal) => ControllerRegistrationResponse {
                error_code: refusal.code as i16,
                error_message: Some(refusal.text()),
                ..ControllerRegistrationResponse::default()
            },
        }
    }
}

impl ToController for AllocateProducerIdsRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let sender = NodeId(self.broker_id);
        let epoch = self.broker_epoch;
        let allocate = |active: &mut Active| allocate_producer_ids(active.image(), sender, epoch);
        match decide(broker.quorum().replica(), allocate).await {
            Ok(block) => AllocateProducerIdsResponse {
                producer_id_start: block.start,
                producer_id_len: (block.end - block.start) as i32,
                ..AllocateProducerIdsResponse::default()
            },
            Err(refusal) => AllocateProducerIdsResponse {
                error_code: refusal.code as i16,
                ..AllocateProducerIdsResponse::default()
            },
        }
    }
}

impl ToController for AlterPartitionRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        let alteration = |topic: Uuid, asked: &IsrPartition| {
            let known = asked.new_isr_with_epochs.iter().map(|broker| {
                let epoch = (broker.broker_epoch >= 0).then_some(broker.broker_epoch);
                (NodeId(broker.broker_id), epoch)
            });
            // Before version 3, there are no epochs. A request from this node itself has both lists.
            let is_known = !asked.new_isr_with_epochs.is_empty();
            let unknown = asked.new_isr.iter().filter(|_| !is_known).map(|id| (NodeId(*id), None));
            IsrAlteration {
                id: PartitionId { topic, index: asked.partition_index },
                leader_epoch: LeaderEpoch(asked.leader_epoch),
                partition_epoch: asked.partition_epoch,
                isr: known.chain(unknown).collect(),
                recovering: asked.leader_recovery_state != 0,
                recovered_end: (asked.recovered_end >= 0).then_some(Offset(asked.recovered_end)),
                hand_over: asked.successors.as_ref().map(|successors| HandOver {
                    successors: successors.iter().copied().map(NodeId).collect(),
                    has_waiting: asked.has_waiting,
                }),
            }
        };
        let asked = self.topics.iter();
        let alterations: Vec<_> = asked
            .flat_map(|topic| topic.partitions.iter().map(|p| alteration(topic.topic_id, p)))
            .collect();
        let sender = NodeId(self.broker_id);
        let epoch = self.broker_epoch;
        let alter = |active: &mut Active| active.alter_partitions(sender, epoch, &alterations);
        let answers = match decide(broker.quorum().replica(), alter).await {
            Ok(answers) => answers,
            Err(refusal) => {
                return AlterPartitionResponse {
                    error_code: refusal.code as i16,
                    ..AlterPartitionResponse::default()
                };
            }
        };
        let mut topics: BTreeMap<Uuid, Vec<AlteredPartition>> = BTreeMap::new();
        for (asked, answer) in alterations.iter().zip(answers) {
            let partition_index = asked.id.index;
            let partition = match answer {
                Ok(altered) => AlteredPartition {
                    partition_index,
                    leader_id: altered.leader.0,
                    leader_epoch: altered.leader_epoch.0,
                    isr: altered.isr.iter().map(|node| node.0).collect(),
                    leader_recovery_state: altered.recovering.into(),
                    partition_epoch: altered.partition_epoch,
                    ..AlteredPartition::default()
                },
                Err(error) => AlteredPartition {
                    partition_index,
                    error_code: Refusal::from(error).code as i16,
                    ..AlteredPartition::default()
                },
            };
            topics.entry(asked.id.topic).or_default().push(partition);
        }
        let topic = |(topic_id, partitions)| AlteredTopic {
            topic_id,
            partitions,
            ..AlteredTopic::default()
        };
        AlterPartitionResponse {
            topics: topics.into_iter().map(topic).collect(),
            ..AlterPartitionResponse::default()
        }
    }
}

impl ToController for AssignReplicasToDirsRequest {
    async fn answer(self, broker: &Rc<Broker>) -> Self::Response {
        if !(self.slow_directories.is_empty() && self.may_leave.is_empty() && self.leave.is_empty())
        {
            let mut response = AssignReplicasToDirsResponse::default();
            let relieve = |active: &mut Active| {
                let decision = active.relieve_slow_disks(&self)?;
                log_verdict(active, NodeId(self.broker_id));
                Ok(decision)
            };
            match decide(broker.quorum().replica(), relieve).await {
                Ok(granted) => response.granted = granted,
                Err(refusal) => response.error_code = refusal.code as i16,
            }
            return response;
        }
        let assignments: Vec<(Uuid, Vec<PartitionId>)> = self
            .directories
            .iter()
            .map(|directory| {
                let partitions = directory.topics.iter().flat_map(|topic| {
                    let id = |index| PartitionId { topic: topic.topic_id, index };
                    topic.partitions.iter().map(move |p| id(p.partition_index))
                });
                (directory.id, partitions.collect())
            })
            .collect();
        let sender = NodeId(self.broker_id);
        let epoch = self.broker_epoch;
        let expired = &self.expired_topics;
        let released = &self.released_topics;
        let assign = |active: &mut Active| {
            if !assignments.is_empty() {
                return active.assign_to_directories(sender, epoch, &assignments);
            }
            if let Ok(id @ 1..) = u32::try_from(self.highest_schema_id) {
                let noted =
                    flowstone_controller::note_schema_id(active.image(), (sender, epoch), id);
                return Ok(noted?.map(|()| Vec::new()));
            }
            let ended =
                end_kept(active.image(), (sender, epoch), expired, released, guarded_clock());
            Ok(ended?.map(|()| Vec::new()))
        };
        match decide(broker.quorum().replica(), assign).await {
            Ok(assigned) => {
                let directories = assigned.into_iter().map(|(id, partitions)| {
                    let mut topics: BTreeMap<Uuid, Vec<AssignedPartition>> = BTreeMap::new();
                    for (partition, result) in partitions {
                        let code =
                            result.err().map(|kind| Refusal::from(ApiError::from(kind)).code);
                        topics.entry(partition.topic).or_default().push(AssignedPartition {
                            partition_index: partition.index,
                            error_code: code.unwrap_or(ErrorCode::None) as i16,
                            ..AssignedPartition::default()
                        });
                    }
                    let topic = |(topic_id, partitions)| AssignedTopic {
                        topic_id,
                        partitions,
                        ..AssignedTopic::default()
                    };
                    let topics = topics.into_iter().map(topic).collect();
                    AssignedDirectory { id, topics, ..AssignedDirectory::default() }
                });
                AssignReplicasToDirsResponse {
                    directories: directories.collect(),
                    ..AssignReplicasToDirsResponse::default()
                }
            }
            Err(refusal) => AssignReplicasToDirsResponse {
                error_code: refusal.code as i16,
                ..AssignReplicasToDirsResponse::default()
            },
        }
    }
}
