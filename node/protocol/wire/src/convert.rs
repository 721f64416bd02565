//! Builds the fields of messages.

use crate::{StrBytes, TopicName};
use flowstone_types::Uuid;

/// Converts an id for a message.
pub fn uuid_to_wire(id: Uuid) -> Uuid {
    id
}

/// Converts an id from a message.
pub fn uuid_from_wire(id: Uuid) -> Uuid {
    id
}

/// Converts a text for a message. This copies. To reuse a text of another message, clone it
/// instead: that only counts a reference.
pub fn string(text: impl Into<String>) -> StrBytes {
    StrBytes::from(text.into())
}

/// Converts a topic name for a message.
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
