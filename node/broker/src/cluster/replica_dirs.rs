//! Tells the controller in which log directories this broker's replicas are (KIP-858), and which of them take no records.
//!
//! Apache Kafka takes a whole log directory offline after any I/O error. Here a single log may fail, and the logs of a full
//! disk can still be read. The controller is told that such a replica is in a lost directory. Then the replica leaves the
//! ISR, and another one leads. Once its log takes records again, the controller is told the real directory, and the replica
//! follows. Without another replica that can lead, nothing changes. A leader on a full disk first waits until each possible
//! successor has its durable records.

use super::controller_link;
use super::stalls::{damaged_leaders, slow_replicas};
use crate::broker::Broker;
use flowstone_controller::LOST_DIRECTORY;
use flowstone_controller::messages::{
    AssignReplicasToDirsRequest, Directory, DirectoryPartition, DirectoryTopic,
};
use flowstone_metadata::Image;
use flowstone_runtime::{now, spawn};
use flowstone_shard::shard::Shard;
use flowstone_store::LogState;
use flowstone_types::{Instant, NodeId, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// A disk that has been full for a shorter time may have space again soon.
const FULL_FOR: Duration = Duration::from_secs(1);

/// What the log of a replica does, and its directory.
#[derive(Clone, Copy, Debug)]
enum Condition {
    /// It takes records.
    Takes(Uuid),
    /// It has left the ISR because its disk is slow or its log is damaged, and the ISR can do without it.
    Slow,
    /// Its disk is full since a moment ago.
    Pauses(Uuid),
    /// Its disk is full. It can be read.
    Full(Uuid),
    /// It can be neither written nor read before the next start.
    Failed,
    /// Its log directory is offline. Heartbeats tell of that, but the replica may have moved there a moment ago.
    Offline(Uuid),
}

/// Tells the controller what it does not know yet. Called once a second.
pub fn tell(broker: &Rc<Broker>) {
    let work = &broker.replicas.work;
    let image = broker.view.image();
    if !image.metadata_version().has_directories() || work.is_telling.get() {
        return;
    }
    let mut found = Vec::new();
    let now = now();
    work.to_place.borrow_mut().retain(|id, since| {
        let condition = condition(broker, *id, *since, now);
        let is_behind =
            |node| broker.replicas.find(*id).is_some_and(|it| it.replica().is_ahead_of(node));
        let directory =
            condition.and_then(|is| directory_to_tell(&image, *id, broker.node.id, is, is_behind));
        found.extend(directory.map(|directory| (*id, directory)));
        // What is in trouble is looked at until it is over.
        directory.is_some()
            || !matches!(condition, None | Some(Condition::Takes(_) | Condition::Offline(_)))
    });
    let lost = found.iter().filter(|(_, directory)| *directory == LOST_DIRECTORY).count();
    let known = work.lost.replace(lost);
    if found.is_empty() {
        return;
    }
    if lost > known {
        warn!(
            partitions = lost,
            "these replicas cannot be written, because their disk is full or their log has failed; asking the \
             controller to elect other leaders"
        );
    }
    work.is_telling.set(true);
    let broker = Rc::clone(broker);
    // This needs its own task: the controller may wait for disk space that this shard's retention frees.
    spawn(async move {
        let request = AssignReplicasToDirsRequest {
            broker_id: broker.node.id.0,
            broker_epoch: broker.node.broker_epoch(),
            directories: by_directory(&found),
            ..AssignReplicasToDirsRequest::default()
        };
        let why = match controller_link::ask(&broker, request).await {
            Ok(response) if response.error_code == 0 => None,
            Ok(response) => {
                let code = ErrorCode::from_number(response.error_code);
                Some(code.unwrap_or(ErrorCode::UnknownServerError).message().to_owned())
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(why) = why {
            broker.peer_log.line(|left_out| {
                warn!(
                    left_out,
                    "cannot report the log directories of replicas to the controller; will try again: {why}"
                );
            });
        }
        broker.replicas.work.is_telling.set(false);
    });
}

/// The condition of a replica that was in trouble since `since`. `None` if there is nothing to tell of it.
fn condition(shard: &Shard, id: PartitionId, since: Instant, now: Instant) -> Option<Condition> {
    let Some(partition) = shard.replicas.find(id) else {
        return shard.replicas.is_offline(id).then_some(Condition::Failed);
    };
    let directory = partition.log.directory_id();
    match partition.log.state() {
        LogState::Full if now.since(since) >= FULL_FOR => Some(Condition::Full(directory)),
        LogState::Full => Some(Condition::Pauses(directory)),
        LogState::Online if slow_replicas::stays_out(shard, id, directory) => Some(Condition::Slow),
        LogState::Online if damaged_leaders::stays_out(shard, &partition) => Some(Condition::Slow),
        LogState::Online => Some(Condition::Takes(directory)),
        LogState::Failed(_) => {
            let mut dirs = shard.node.dirs.iter();
            let own = dirs.find(|dir| dir.directory_id() == directory);
            let is_online = own.is_some_and(|dir| dir.failure().is_none());
            Some(if is_online { Condition::Failed } else { Condition::Offline(directory) })
        }
        LogState::Closed => None,
    }
}

/// The directory to tell the controller, unless the metadata has it already. `is_behind` says whether a follower can still get
/// acknowledged records from this replica.
fn directory_to_tell(
    image: &Image,
    id: PartitionId,
    me: NodeId,
    condition: Condition,
    is_behind: impl Fn(NodeId) -> bool,
) -> Option<Uuid> {
    let partition = image.topics.partition(id)?;
    let told = |node: NodeId| {
        let place = partition.replicas.iter().position(|replica| *replica == node)?;
        Some(partition.directories[place])
    };
    let is_lost = told(me)? == LOST_DIRECTORY;
    let can_lead = |node: &NodeId| {
        *node != me && image.is_active(*node) && told(*node) != Some(LOST_DIRECTORY)
    };
    // Without another member of the ISR, an eligible leader replica has all committed records.
    let next = if *partition.isr == [me] { &partition.eligible } else { &partition.isr };
    let hands_over = if is_lost {
        partition.leader != NodeId::NONE // Otherwise this replica can at least be read.
    } else {
        let successors = || next.iter().copied().filter(can_lead);
        partition.isr.contains(&me) && successors().next().is_some() && !successors().any(is_behind)
    };
    let right = match condition {
        Condition::Full(_) | Condition::Failed if hands_over => LOST_DIRECTORY,
        Condition::Offline(directory) if !is_lost => directory,
        Condition::Takes(directory) | Condition::Pauses(directory) | Condition::Full(directory) => {
            directory
        }
        Condition::Slow | Condition::Failed | Condition::Offline(_) => return None,
    };
    (told(me) != Some(right)).then_some(right)
}

fn by_directory(found: &[(PartitionId, Uuid)]) -> Vec<Directory> {
    let mut directories: BTreeMap<Uuid, BTreeMap<Uuid, Vec<DirectoryPartition>>> = BTreeMap::new();
    for (id, directory) in found {
        let partition =
            DirectoryPartition { partition_index: id.index, ..DirectoryPartition::default() };
        directories.entry(*directory).or_default().entry(id.topic).or_default().push(partition);
    }
    let topic = |(topic_id, partitions)| DirectoryTopic {
        topic_id,
        partitions,
        ..DirectoryTopic::default()
    };
    let directory = |(id, topics): (Uuid, BTreeMap<_, _>)| Directory {
        id,
        topics: topics.into_iter().map(topic).collect(),
        ..Directory::default()
    };
    directories.into_iter().map(directory).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_metadata::records::{RegisterBrokerRecord, TopicRecord};
    use flowstone_metadata::{Delta, MetadataRecord, MetadataVersion, Partition};

    const ID: PartitionId = PartitionId { topic: Uuid(0x77), index: 0 };
    const MINE: Uuid = Uuid(1001);
    const ME: NodeId = NodeId(1);

    /// Brokers 1 to 3, each with a directory and a replica. Broker 3 is fenced.
    fn image(directory: Uuid, leader: i32, isr: &[i32], eligible: &[i32]) -> Image {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let directories = vec![directory, Uuid(1002), Uuid(1003)];
        let mut partition = Partition::new(nodes(&[1, 2, 3]), directories, nodes(isr));
        partition.eligible = nodes(eligible).into();
        partition.leader = NodeId(leader);
        let brokers = (1..=3).map(|id| RegisterBrokerRecord {
            broker_id: id,
            fenced: id == 3,
            ..RegisterBrokerRecord::default()
        });
        let topic = TopicRecord { name: "t".into(), topic_id: ID.topic, ..TopicRecord::default() };
        let partition = partition.to_record(ID, MetadataVersion::LATEST);
        let mut image = Image::default();
        for record in brokers.map(MetadataRecord::from).chain([topic.into(), partition.into()]) {
            image.apply(record, &mut Delta::default()).unwrap();
        }
        image
    }

    #[test]
    fn a_replica_that_takes_nothing_hands_over_if_another_can_lead() {
        let [takes, full, failed] =
            [Condition::Takes(MINE), Condition::Full(MINE), Condition::Failed];
        for (image, condition, told) in [
            (image(MINE, 1, &[1, 2], &[]), takes, None),
            (image(Uuid(1), 1, &[1, 2], &[]), takes, Some(MINE)),
            (image(MINE, 1, &[1, 2], &[]), full, Some(LOST_DIRECTORY)),
            (image(MINE, 1, &[1, 2], &[]), failed, Some(LOST_DIRECTORY)),
            (image(MINE, 2, &[2, 1], &[]), full, Some(LOST_DIRECTORY)), // Producers wait for it.
            (image(MINE, 2, &[2], &[]), full, None),
            (image(MINE, 1, &[1], &[]), full, None),
            (image(MINE, 1, &[1], &[]), failed, None),
            (image(MINE, 1, &[1], &[2]), full, Some(LOST_DIRECTORY)),
            (image(MINE, 1, &[1, 3], &[]), full, None), // Broker 3 is fenced.
            (image(LOST_DIRECTORY, 2, &[2], &[]), full, None),
            (image(LOST_DIRECTORY, 2, &[2], &[]), takes, Some(MINE)),
            (image(LOST_DIRECTORY, -1, &[], &[1]), full, Some(MINE)), // It can be read.
            (image(LOST_DIRECTORY, -1, &[], &[1]), failed, None),
            (image(MINE, 1, &[1, 2], &[]), Condition::Offline(MINE), None),
            (image(Uuid(1004), 1, &[1, 2], &[]), Condition::Offline(MINE), Some(MINE)),
            (image(LOST_DIRECTORY, 2, &[2], &[]), Condition::Offline(MINE), None),
        ] {
            let got = directory_to_tell(&image, ID, ME, condition, |_| false);
            assert_eq!(got, told, "{condition:?} {:?}", image.topics.partition(ID));
        }
    }

    #[test]
    fn a_full_leader_waits_only_for_followers_that_may_be_elected() {
        for (isr, eligible) in [(&[1, 2, 3][..], &[][..]), (&[1], &[2, 3])] {
            let image = image(MINE, 1, isr, eligible);
            let told = |behind| {
                directory_to_tell(&image, ID, ME, Condition::Full(MINE), |it| it == NodeId(behind))
            };
            assert_eq!([told(2), told(3)], [None, Some(LOST_DIRECTORY)]);
        }
    }
}
