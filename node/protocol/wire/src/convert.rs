//! Builds the fields of messages.

use crate::{StrBytes, TopicName};
use flowstone_types::Uuid;

/// An id in the form of RFC 9562, as backups and schema registries have it. Kafka's own form is that of `Display`.
pub fn hyphenated(id: Uuid) -> String {
    let hex = format!("{:032x}", id.0);
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hyphenated_id_keeps_its_leading_zeros() {
        let id = Uuid(0x0002_0304_0506_0708_090a_0b0c_0d0e_0f10);
        assert_eq!(hyphenated(id), "00020304-0506-0708-090a-0b0c0d0e0f10");
    }
}
