//! The requests of brokers and controllers to the active controller, in all versions of Apache Kafka 4.3.1.
//!
//! Separate because these are only Kafka's lists of fields.

mod envelope;
mod partitions;
mod producer_ids;
mod registration;

pub use envelope::{EnvelopeRequest, EnvelopeResponse};
pub use partitions::{
    AlterPartitionRequest, AlterPartitionResponse, AlteredPartition, AlteredTopic,
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, AssignedDirectory,
    AssignedPartition, AssignedTopic, Directory, DirectoryPartition, DirectoryTopic, IsrBroker,
    IsrPartition, IsrTopic, SlowReplica,
};
pub use producer_ids::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
pub use registration::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    BrokerRegistrationResponse, ControllerRegistrationRequest, ControllerRegistrationResponse,
    RecoveredLog, RegisteredFeature, RegisteredListener,
};

use flowstone_schema::answered;

answered! {
    BrokerRegistrationRequest by BrokerRegistrationResponse,
    BrokerHeartbeatRequest by BrokerHeartbeatResponse,
    ControllerRegistrationRequest by ControllerRegistrationResponse,
    AlterPartitionRequest by AlterPartitionResponse,
    AssignReplicasToDirsRequest by AssignReplicasToDirsResponse,
    AllocateProducerIdsRequest by AllocateProducerIdsResponse,
    EnvelopeRequest by EnvelopeResponse,
}
