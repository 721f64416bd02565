//! Whether a cluster in several racks would survive the loss of one.

use std::collections::BTreeMap;

use flowstone_metadata::floor::leaves_one_rack;

use crate::cluster::partitions;
use crate::facts::ClusterFacts;
use crate::finding::{Finding, State, judge};

const TWO_RACKS: &str = "flowstone.two.racks";

/// A finding for each check that fails.
pub fn check(cluster: &ClusterFacts) -> Vec<Finding> {
    let racks: BTreeMap<_, _> =
        cluster.brokers.iter().map(|it| (it.id, it.rack.as_deref())).collect();
    let rack = |id: &i32| racks.get(id).copied().flatten();
    let mut checks = vec![(
        "in sync in one rack",
        partitions(cluster, |_, it| {
            it.leader >= 0 && leaves_one_rack(it.replicas.iter().map(rack), it.isr.iter().map(rack))
        }),
        "Their newest records are lost if that rack fails. Bring back the brokers of the other racks, or the link to them.",
    )];
    if cluster.brokers.iter().any(|it| it.setting(TWO_RACKS) == "true") {
        let without = cluster
            .brokers
            .iter()
            .filter(|it| !it.settings.is_empty() && it.setting(TWO_RACKS) != "true");
        checks.push((
            "two racks",
            without.map(|it| format!("broker {}", it.id)).collect(),
            "On these leaders, a slow link can shrink an ISR to one rack. Set flowstone.two.racks=true on all brokers. Apache Kafka does not have the key.",
        ));
        let stopping = partitions(cluster, |topic, it| {
            let left_without =
                |lost: &i32| it.replicas.iter().filter(|id| rack(id) != rack(lost)).count();
            it.replicas.iter().any(|lost| left_without(lost) < cluster.min_in_sync(topic, it))
        });
        checks.push((
            "loss of a rack",
            stopping,
            "Without one of the racks, they have fewer replicas than min.insync.replicas, and refuse acks=all. To go on, each topic needs two replicas in each rack, including the internal topics.",
        ));
    }
    checks.retain(|(_, evidence, _)| !evidence.is_empty());
    checks
        .into_iter()
        .map(|(check, evidence, advice)| judge(check, State::Warning, &evidence, "", advice))
        .collect()
}
