//! Elections that do not follow from a broker's heartbeats: by an operator, for balance, for a drain, and unclean ones.
//!
//! [`crate::change`] holds a single election. This file decides when to hold one.
//!
//! Invariant: an unclean election is held only if an operator asks for it (KIP-460) or the topic allows it, and
//! only for a partition without a leader.

use crate::Decision;
use crate::active::Active;
use crate::change::{Change, Election, Mover};
use crate::error::{ApiError, ErrorKind};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_metadata::{Image, MetadataRecord};
use flowstone_types::{NodeId, PartitionId};

/// Maximum number of elections in one round, as in Kafka. The next round follows at once.
const ELECTIONS_MAX: usize = 1_000;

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
    /// Holds the elections that an operator asks for. `partitions` is `None` for all partitions. In that case,
    /// partitions that need no election are left out of the answer.
    pub fn elect_leaders(
        &self,
        election: ElectionType,
        partitions: Option<&[(String, Vec<i32>)]>,
    ) -> Decision<Elected> {
        let mut records = Vec::new();
        let mut elect = |topic: &str, index: i32| {
            let record = self.elect_leader(topic, index, election);
            (index, record.map(|record| records.push(record)))
        };
        let answers = if let Some(told) = partitions {
            let of_topic = |(topic, indexes): &(String, Vec<i32>)| {
                let elected = indexes.iter().map(|index| elect(topic, *index)).collect();
                (topic.clone(), elected)
            };
            told.iter().map(of_topic).collect()
        } else {
            let mut answers = Vec::new();
            for topic in self.image.topics.iter() {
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

    fn elect_leader(
        &self,
        topic: &str,
        index: i32,
        election: ElectionType,
    ) -> Result<MetadataRecord, ApiError> {
        let unknown = |what: String| ApiError::new(ErrorKind::UnknownTopicOrPartition, what);
        let topic = self.image.topics.named(topic);
        let topic = topic.ok_or_else(|| unknown("There is no such topic.".to_string()))?;
        let partition = topic.partition(index);
        let partition = partition
            .ok_or_else(|| unknown(format!("There is no partition {}-{index}.", topic.name)))?;
        let (needless, election, unavailable) = match election {
            ElectionType::Preferred => {
                let led = partition.replicas.first().is_some_and(|first| {
                    *first == partition.leader
                        || partition.leader != NodeId::NONE && self.image.is_drained(*first)
                });
                (led, Election::Preferred, ErrorKind::PreferredLeaderNotAvailable)
            }
            ElectionType::Unclean => {
                let led = partition.leader != NodeId::NONE;
                (led, Election::Unclean, ErrorKind::EligibleLeadersNotAvailable)
            }
        };
        if needless {
            return Err(ErrorKind::ElectionNotNeeded.into());
        }
        let record = self.election(PartitionId { topic: topic.id, index }, election);
        record.ok_or_else(|| unavailable.into())
    }

    fn election(&self, id: PartitionId, election: Election) -> Option<MetadataRecord> {
        let before = self.image.topics.partition(id).expect("a partition of the image");
        let rules = self.rules(id.topic);
        let mut change = Change::new(self, id, before, rules, Mover::Nobody);
        change.election = election;
        change.build().map(MetadataRecord::from)
    }

    /// Moves leaders back to the preferred replicas, for as many partitions as one round allows. Also returns
    /// whether there may be more.
    pub(crate) fn balance(&self) -> (Vec<MetadataRecord>, bool) {
        let elect = |id| self.election(id, Election::Preferred);
        let is_due = |id: &PartitionId| {
            let preferred = self.image.topics.partition(*id).and_then(|it| it.directories.first());
            preferred.is_none_or(|directory| !self.slow_disks.holds_back(*directory, self.now))
        };
        one_round(self.members.imbalanced.iter().filter(is_due).filter_map(elect))
    }

    /// The drained brokers that lead a partition.
    pub(crate) fn drained_leaders(&self) -> impl Iterator<Item = NodeId> {
        self.image
            .brokers
            .keys()
            .copied()
            .filter(|id| self.members.leads(*id) && self.image.is_drained(*id))
    }

    /// Moves leaders off the drained brokers, for as many partitions as one round allows.
    pub(crate) fn drain(&self) -> Vec<MetadataRecord> {
        let led = self.drained_leaders().flat_map(|broker| self.members.led(broker));
        let has_followers =
            |id: &PartitionId| self.image.topics.partition(*id).is_some_and(|it| it.isr.len() > 1);
        one_round(led.filter(has_followers).filter_map(|id| self.election(id, Election::Preferred)))
            .0
    }

    /// Whether these records, which are applied, may let a drained broker hand over a partition.
    pub(crate) fn invite_drain(&self, records: &[MetadataRecord]) -> bool {
        use MetadataRecord::{ConfigRecord, PartitionChangeRecord, PartitionRecord};
        records
            .iter()
            .any(|it| matches!(it, ConfigRecord(_) | PartitionRecord(_) | PartitionChangeRecord(_)))
            && self.drained_leaders().next().is_some()
    }

    /// Whether this record, which is applied, may have ended a drain, or has changed an ISR that has a preferred replica that
    /// does not lead.
    pub(crate) fn invites_preferred_leader(&self, record: &MetadataRecord) -> bool {
        if let MetadataRecord::ConfigRecord(config) = record {
            return config.name == Image::DRAINED;
        }
        let MetadataRecord::PartitionChangeRecord(change) = record else { return false };
        let id = PartitionId { topic: change.topic_id, index: change.partition_id };
        let partition = self.image.topics.partition(id).filter(|_| change.isr.is_some());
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
