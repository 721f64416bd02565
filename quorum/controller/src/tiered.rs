//! When tiered storage may be turned on or off for a topic, and which brokers may join a cluster that uses it.

use crate::error::{ApiError, ErrorKind};
use alloc::format;
use flowstone_config::{Config, Overrides, TopicTiering};
use flowstone_metadata::features::{self, TIERED};
use flowstone_metadata::records::BrokerFeature;
use flowstone_metadata::{Image, ResourceKind};

const DISABLED: &str = "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.";

/// Checks a change of a topic's configs. A new topic has none `before`.
pub(crate) fn check_tiering(
    image: &Image,
    before: Option<&Overrides>,
    after: &Overrides,
    config: &Config,
) -> Result<(), ApiError> {
    let message = match (before.is_some_and(TopicTiering::is_set), TopicTiering::is_set(after)) {
        (false, true) => {
            // The registration of an Apache Kafka broker does not tell. As in Kafka, the controller's key decides then.
            let has_kafka = image.brokers.values().any(|it| !features::is_flowstone(&it.features));
            if let Some(id) = image.broker_without(TIERED) {
                format!("{DISABLED} Start broker {id} with remote.log.storage.system.enable=true and a store, or unregister it if it is gone.")
            } else if has_kafka && !config.settings.remote_storage_enable {
                format!("{DISABLED} Set remote.log.storage.system.enable=true on the controllers too.")
            } else {
                return Ok(());
            }
        }
        (true, false) if !config.topic(Some(after)).remote_delete_on_disable => {
            "It is invalid to disable remote storage without deleting remote data. To keep the remote data and stop uploads, set \
             `remote.storage.enable=true,remote.log.copy.disable=true`. To delete all remote data, set \
             `remote.storage.enable=false,remote.log.delete.on.disable=true`.".into()
        }
        _ => return Ok(()),
    };
    Err(ApiError::new(ErrorKind::InvalidConfig, message))
}

/// Refuses a Flowstone broker that does not know tiered topics. As a leader, it would announce its local start as the log
/// start, and the next leader would delete the remote records.
pub(crate) fn check_knows_tiering(image: &Image, listed: &[BrokerFeature]) -> Result<(), ApiError> {
    let level = |listed: &[BrokerFeature]| {
        listed.iter().find(|it| it.name == TIERED).map(|it| it.max_supported_version)
    };
    let has_store = image.brokers.values().any(|broker| level(&broker.features) > Some(0));
    if !has_store || !features::is_flowstone(listed) || level(listed).is_some() {
        return Ok(());
    }
    let mut topics = image.configs.iter().filter(|(it, _)| it.kind == ResourceKind::Topic);
    let Some((topic, _)) = topics.find(|(_, set)| TopicTiering::is_set(set)) else { return Ok(()) };
    let message = format!(
        "The topic {} uses tiered storage, which this broker's release does not support. Upgrade the broker.",
        topic.name
    );
    Err(ApiError::new(ErrorKind::UnsupportedVersion, message))
}
