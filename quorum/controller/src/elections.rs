//! Elections that do not follow from a broker's heartbeats: by an operator, for balance, for a drain, and unclean ones.
//!
//! [`crate::change`] holds a single election, and [`crate::moves`] replaces a leader that works. This file decides when.
//!
//! Invariant: an unclean election is held only if an operator asks for it (KIP-460) or the topic allows it, and
//! only for a partition without a leader.

use crate::Decision;
use crate::active::Active;
use crate::change::{Change, Election, Mover};
use crate::error::{ApiError, ErrorKind};
use crate::moves::Reason;
use crate::registry::check_not_owned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_metadata::{Image, MetadataRecord, Partition};
use flowstone_types::{NodeId, PartitionId};

/// Maximum number of elections in one round, as in Kafka. The next round follows at once.
pub(crate) const ELECTIONS_MAX: usize = 1_000;

/// The type of election in an ElectLeaders request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElectionType {
    /// The preferred replica becomes the leader.
    Preferred,
    /// For partitions without a leader, any replica may become the leader.
    Unclean,
}

/// The results of an election, by topic and partition.
pub type Elected = Vec<(String, Vec<(i32, Result<(), ApiError>)>)>;

impl Active {
    /// Begins the elections that an operator asks for. `partitions` is `None` for all partitions. In that case,
    /// partitions that need no election are left out of the answer.
    ///
    /// Leaders that work move later, and are asked for `time`. Wait that long for [`Active::is_moving_any`], and then call
    /// [`Active::check_preferred`].
    pub fn elect_leaders(
        &mut self,
        election: ElectionType,
        partitions: Option<&[(String, Vec<i32>)]>,
        time: Duration,
    ) -> Decision<Elected> {
        let mut records = Vec::new();
        let image = self.image.clone();
        let mut elect = |topic: &str, index: i32| {
            let record = self.elect_leader(topic, index, election, time);
            (index, record.map(|record| records.extend(record)))
        };
        let answers = if let Some(told) = partitions {
            let of_topic = |(topic, indexes): &(String, Vec<i32>)| {
                let elected = indexes.iter().map(|index| elect(topic, *index)).collect();
                (topic.clone(), elected)
            };
            told.iter().map(of_topic).collect()
        } else {
            let mut answers = Vec::new();
            for topic in image.topics.iter() {
                let all =
                    (0..topic.partition_count() as i32).map(|index| elect(&topic.name, index));
                let needless = |error: &ApiError| error.kind == ErrorKind::ElectionNotNeeded;
                let told = all.filter(|(_, elected)| !elected.as_ref().is_err_and(needless));
                answers.push((topic.name.to_string(), told.collect()));
            }
            answers
        };
        Decision::each(records, answers)
    }

    /// Corrects the results of a preferred election for the leaders that have not moved.
    pub fn check_preferred(&self, mut elected: Elected) -> Elected {
        for (name, results) in &mut elected {
            let topic = self.image.topics.named(name);
            for (index, result) in results.iter_mut().filter(|(_, result)| result.is_ok()) {
                let partition = topic.and_then(|topic| topic.partition(*index));
                if !partition.is_some_and(|it| self.has_preferred_leader(it)) {
                    let id = topic.map(|topic| PartitionId { topic: topic.id, index: *index });
                    let kind = if id.is_some_and(|id| self.moves.awaits_leader(id)) {
                        ErrorKind::HandOverTimedOut
                    } else {
                        ErrorKind::PreferredLeaderNotAvailable
                    };
                    *result = Err(kind.into());
                }
            }
        }
        elected
    }

    /// There is no record if a move is planned.
    fn elect_leader(
        &mut self,
        topic: &str,
        index: i32,
        election: ElectionType,
        time: Duration,
    ) -> Result<Option<MetadataRecord>, ApiError> {
        let unknown = |what: String| ApiError::new(ErrorKind::UnknownTopicOrPartition, what);
        let topic = self.image.topics.named(topic);
        let topic = topic.ok_or_else(|| unknown("There is no such topic.".to_string()))?;
        let partition = topic.partition(index);
        let partition = partition
            .ok_or_else(|| unknown(format!("There is no partition {}-{index}.", topic.name)))?;
        let id = PartitionId { topic: topic.id, index };
        let elected = match election {
            ElectionType::Preferred if self.has_preferred_leader(partition) => {
                Err(ErrorKind::ElectionNotNeeded)
            }
            ElectionType::Preferred => {
                let is_planned = self.plan_move_for(id, Reason::Election, time);
                is_planned.then_some(None).ok_or(ErrorKind::PreferredLeaderNotAvailable)
            }
            ElectionType::Unclean if partition.leader != NodeId::NONE => {
                Err(ErrorKind::ElectionNotNeeded)
            }
            ElectionType::Unclean => {
                check_not_owned(&self.image, &topic.name, "have an unclean election")?;
                let record =
                    self.election(id, Election::Unclean).or_else(|| self.elect_new_disk(id));
                record.map(Some).ok_or(ErrorKind::EligibleLeadersNotAvailable)
            }
        };
        Ok(elected?)
    }

    /// Any leader counts if the preferred replica is drained.
    fn has_preferred_leader(&self, partition: &Partition) -> bool {
        partition.replicas.first().is_some_and(|first| {
            *first == partition.leader
                || partition.leader != NodeId::NONE && self.image.is_drained(*first)
        })
    }

    fn election(&self, id: PartitionId, election: Election) -> Option<MetadataRecord> {
        let before = self.image.topics.partition(id).expect("a partition of the image");
        let rules = self.rules(id.topic);
        let mut change = Change::new(self, id, before, rules, Mover::Nobody);
        change.election = election;
        change.build().map(MetadataRecord::from)
    }

    /// Plans the moves of leaders back to the preferred replicas.
    pub(crate) fn balance(&mut self) {
        for id in self.members.imbalanced.iter().collect::<Vec<_>>() {
            self.plan_move(id, Reason::Balance);
        }
    }

    /// The drained brokers that lead a partition.
    pub(crate) fn drained_leaders(&self) -> impl Iterator<Item = NodeId> {
        self.image
            .brokers
            .keys()
            .copied()
            .filter(|id| self.members.leads(*id) && self.image.is_drained(*id))
    }

    /// Plans the moves of leaders off the drained brokers.
    pub(crate) fn drain(&mut self) {
        let led = self.drained_leaders().flat_map(|broker| self.members.led(broker));
        for id in led.collect::<Vec<_>>() {
            self.plan_move(id, Reason::Drain);
        }
    }

    /// Whether these records, which are applied, may let a drained broker hand over a partition.
    pub(crate) fn invite_drain(&self, records: &[MetadataRecord]) -> bool {
        use MetadataRecord::{ConfigRecord, PartitionChangeRecord, PartitionRecord};
        records
            .iter()
            .any(|it| matches!(it, ConfigRecord(_) | PartitionRecord(_) | PartitionChangeRecord(_)))
            && self.drained_leaders().next().is_some()
    }

    /// Whether this record, which is applied, may have ended a drain, or has set an ISR that has a preferred replica that does
    /// not lead.
    pub(crate) fn invites_preferred_leader(&self, record: &MetadataRecord) -> bool {
        let (topic, index) = match record {
            MetadataRecord::ConfigRecord(config) => return config.name == Image::DRAINED,
            MetadataRecord::PartitionRecord(new) => (new.topic_id, new.partition_id),
            MetadataRecord::PartitionChangeRecord(change) if change.isr.is_some() => {
                (change.topic_id, change.partition_id)
            }
            _ => return false,
        };
        let partition = self.image.topics.partition(PartitionId { topic, index });
        partition.is_some_and(|it| {
            it.replicas.first().is_some_and(|first| *first != it.leader && it.isr.contains(first))
        })
    }

    /// Holds unclean elections for partitions without a leader, if the topic allows that.
    pub(crate) fn elect_uncleanly(&self) -> (Vec<MetadataRecord>, bool) {
        let allowed = self.members.leaderless.iter().filter(|id| self.rules(id.topic).unclean);
        one_round(allowed.filter_map(|id| self.election(id, Election::Unclean)))
    }
}

fn one_round(elections: impl Iterator<Item = MetadataRecord>) -> (Vec<MetadataRecord>, bool) {
    let records: Vec<_> = elections.take(ELECTIONS_MAX).collect();
    let more = records.len() == ELECTIONS_MAX;
    (records, more)
}
