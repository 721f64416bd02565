//! The rules for tiered storage.

use flowstone_config::TopicTiering;
use flowstone_wire::tiered::TieredStatus;

use crate::facts::{ClusterFacts, Topic};
use crate::finding::{Finding, State, judge};
use crate::space::bytes_text;

/// One segment of a partition is being uploaded, and the next may have been closed meanwhile.
const LAG_SEGMENTS_MAX: i64 = 2;

/// Nothing for a cluster in which no broker reports a store.
pub fn check(cluster: &ClusterFacts) -> Vec<Finding> {
    if cluster.tiered.is_empty() {
        return Vec::new();
    }
    vec![store(cluster), uploads(cluster), encryption(cluster)]
}

fn store(cluster: &ClusterFacts) -> Finding {
    let failing = cluster.tiered.iter().filter(|(_, status)| !status.problem.is_empty());
    let failing = failing
        .map(|(id, it)| format!("broker {id}: {}", it.problem.replace(char::is_control, " ")));
    let is_used = cluster.topics.iter().any(|topic| TopicTiering::is_set(&topic.settings));
    let key = "remote.log.storage.system.enable";
    let without = cluster.brokers.iter().filter(|it| is_used && it.setting(key) == "false");
    let evidence: Vec<_> =
        failing.chain(without.map(|it| format!("broker {}: {key} is false", it.id))).collect();
    let good = if is_used { "no broker reports a failure" } else { "no topic uses the store yet" };
    let advice = "Consumers of remote records wait, and tiered topics grow on the disks. `flowstone tiered status` has the remedy; see docs/tiered.md.";
    judge("tiered store", State::Wrong, &evidence, good, advice)
}

fn uploads(cluster: &ClusterFacts) -> Finding {
    let all = cluster.tiered.values().flat_map(|status| &status.partitions);
    let mut behind: Vec<_> = all.filter(|it| it.copy_lag_segments > LAG_SEGMENTS_MAX).collect();
    behind.sort_by_key(|it| std::cmp::Reverse(it.copy_lag_bytes));
    let evidence = behind.iter().map(|it| {
        let bytes = bytes_text(it.copy_lag_bytes as f64);
        format!("{}-{}: {} segments with {bytes} wait", it.topic, it.index, it.copy_lag_segments)
    });
    let advice = if cluster.tiered.values().any(|status| status.is_read_only) {
        "Flowstone uploads nothing while an Apache Kafka broker is registered, or a repair is pending. Finish the migration or the repair before the disks are full."
    } else {
        "These segments stay on the disks. Check the store, remote.log.manager.copy.max.bytes.per.second, and whether a transaction hangs."
    };
    judge("tiered uploads", State::Warning, &evidence.collect::<Vec<_>>(), "they keep up", advice)
}

fn encryption(cluster: &ClusterFacts) -> Finding {
    let some_encrypt = cluster.tiered.values().any(|status| status.is_encrypted);
    let why = |status: &TieredStatus| match status {
        TieredStatus { is_encrypted: true, .. } => None,
        TieredStatus { has_encrypted_disks: true, .. } => Some("its disks are encrypted"),
        _ => some_encrypt.then_some("other brokers encrypt"),
    };
    let evidence = cluster
        .tiered
        .iter()
        .filter_map(|(id, it)| Some(format!("broker {id} uploads in clear, but {}", why(it)?)));
    let good = if some_encrypt {
        "uploads are encrypted"
    } else {
        "uploads are in clear, and no disk is known to be encrypted"
    };
    let advice = "Whoever can read the store can read the records. Set rsm.config.encryption.enabled=true; see docs/tiered.md.";
    judge("tiered encryption", State::Warning, &evidence.collect::<Vec<_>>(), good, advice)
}

/// The value of a topic's config. For the retention of a tiered topic, it is the one that counts for the brokers' disks.
pub fn local_setting<'a>(topic: &'a Topic, key: &str) -> Option<&'a String> {
    let local = topic.settings.get(&format!("local.{key}"));
    local
        .filter(|it| TopicTiering::is_set(&topic.settings) && *it != "-2")
        .or(topic.settings.get(key))
}
