//! The brokers that are advertised to clients, each with its address on the listener that the
//! client has used.

use flowstone_base::node::{Endpoint, Node};
use flowstone_controller::is_online_among;
use flowstone_metadata::records::RegisterBrokerRecord;
use flowstone_metadata::{Image, Partition};
use flowstone_types::{NodeId, Uuid};
use flowstone_wire::ErrorCode;

/// A broker that clients can reach.
pub struct Reachable {
    /// Its node id.
    pub id: NodeId,
    /// Its address.
    pub endpoint: Endpoint,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether the controller has fenced it.
    pub is_fenced: bool,
}

/// All registered brokers with a listener of this name, sorted by id.
pub fn all<'a>(
    node: &'a Node,
    image: &'a Image,
    listener: &'a str,
) -> impl Iterator<Item = Reachable> + 'a {
    image.brokers.iter().filter_map(move |(id, broker)| {
        let at = broker.end_points.iter().find(|at| at.name == listener)?;
        let endpoint = if *id == node.id {
            node.endpoint(listener).clone() // The port may be one that the kernel chose.
        } else {
            Endpoint { host: at.host.clone(), port: at.port }
        };
        Some(Reachable { id: *id, endpoint, rack: broker.rack.clone(), is_fenced: broker.fenced })
    })
}

/// The broker with this id, unless it is fenced.
pub fn alive(node: &Node, image: &Image, listener: &str, id: NodeId) -> Option<Reachable> {
    all(node, image, listener).find(|broker| broker.id == id && !broker.is_fenced)
}

/// The replicas of partitions, as the clients of one listener see them.
pub struct Replicas<'a> {
    image: &'a Image,
    /// The brokers that have this listener, sorted by id.
    listening: Vec<(NodeId, &'a RegisterBrokerRecord)>,
}

impl<'a> Replicas<'a> {
    /// The replicas of an image, for clients of `listener`.
    pub fn new(image: &'a Image, listener: &str) -> Self {
        let brokers = image.brokers.iter().map(|(id, broker)| (*id, &**broker));
        let listening = brokers.filter(|it| it.1.end_points.iter().any(|at| at.name == listener));
        Self { image, listening: listening.collect() }
    }

    #[inline]
    fn listening(&self, id: NodeId) -> Option<&'a RegisterBrokerRecord> {
        let at = self.listening.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(self.listening[at].1)
    }

    /// The partition's leader, or the error if these clients cannot reach one.
    #[inline]
    pub fn leader(&self, partition: &Partition) -> Result<NodeId, ErrorCode> {
        let leader = partition.leader;
        if self.listening(leader).is_some() {
            Ok(leader)
        } else if self.image.brokers.contains_key(&leader) {
            Err(ErrorCode::ListenerNotFound)
        } else {
            Err(ErrorCode::LeaderNotAvailable)
        }
    }

    /// The replicas that these clients cannot use. The replicas of a broker that is shutting down
    /// still serve.
    pub fn offline(&self, partition: &Partition) -> impl Iterator<Item = NodeId> {
        let replicas =
            partition.replicas.iter().copied().zip(partition.directories.iter().copied());
        let is_offline = |(node, directory): &(NodeId, Uuid)| {
            let broker = self.listening(*node);
            broker.is_none_or(|it| it.fenced || !is_online_among(&it.log_dirs, *directory))
        };
        replicas.filter(is_offline).map(|(node, _)| node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_controller::LOST_DIRECTORY;
    use flowstone_metadata::Delta;
    use flowstone_metadata::records::{BrokerEndpoint, RegisterBrokerRecord};

    /// As Kafka's `KRaftMetadataCache` says.
    #[test]
    fn a_leader_without_the_listener_is_none_and_a_lost_directory_is_offline() {
        let mut image = Image::default();
        for id in 1..=5 {
            let name = if id == 2 { "OTHER" } else { "PLAINTEXT" };
            let end_point = BrokerEndpoint { name: name.to_owned(), ..BrokerEndpoint::default() };
            let broker = RegisterBrokerRecord {
                broker_id: id,
                fenced: id == 3,
                in_controlled_shutdown: id == 4,
                log_dirs: vec![Uuid(1000)],
                end_points: vec![end_point],
                ..RegisterBrokerRecord::default()
            };
            image.apply(broker.into(), &mut Delta::default()).expect("the record is right");
        }
        let replicas = Replicas::new(&image, "PLAINTEXT");
        let led_by = |leader| {
            let ids = [leader, 3, 4, 5, 6, 1].map(NodeId);
            let mut directories = vec![Uuid(1000); ids.len()];
            directories[3] = LOST_DIRECTORY;
            Partition::new(ids.to_vec(), directories, vec![NodeId(leader)])
        };
        for (leader, told) in [
            (1, Ok(NodeId(1))),
            (2, Err(ErrorCode::ListenerNotFound)),
            (-1, Err(ErrorCode::LeaderNotAvailable)),
        ] {
            assert_eq!(replicas.leader(&led_by(leader)), told);
        }
        let offline: Vec<_> = replicas.offline(&led_by(2)).collect();
        assert_eq!(offline, [2, 3, 5, 6].map(NodeId));
    }
}
