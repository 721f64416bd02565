//! Brokers, topics and partitions, as a Metadata response describes them.

use std::collections::BTreeMap;

use flowstone_wire::messages::BrokerId;
use flowstone_wire::messages::metadata_response::MetadataResponseTopic;
use flowstone_wire::{ErrorCode, Uuid};

use crate::{Error, check};

/// A broker and where it is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broker {
    /// Its node id.
    pub id: i32,
    /// host:port.
    pub address: String,
    /// Its rack.
    pub rack: Option<String>,
}

/// A topic's layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its id; zero where the cluster has none.
    pub id: Uuid,
    /// Whether it is the cluster's own.
    pub internal: bool,
    /// Its partitions, by index.
    pub partitions: Vec<Partition>,
}

/// A partition's layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// Its index.
    pub index: i32,
    /// Its leader; -1 for none.
    pub leader: i32,
    /// The leader's epoch; -1 where unknown.
    pub epoch: i32,
    /// Brokers that hold it.
    pub replicas: Vec<i32>,
    /// Those in sync.
    pub isr: Vec<i32>,
}

impl Topic {
    /// The indices of all partitions.
    pub fn indices(&self) -> Vec<i32> {
        self.partitions.iter().map(|partition| partition.index).collect()
    }

    /// A partition, or the error that there is none.
    pub fn partition(&self, index: i32) -> Result<&Partition, Error> {
        self.partitions.iter().find(|partition| partition.index == index).ok_or_else(|| {
            Error::Invalid(format!(
                "topic {} has no partition {index}: it has {} (0 to {})",
                self.name,
                self.partitions.len(),
                self.partitions.len().saturating_sub(1)
            ))
        })
    }

    /// Which of the partitions each broker leads. One without a leader is an error that may pass.
    pub fn by_leader(&self, partitions: &[i32]) -> Result<BTreeMap<i32, Vec<i32>>, Error> {
        let mut leaders: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        for index in partitions {
            let leader = self.partition(*index)?.leader;
            let code = if leader < 0 { ErrorCode::LeaderNotAvailable } else { ErrorCode::None };
            check(|| format!("partition {}-{index}", self.name), code as i16, None)?;
            leaders.entry(leader).or_default().push(*index);
        }
        Ok(leaders)
    }

    /// These partitions without those that have no leader now.
    pub fn led(&self, partitions: &[i32]) -> Vec<i32> {
        let has_none = |index: &i32| self.partition(*index).is_ok_and(|found| found.leader < 0);
        partitions.iter().copied().filter(|index| !has_none(index)).collect()
    }
}

pub(crate) fn partition_counts(
    topics: Vec<MetadataResponseTopic>,
) -> Result<BTreeMap<String, i32>, Error> {
    let mut counts = BTreeMap::new();
    for topic in topics {
        let name = topic.name.map_or_default(|name| name.to_string());
        if topic.error_code != ErrorCode::UnknownTopicOrPartition as i16 {
            check(|| format!("topic {name}"), topic.error_code, None)?;
            counts.insert(name, topic.partitions.len() as i32);
        }
    }
    Ok(counts)
}

pub(crate) fn layout(topic: MetadataResponseTopic) -> Topic {
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
    let mut partitions: Vec<Partition> = topic
        .partitions
        .iter()
        .map(|partition| Partition {
            index: partition.partition_index,
            leader: partition.leader_id.0,
            epoch: partition.leader_epoch,
            replicas: ids(&partition.replica_nodes),
            isr: ids(&partition.isr_nodes),
        })
        .collect();
    partitions.sort_by_key(|partition| partition.index);
    Topic {
        name: topic.name.map_or_default(|name| name.to_string()),
        id: topic.topic_id,
        internal: topic.is_internal,
        partitions,
    }
}

/// The addresses in a list with commas, each with a port.
pub fn addresses(list: &str) -> Result<Vec<String>, Error> {
    list.split(',').map(|address| with_port(address.trim())).collect()
}

/// host:port, with Kafka's port where there is none.
fn with_port(address: &str) -> Result<String, Error> {
    let wrong = || Error::Invalid(format!("{address:?} is not an address: expected host:port"));
    if address.is_empty() || address.contains("://") || address.contains(char::is_whitespace) {
        return Err(wrong());
    }
    match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            port.parse::<u16>().map(|_| address.to_owned()).map_err(|_| wrong())
        }
        Some(_) => Ok(format!("{}:9092", bracketed(address.trim_matches(['[', ']'])))),
        None => Ok(format!("{address}:9092")),
    }
}

/// An IPv6 address needs brackets before its port.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::messages::metadata_response::MetadataResponsePartition;
    use flowstone_wire::topic_name;

    #[test]
    fn addresses_have_a_port() {
        for (given, want) in [
            ("localhost:19092", "localhost:19092"),
            ("localhost", "localhost:9092"),
            ("[::1]:19092", "[::1]:19092"),
            ("[::1]", "[::1]:9092"),
            ("::1", "[::1]:9092"),
        ] {
            assert_eq!(with_port(given).unwrap(), want);
        }
        for bad in ["", "localhost:port", "kafka://localhost:9092", "a b:1", "h:70000"] {
            assert!(matches!(with_port(bad), Err(Error::Invalid(_))), "{bad}");
        }
    }

    #[test]
    fn partitions_are_found_by_their_leader() {
        let partition =
            |index, leader| Partition { index, leader, epoch: 0, replicas: vec![], isr: vec![] };
        let partitions = vec![partition(0, 1), partition(1, 2), partition(2, 1)];
        let topic = Topic { name: "t".to_owned(), id: Uuid::ZERO, internal: false, partitions };
        let leaders = topic.by_leader(&[0, 1, 2]).unwrap();
        assert_eq!(leaders, BTreeMap::from([(1, vec![0, 2]), (2, vec![1])]));
        assert!(topic.by_leader(&[3]).unwrap_err().to_string().contains("no partition 3"));
    }

    #[test]
    fn a_partition_without_a_leader_does_not_hide_the_others() {
        let partition =
            |index, leader| Partition { index, leader, epoch: 0, replicas: vec![], isr: vec![] };
        let partitions = vec![partition(0, 1), partition(1, -1), partition(2, 1)];
        let topic = Topic { name: "t".to_owned(), id: Uuid::ZERO, internal: false, partitions };
        assert_eq!(topic.led(&[0, 1, 2, 3]), [0, 2, 3], "the last one is not known");
        assert!(topic.by_leader(&[0, 2]).is_ok());
        let failure = topic.by_leader(&[0, 1]).unwrap_err();
        assert!(failure.may_pass() && failure.is(ErrorCode::LeaderNotAvailable), "{failure}");
    }

    #[test]
    fn partitions_are_counted_with_or_without_a_leader() {
        let topic = |name, count, code: ErrorCode| {
            let partition = MetadataResponsePartition::default().with_leader_id(BrokerId(-1));
            MetadataResponseTopic::default()
                .with_name(Some(topic_name(name)))
                .with_partitions(vec![partition; count])
                .with_error_code(code as i16)
        };
        let here = topic("a", 3, ErrorCode::None);
        let gone = topic("b", 0, ErrorCode::UnknownTopicOrPartition);
        let counts = partition_counts(vec![here.clone(), gone]).unwrap();
        assert_eq!(counts, BTreeMap::from([("a".to_owned(), 3)]));
        let hidden = topic("c", 0, ErrorCode::TopicAuthorizationFailed);
        let failure = partition_counts(vec![here, hidden]).unwrap_err();
        assert!(failure.is(ErrorCode::TopicAuthorizationFailed), "{failure}");
    }
}
