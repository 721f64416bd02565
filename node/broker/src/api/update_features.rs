//! UpdateFeatures (key 57): changes feature levels of the cluster (KIP-584, KIP-778).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use flowstone_audit::Change;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{FeatureUpdate, UpgradeType};
use flowstone_security::audit::changes::change;
use flowstone_wire::messages::update_features_response::UpdatableFeatureResult;
use flowstone_wire::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use flowstone_wire::{ErrorCode, string};
use std::iter::once;
use std::rc::Rc;

/// Up to this version, the answer lists the features.
const LISTED_UNTIL: i16 = 1;

impl Respond for UpdateFeaturesRequest {
    /// Changes all features of the request, or none.
    async fn respond(
        request: Self,
        Call { broker, client, .. }: Call<'_>,
    ) -> UpdateFeaturesResponse {
        let version = client.version;
        let names: Vec<_> =
            request.feature_updates.iter().map(|update| update.feature.clone()).collect();
        let updates = request.feature_updates.iter().map(|update| FeatureUpdate {
            feature: update.feature.to_string(),
            level: update.max_version_level,
            upgrade: UpgradeType::told(version, update.upgrade_type, update.allow_downgrade),
        });
        let updates: Vec<_> = updates.collect();
        let validate_only = request.validate_only;
        let update = move |broker: &Rc<Broker>| {
            let broker = Rc::clone(broker);
            async move {
                let quorum = broker.quorum().replica().ok_or(ErrorCode::NotController)?;
                let decided = quorum.update_features(&updates, validate_only).await?;
                quorum.followed(decided.end).await;
                decided.response.map_err(Refusal::from)
            }
        };
        let response = UpdateFeaturesResponse::default();
        match broker.call(CONTROLLER_SHARD, update).await {
            Ok(()) if version <= LISTED_UNTIL => {
                let result = |name| {
                    UpdatableFeatureResult::default().with_feature(name).with_error_message(None)
                };
                response
                    .with_error_message(None)
                    .with_results(names.into_iter().map(result).collect())
            }
            Ok(()) => response.with_error_message(None),
            Err(refusal) => response
                .with_error_code(refusal.code as i16)
                .with_error_message(Some(string(refusal.text()))),
        }
    }
}

impl Handler for UpdateFeaturesRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &UpdateFeaturesResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn refused(_: &UpdateFeaturesRequest, _: i16, refusal: &Refusal) -> UpdateFeaturesResponse {
    UpdateFeaturesResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

fn changes(request: &UpdateFeaturesRequest, response: &UpdateFeaturesResponse) -> Vec<Change> {
    if request.validate_only {
        return Vec::new();
    }
    let features = request.feature_updates.iter().map(|it| {
        let details = format!("level {}", it.max_version_level);
        change("FEATURE", &it.feature, Some(&details), response.error_code)
    });
    features.collect()
}
