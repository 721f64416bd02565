//! The fenced brokers that Metadata still lists for the producers of librdkafka.
//!
//! From 2.10 on, librdkafka ends its thread for a broker that Metadata leaves out, but keeps that broker as a cached group
//! coordinator. `send_offsets_to_transaction` then hangs. While the broker is listed, each failed connection makes librdkafka
//! look for the coordinator again. Other clients must not see such a broker: admin clients send some requests to all brokers.

use flowstone_metadata::Image;
use flowstone_types::{CONSUMER_OFFSETS, Instant, NodeId, TRANSACTION_STATE};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// By default, librdkafka forgets an unused coordinator after this time (`metadata.max.age.ms`).
const LISTED_FOR: Duration = Duration::from_mins(15);
/// The first release of librdkafka with the fault.
const AFFECTED_SINCE: [u32; 2] = [2, 10];

/// Since when each fenced broker is fenced, as far as this shard has seen.
#[derive(Default)]
pub struct LostCoordinators(RefCell<BTreeMap<NodeId, Instant>>);

impl LostCoordinators {
    /// Notes the fenced brokers of a new image.
    pub fn follow(&self, image: &Image, now: Instant) {
        let fenced = image.brokers.iter().filter(|(_, broker)| broker.fenced);
        self.0.replace_with(|known| {
            fenced.map(|(id, _)| (*id, known.get(id).copied().unwrap_or(now))).collect()
        });
    }

    /// Whether a transactional producer may still take this fenced broker for the coordinator of its group.
    pub fn may_be_cached(&self, id: NodeId, image: &Image, now: Instant) -> bool {
        let offsets = image.topics.named(CONSUMER_OFFSETS);
        self.0.borrow().get(&id).is_some_and(|since| now.since(*since) < LISTED_FOR)
            && image.topics.named(TRANSACTION_STATE).is_some()
            && offsets
                .is_some_and(|topic| topic.partitions().any(|(_, it)| it.replicas.contains(&id)))
    }
}

/// Whether the software that ApiVersions names may have the fault. Bindings have their own names and version numbers.
pub fn is_affected(name: &str, version: &str) -> bool {
    if name == "librdkafka" {
        let numbers = version.trim_start_matches('v').split('.');
        return numbers.map(|it| it.parse().unwrap_or(u32::MAX)).ge(AFFECTED_SINCE);
    }
    name.starts_with("confluent-kafka") || name.contains("rdkafka") || version.contains("rdkafka")
}

#[cfg(test)]
mod tests {
    use super::is_affected;

    #[test]
    fn only_librdkafka_and_its_bindings_are_affected() {
        for (name, version, want) in [
            ("librdkafka", "2.10.0", true),
            ("librdkafka", "2.8.0", false),
            ("confluent-kafka-python", "2.16.0-rdkafka-2.16.0", true),
            ("apache-kafka-java", "4.3.1", false),
            ("kgo", "1.22.2", false),
        ] {
            assert_eq!(is_affected(name, version), want, "{name} {version}");
        }
    }
}
