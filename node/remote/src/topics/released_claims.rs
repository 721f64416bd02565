//! The migration of a store that Flowstone 0.3.0 has used last. Such a store has a claim for each broker, and no fence.
//!
//! The claims stand for the fence until a broker has written it. That broker deletes them. A store with a fence is never listed
//! for claims, so the migration runs once.

use crate::error::RemoteError;
use crate::tier::Tier;
use flowstone_segments::names;
use flowstone_tiering::{FenceObject, fence_of_claims};

/// The keys of the claims, and the fence that stands for them.
pub(super) async fn read(tier: &Tier) -> Result<(Vec<String>, Option<FenceObject>), RemoteError> {
    let listed = tier.call(tier.store.list_all(names::BROKERS)).await?;
    let keys: Vec<_> =
        listed.into_iter().map(|it| it.key).filter(|it| it != names::FENCE).collect();
    let mut claims = Vec::new();
    for key in &keys {
        claims.extend(tier.get_if_present(key).await?.map(|bytes| (key.clone(), bytes)));
    }
    Ok((keys, fence_of_claims(&claims)))
}

/// Call it once the fence is written. A failure leaves objects that no broker reads.
pub(super) async fn delete(tier: &Tier, keys: &[String]) {
    if !keys.is_empty() {
        drop(tier.store.delete(keys).await);
    }
}
