//! The rules for a single image:
//!
//! - The leader of a partition is in its ISR. Each of its lists names only replicas, and each of them once.
//! - No replica is both in sync and eligible, and no fenced broker is in an ISR (KIP-841, KIP-966).
//! - Only topics that exist have configs.
//! - A snapshot gives the same image again.

use flowstone_metadata::features::ELR_VERSION;
use flowstone_metadata::{Delta, Image, Partition, Replay, ResourceKind};
use flowstone_types::NodeId;

/// Checks the lists of a partition against each other.
pub fn check_lists(partition: &Partition) {
    let Partition { replicas, isr, adding, removing, eligible, last_known, leader, .. } = partition;
    assert!(
        *leader == NodeId::NONE || isr.contains(leader),
        "the leader is not in the ISR: {partition:?}"
    );
    for list in [replicas, isr, adding, removing, eligible, last_known] {
        for (at, node) in list.iter().enumerate() {
            assert!(
                replicas.contains(node),
                "a list names a broker without a replica: {partition:?}"
            );
            assert!(!list[..at].contains(node), "a list names a broker twice: {partition:?}");
        }
    }
    assert!(
        !eligible.iter().any(|node| isr.contains(node)),
        "a replica is both in sync and eligible: {partition:?}"
    );
    assert!(last_known.len() <= 1, "there are several last known leaders: {partition:?}");
}

/// Checks that no member of the ISR is fenced. Without eligible leader replicas, an ISR keeps its last member. The only broker of a
/// cluster stays in its ISRs when it registers again.
pub fn check_fenced(image: &Image, partition: &Partition) {
    let is_fenced = |node: &NodeId| image.brokers.get(node).is_some_and(|broker| broker.fenced);
    let keeps_last = || image.feature(ELR_VERSION) == 0 || image.brokers.len() == 1;
    assert!(
        !partition.isr.iter().any(is_fenced) || (partition.isr.len() == 1 && keeps_last()),
        "a fenced broker is in the ISR: {partition:?}"
    );
}

/// Checks that the topic of each config exists.
pub fn check_configs(image: &Image) {
    for resource in image.configs.keys().filter(|it| it.kind == ResourceKind::Topic) {
        let topic = image.topics.named(&resource.name);
        assert!(topic.is_some(), "a topic that does not exist has configs: {resource}");
    }
}

/// Checks that the records of a snapshot give this image.
pub fn check_snapshot(image: &Image) {
    let mut replay = Replay::default();
    for record in image.to_records() {
        replay.apply(record).unwrap_or_else(|why| panic!("a snapshot cannot be loaded: {why}"));
    }
    let (loaded, _) = replay.publish().expect("a snapshot does not end in a transaction");
    assert!(loaded == *image, "a snapshot is not its image: {:?}", Delta::between(image, &loaded));
}
