//! Protects `_schemas` while the schema registry owns it. A lost record would let the registry give one id to two schemas.

use crate::error::{ApiError, ErrorKind};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
pub use flowstone_config::REGISTRY_OWNER_KEY;
use flowstone_config::{CleanupPolicy, Durability, MirrorState, Value};
use flowstone_metadata::{ConfigResource, Image, features};
pub use flowstone_types::SCHEMAS_TOPIC;

/// Whether the registry is the only writer of this topic. A mirror topic belongs to its mirror until its promotion.
pub fn is_owned_by_registry(image: &Image, topic: &str) -> bool {
    let config = |key| image.config(&ConfigResource::topic(topic), key);
    let state = || config(MirrorState::KEY).and_then(|text| MirrorState::parse(text.trim()));
    topic == SCHEMAS_TOPIC
        && is_true(config(REGISTRY_OWNER_KEY))
        && state().is_none_or(MirrorState::is_writable)
}

/// Refuses an operation on a topic that the registry owns. `what` follows "cannot".
pub(crate) fn check_not_owned(image: &Image, topic: &str, what: &str) -> Result<(), ApiError> {
    if !is_owned_by_registry(image, topic) {
        return Ok(());
    }
    let message = format!(
        "{topic} cannot {what} while the schema registry owns it: schemas could be lost, and their ids used again. To do it anyway, first set its config {REGISTRY_OWNER_KEY}=false."
    );
    Err(ApiError::new(ErrorKind::InvalidRequest, message))
}

/// Checks the configs that a topic with so many partitions has after its creation, or after a change.
pub(crate) fn check_owner(
    image: &Image,
    (topic, partitions): (&str, usize),
    configs: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let config = |key: &str| configs.get(key).map(|text| text.trim());
    if topic != SCHEMAS_TOPIC || !is_true(config(REGISTRY_OWNER_KEY)) {
        return Ok(());
    }
    let was_set = is_true(image.config(&ConfigResource::topic(topic), REGISTRY_OWNER_KEY));
    let mut brokers = image.brokers.iter();
    let old = brokers.find(|(_, broker)| !was_set && !features::has_registry(&broker.features));
    let policy = config("cleanup.policy").and_then(CleanupPolicy::parse);
    let durability = config("flowstone.durability").and_then(Durability::parse);
    let needed = if partitions != 1 {
        format!("exactly one partition, but has {partitions}")
    } else if policy != Some(CleanupPolicy { delete: false, compact: true }) {
        "its own config cleanup.policy=compact".into()
    } else if durability.is_some_and(|it| it != Durability::Flushed) {
        "flowstone.durability=flushed".into()
    } else if is_true(config("unclean.leader.election.enable")) {
        "unclean.leader.election.enable=false".into()
    } else if let Some((id, _)) = old {
        format!(
            "brokers with a schema registry. Upgrade broker {id}, or unregister it if it is gone"
        )
    } else {
        return Ok(());
    };
    let message = format!("With {REGISTRY_OWNER_KEY}=true, {topic} needs {needed}.");
    Err(ApiError::new(ErrorKind::InvalidConfig, message))
}

fn is_true(text: Option<&str>) -> bool {
    text.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}
