//! Converts between our types and those of kafka-protocol.

use flowstone_types::Uuid;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

/// Converts an id for kafka-protocol's messages.
pub fn uuid_to_wire(id: Uuid) -> uuid::Uuid {
    uuid::Uuid::from_u128(id.0)
}

/// Converts an id from kafka-protocol's messages.
pub fn uuid_from_wire(id: uuid::Uuid) -> Uuid {
    Uuid(id.as_u128())
}

/// Converts a text for kafka-protocol's messages. This copies. To reuse a text of another message, clone it
/// instead: that only counts a reference.
pub fn string(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

/// Converts a topic name for kafka-protocol's messages.
pub fn topic_name(name: &str) -> TopicName {
    TopicName(string(name))
}

/// Makes a message's topics of adjacent items with the same topic. `K` is a topic's name or id.
pub fn by_topic<K: PartialEq, P, T>(
    items: impl IntoIterator<Item = (K, P)>,
    topic: impl Fn(K, Vec<P>) -> T,
) -> Vec<T> {
    let mut topics: Vec<(K, Vec<P>)> = Vec::new();
    for (key, item) in items {
        match topics.last_mut() {
            Some((last, items)) if *last == key => items.push(item),
            Some(_) | None => topics.push((key, vec![item])),
        }
    }
    topics.into_iter().map(|(key, items)| topic(key, items)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_go_there_and_back() {
        for id in [Uuid::ZERO, Uuid::METADATA_TOPIC, Uuid(u128::MAX - 7)] {
            assert_eq!(uuid_from_wire(uuid_to_wire(id)), id);
            assert_eq!(uuid_to_wire(id).as_bytes(), &id.to_bytes());
        }
    }
}
