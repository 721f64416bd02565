//! AlterPartition: the leader of a partition asks for a new ISR.
//!
//! Separate because leaders rely on the order of the checks.
//!
//! Invariants: an ISR changes only if the leader knows the current leader epoch and partition epoch. A broker
//! cannot join if it is fenced, shutting down, or another incarnation than the one that fetched (KIP-841,
//! KIP-903).

use crate::Decision;
use crate::active::Active;
use crate::change::{Change, Mover};
use crate::error::{ApiError, ErrorKind};
use crate::ids::check_epoch;
use crate::moves::HandOver;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_metadata::Partition;
use flowstone_metadata::records::PartitionChangeRecord;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId};

/// The change of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrAlteration {
    /// The partition.
    pub id: PartitionId,
    /// The leader epoch in the request.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch in the request.
    pub partition_epoch: i32,
    /// The new ISR, with the broker epoch of each member's last fetch. `None` (-1) if it is unknown.
    pub isr: Vec<(NodeId, Option<i64>)>,
    /// Whether the leader still has to recover from an unclean election.
    pub recovering: bool,
    /// Where the leader's log ended at that election, if groups must not continue beyond it.
    pub recovered_end: Option<Offset>,
    /// Set if the leader answers the request to hand over. The ISR then stays as it is.
    pub hand_over: Option<HandOver>,
}

/// The state of the partition after the change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlteredIsr {
    /// Its leader.
    pub leader: NodeId,
    /// Its leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Its ISR.
    pub isr: Vec<NodeId>,
    /// Whether its leader still has to recover.
    pub recovering: bool,
    /// Its partition epoch.
    pub partition_epoch: i32,
}

impl Active {
    /// Changes ISRs for the leader `broker`. Returns an answer for each partition, in the order of the request.
    /// An error applies to the whole request: the broker is not registered, or has another epoch.
    ///
    /// [`ErrorKind::NewLeaderElected`] means that the change was made, and has given the partition another leader: it was a
    /// hand-over, or has completed a reassignment.
    pub fn alter_partitions(
        &mut self,
        broker: NodeId,
        broker_epoch: i64,
        alterations: &[IsrAlteration],
    ) -> Result<Decision<Vec<Result<AlteredIsr, ApiError>>>, ApiError> {
        check_epoch(&self.image, broker, broker_epoch)?;
        let mut records = Vec::new();
        let alter = |alteration| {
            let (record, answer) = self.alter_partition(broker, alteration)?;
            records.extend(record.map(Into::into));
            answer
        };
        let answers = alterations.iter().map(alter).collect();
        Ok(Decision::each(records, answers))
    }

    fn alter_partition(
        &mut self,
        broker: NodeId,
        alteration: &IsrAlteration,
    ) -> Result<(Option<PartitionChangeRecord>, Result<AlteredIsr, ApiError>), ErrorKind> {
        let id = alteration.id;
        let topic = self.image.topics.with_id(id.topic).ok_or(ErrorKind::UnknownTopicId)?;
        let before = topic.partition(id.index).ok_or(ErrorKind::UnknownTopicOrPartition)?;
        let before = &Arc::clone(before);
        let is_outdated = match self.check(broker, before, alteration) {
            Ok(()) => false,
            // After this error, a leader waits for the newer ISR in its metadata. One that gets no metadata would wait for a former
            // member without a limit, so it gets that ISR as the answer.
            Err(ErrorKind::InvalidUpdateVersion)
                if !self.has_current_metadata(broker) && !before.recovering =>
            {
                true
            }
            Err(error) => return Err(error),
        };
        let record = if is_outdated {
            None
        } else if let Some(answer) = &alteration.hand_over {
            Some(self.leader_answered(id, answer))
        } else {
            let rules = self.rules(id.topic);
            let mut change = Change::new(self, id, before, rules, Mover::Nobody);
            change.isr = alteration.isr.iter().map(|(id, _)| *id).collect();
            change.recovering = alteration.recovering;
            let mut record = change.build();
            if let (Some(record), Some(end)) = (&mut record, alteration.recovered_end)
                && before.recovering
            {
                before.add_end_of_present_leader(end, &mut record.unknown_tags);
            }
            record
        };
        let after = match &record {
            Some(record) => {
                before.changed(record.clone()).expect("a change follows from its partition")
            }
            None => Partition::clone(before),
        };
        let answer = if after.leader == broker {
            Ok(AlteredIsr {
                leader: after.leader,
                leader_epoch: after.leader_epoch,
                isr: after.isr.to_vec(),
                recovering: after.recovering,
                partition_epoch: after.partition_epoch,
            })
        } else {
            Err(ErrorKind::NewLeaderElected.into())
        };
        Ok((record, answer))
    }

    /// Makes Kafka's checks, in its order.
    fn check(
        &self,
        broker: NodeId,
        before: &Partition,
        alteration: &IsrAlteration,
    ) -> Result<(), ErrorKind> {
        let ahead = alteration.leader_epoch > before.leader_epoch
            || alteration.partition_epoch > before.partition_epoch;
        if ahead {
            return Err(ErrorKind::NotController); // The leader knows newer metadata.
        }
        if alteration.leader_epoch < before.leader_epoch {
            return Err(ErrorKind::FencedLeaderEpoch);
        }
        if broker != before.leader {
            return Err(ErrorKind::InvalidRequest);
        }
        if alteration.partition_epoch < before.partition_epoch {
            return Err(ErrorKind::InvalidUpdateVersion);
        }
        let isr = &alteration.isr;
        let repeated = |place: usize, id| isr[..place].iter().any(|(other, _)| *other == id);
        let bad = |(place, (id, _)): (usize, &(NodeId, Option<i64>))| {
            !before.replicas.contains(id) || repeated(place, *id)
        };
        let without_leader = !isr.iter().any(|(id, _)| *id == before.leader);
        let recovers_with_others = alteration.recovering && isr.len() > 1;
        let loses_again = alteration.recovering && !before.recovering;
        if isr.iter().enumerate().any(bad) || without_leader || recovers_with_others || loses_again
        {
            return Err(ErrorKind::InvalidRequest);
        }
        let ineligible = |(id, epoch): &(NodeId, Option<i64>)| {
            let registered = self.image.brokers.get(id);
            let same = registered.is_some_and(|b| epoch.is_none_or(|told| told == b.broker_epoch));
            !same || !self.image.is_active(*id)
        };
        if isr.iter().any(ineligible) {
            return Err(ErrorKind::IneligibleReplica);
        }
        Ok(())
    }
}
