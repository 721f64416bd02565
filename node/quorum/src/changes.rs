//! Counts the decisions of the active controller by their cause, and names a storm of them.

use flowstone_metadata::MetadataRecord;
use flowstone_metadata::records::NO_LEADER_CHANGE;
use flowstone_types::Instant;
use std::time::Duration;

/// A storm is counted over this time, and is named once in it.
const STORM_WINDOW: Duration = Duration::from_mins(1);
/// Of `PartitionChangeRecord`: the leader is not from the ISR, and has to recover.
const RECOVERING: i8 = 1;

/// What a record of the metadata log changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A topic was created.
    TopicCreated,
    /// A topic was deleted.
    TopicDeleted,
    /// A partition was created.
    PartitionCreated,
    /// A partition got a leader from its ISR or its eligible replicas.
    LeaderElected,
    /// A partition got another leader, which may lack records.
    UncleanElection,
    /// A partition lost its leader, or its ISR, replicas or directories changed.
    PartitionChanged,
    /// A broker registered.
    BrokerRegistered,
    /// A broker was fenced.
    BrokerFenced,
    /// A broker was unfenced.
    BrokerUnfenced,
    /// A config or a quota changed.
    Config,
    /// An ACL, a credential or a delegation token changed.
    Security,
    /// Anything else.
    Other,
}

impl Cause {
    /// All of them, in the order of their numbers.
    pub const ALL: [Self; 12] = [
        Self::TopicCreated,
        Self::TopicDeleted,
        Self::PartitionCreated,
        Self::LeaderElected,
        Self::UncleanElection,
        Self::PartitionChanged,
        Self::BrokerRegistered,
        Self::BrokerFenced,
        Self::BrokerUnfenced,
        Self::Config,
        Self::Security,
        Self::Other,
    ];

    /// Its label in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TopicCreated => "topic_created",
            Self::TopicDeleted => "topic_deleted",
            Self::PartitionCreated => "partition_created",
            Self::LeaderElected => "leader_elected",
            Self::UncleanElection => "unclean_election",
            Self::PartitionChanged => "partition_changed",
            Self::BrokerRegistered => "broker_registered",
            Self::BrokerFenced => "broker_fenced",
            Self::BrokerUnfenced => "broker_unfenced",
            Self::Config => "config",
            Self::Security => "security",
            Self::Other => "other",
        }
    }

    /// `None` for a record that changes nothing.
    fn of(record: &MetadataRecord) -> Option<Self> {
        use MetadataRecord as R;
        Some(match record {
            R::NoOpRecord(_) | R::BeginTransactionRecord(_) | R::EndTransactionRecord(_) => {
                return None;
            }
            R::TopicRecord(_) => Self::TopicCreated,
            R::RemoveTopicRecord(_) => Self::TopicDeleted,
            R::PartitionRecord(_) => Self::PartitionCreated,
            R::PartitionChangeRecord(change) => match change.leader {
                NO_LEADER_CHANGE | -1 => Self::PartitionChanged,
                _ if change.leader_recovery_state == RECOVERING => Self::UncleanElection,
                _ => Self::LeaderElected,
            },
            R::RegisterBrokerRecord(_) => Self::BrokerRegistered,
            R::FenceBrokerRecord(_) => Self::BrokerFenced,
            R::UnfenceBrokerRecord(_) => Self::BrokerUnfenced,
            R::BrokerRegistrationChangeRecord(change) if change.fenced > 0 => Self::BrokerFenced,
            R::BrokerRegistrationChangeRecord(change) if change.fenced < 0 => Self::BrokerUnfenced,
            R::ConfigRecord(_) | R::ClientQuotaRecord(_) => Self::Config,
            R::AccessControlEntryRecord(_)
            | R::RemoveAccessControlEntryRecord(_)
            | R::UserScramCredentialRecord(_)
            | R::RemoveUserScramCredentialRecord(_)
            | R::DelegationTokenRecord(_)
            | R::RemoveDelegationTokenRecord(_) => Self::Security,
            _ => Self::Other,
        })
    }

    /// From how many in [`STORM_WINDOW`] on it is a storm, and what the log says of it. A healthy cluster registers and fences
    /// each of its brokers once when all of them restart.
    fn storm(self, brokers: usize) -> Option<(u64, &'static str)> {
        const TOPICS: u64 = 1_000;
        let flapping = 10 + 2 * brokers as u64;
        match self {
            Self::TopicCreated => Some((
                TOPICS,
                "topic creations. Look for a client that creates topics in a loop; the quota controller_mutation_rate limits it",
            )),
            Self::TopicDeleted => Some((
                TOPICS,
                "topic deletions. Look for a client that deletes topics in a loop; the quota controller_mutation_rate limits it",
            )),
            Self::BrokerRegistered => {
                Some((flapping, "broker registrations. Look for a broker that restarts in a loop"))
            }
            Self::BrokerFenced => Some((
                flapping,
                "broker fencings. Check the network to the controllers, and the load of the brokers",
            )),
            _ => None,
        }
    }
}

/// How many records of each cause this node has written as the active controller.
#[derive(Clone, Copy, Default, Debug)]
pub struct Changes {
    total: [u64; Cause::ALL.len()],
    /// When the current window began, and the totals then.
    window: (Instant, [u64; Cause::ALL.len()]),
}

/// Too many changes of one cause.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Storm {
    /// How many there were within a minute.
    pub count: u64,
    /// What they are, and what to do.
    pub of: &'static str,
}

impl Changes {
    /// The records of one cause.
    pub const fn of(&self, cause: Cause) -> u64 {
        self.total[cause as usize]
    }

    /// Counts the records of a decision, in a cluster of so many brokers. Returns the storms that begin with it.
    pub(crate) fn count(
        &mut self,
        now: Instant,
        records: &[MetadataRecord],
        brokers: usize,
    ) -> Vec<Storm> {
        if now.since(self.window.0) >= STORM_WINDOW {
            self.window = (now, self.total);
        }
        let mut storms = Vec::new();
        for cause in records.iter().filter_map(Cause::of) {
            self.total[cause as usize] += 1;
            let count = self.of(cause) - self.window.1[cause as usize];
            let storm = cause.storm(brokers).filter(|(from, _)| count == *from);
            storms.extend(storm.map(|(count, of)| Storm { count, of }));
        }
        storms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_metadata::records::{
        BrokerRegistrationChangeRecord, NoOpRecord, PartitionChangeRecord,
    };

    #[test]
    fn elections_are_told_from_other_changes() {
        let change = |leader, leader_recovery_state| {
            let record =
                PartitionChangeRecord { leader, leader_recovery_state, ..Default::default() };
            Cause::of(&record.into())
        };
        assert_eq!(change(NO_LEADER_CHANGE, -1), Some(Cause::PartitionChanged));
        assert_eq!(change(-1, -1), Some(Cause::PartitionChanged));
        assert_eq!(change(0, -1), Some(Cause::LeaderElected));
        assert_eq!(change(4, RECOVERING), Some(Cause::UncleanElection));
        assert_eq!(Cause::of(&NoOpRecord::default().into()), None);
        assert!(Cause::ALL.iter().enumerate().all(|(number, cause)| *cause as usize == number));
    }

    #[test]
    fn a_storm_is_named_once_a_minute() {
        let fenced = [BrokerRegistrationChangeRecord { fenced: 1, ..Default::default() }.into()];
        let named = |every_seconds: u64| {
            let mut changes = Changes::default();
            let at = |n| Instant(1).after(Duration::from_secs(60 + n * every_seconds));
            let named = (0..100).filter(|n| !changes.count(at(*n), &fenced, 3).is_empty());
            let named: Vec<u64> = named.collect();
            assert_eq!(changes.of(Cause::BrokerFenced), 100);
            named
        };
        assert_eq!(named(1), [15, 75]);
        assert!(named(5).is_empty());
    }
}
