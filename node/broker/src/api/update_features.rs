//! UpdateFeatures (key 57): changes feature levels of the cluster (KIP-584, KIP-778).

use crate::network::client::Client;
use crate::node::CONTROLLER_SHARD;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{FeatureUpdate, UpgradeType};
use flowstone_wire::messages::update_features_response::UpdatableFeatureResult;
use flowstone_wire::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use flowstone_wire::{ErrorCode, string};
use std::rc::Rc;

/// Up to this version, the answer lists the features.
const LISTED_UNTIL: i16 = 1;

/// Changes all features of the request, or none.
pub async fn handle(
    shard: &Rc<Shard>,
    client: &Client,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let version = client.version;
    let names: Vec<_> =
        request.feature_updates.iter().map(|update| update.feature.clone()).collect();
    let updates = request.feature_updates.iter().map(|update| FeatureUpdate {
        feature: update.feature.to_string(),
        level: update.max_version_level,
        upgrade: UpgradeType::told(version, update.upgrade_type, update.allow_downgrade),
    });
    let (updates, validate_only): (Vec<_>, _) = (updates.collect(), request.validate_only);
    let update = move |shard: &Rc<Shard>| {
        let shard = Rc::clone(shard);
        async move {
            let quorum = shard.quorum.replica().ok_or(ErrorCode::NotController)?;
            let decided = quorum.update_features(&updates, validate_only).await?;
            quorum.followed(decided.end).await;
            decided.response.map_err(Refusal::from)
        }
    };
    let response = UpdateFeaturesResponse::default();
    match shard.call(CONTROLLER_SHARD, update).await {
        Ok(()) if version <= LISTED_UNTIL => {
            let result = |name| {
                UpdatableFeatureResult::default().with_feature(name).with_error_message(None)
            };
            response.with_error_message(None).with_results(names.into_iter().map(result).collect())
        }
        Ok(()) => response.with_error_message(None),
        Err(refusal) => response
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}
