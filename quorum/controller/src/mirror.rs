//! The changes of `flowstone.mirror.state` that are allowed.

use crate::error::{ApiError, ErrorKind};
use alloc::format;
use flowstone_config::{MirrorState, Value};
use flowstone_metadata::records::BrokerFeature;
use flowstone_metadata::{ConfigResource, Image, features};
use flowstone_types::is_internal_topic;

/// Checks a changed config of a topic. Every broker must know mirror topics, or it would accept producers. A mirror topic
/// becomes writable only through `promoting`, in which its partitions forget the source's producer ids.
pub(crate) fn check_mirror(
    image: &Image,
    topic: &ConfigResource,
    key: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    if key != MirrorState::KEY {
        return Ok(());
    }
    let state = |text: Option<&str>| {
        text.and_then(|text| MirrorState::parse(text.trim())).unwrap_or(MirrorState::None)
    };
    let name = &topic.name;
    let refuse = |text| Err(ApiError::new(ErrorKind::InvalidConfig, text));
    if state(value).is_writable() {
        return match state(image.config(topic, key)) {
            MirrorState::Following => refuse(format!(
                "{name} is a mirror topic. Use `flowstone mirror promote` to make it writable."
            )),
            MirrorState::None | MirrorState::Promoting | MirrorState::Promoted => Ok(()),
        };
    }
    if is_internal_topic(name) {
        return refuse(format!("The internal topic {name} cannot be a mirror topic."));
    }
    let is_mirror =
        |it: &BrokerFeature| it.name == features::MIRROR && it.max_supported_version > 0;
    match image.brokers.iter().find(|(_, broker)| !broker.features.iter().any(is_mirror)) {
        Some((id, _)) => refuse(format!(
            "{name} cannot be a mirror topic while broker {id} does not support mirror topics. Upgrade that broker, or unregister it if it is gone."
        )),
        None => Ok(()),
    }
}
