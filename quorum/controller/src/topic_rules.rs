//! Refuses requests that break the cluster's rules for topics. `flowstone_config::TopicRules` judges the values.

use crate::error::{ApiError, ErrorKind};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use flowstone_config::{BrokenRule, RuledConfigs};
use flowstone_metadata::{ConfigResource, Image};

/// Refuses a request for this topic if it breaks any rule. The message names all of them.
pub(crate) fn check_rules(
    topic: &str,
    broken: impl IntoIterator<Item = BrokenRule>,
) -> Result<(), ApiError> {
    let broken: Vec<String> = broken.into_iter().map(|rule| rule.to_string()).collect();
    if broken.is_empty() {
        return Ok(());
    }
    let message = format!(
        "Topic '{topic}': {}. Set values that the cluster's rules allow. They also apply to defaults.",
        broken.join("; ")
    );
    Err(ApiError::new(ErrorKind::BrokenTopicRule, message))
}

/// What the rules on partitions and replicas need of an existing topic's configs. No default matters to them.
pub(crate) fn own_configs(image: &Image, topic: &str) -> RuledConfigs {
    let resource = ConfigResource::topic(topic);
    RuledConfigs::read(|key| image.config(&resource, key).map(ToString::to_string))
}
