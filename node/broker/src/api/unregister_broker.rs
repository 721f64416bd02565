//! UnregisterBroker (key 64): forgets a broker that is gone for good.

use crate::cluster::controller_calls::decide_as;
use crate::refusal::Refusal;
use crate::shard::Shard;
use flowstone_controller::{Active, Decision};
use flowstone_types::NodeId;
use flowstone_wire::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use flowstone_wire::string;
use std::rc::Rc;

/// Unregisters the broker.
pub async fn handle(
    shard: &Rc<Shard>,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let id = NodeId(request.broker_id.0);
    let unregister = move |active: &mut Active| Decision::of(active.unregister(id));
    let unregistered = match decide_as(shard, unregister).await {
        Ok(unregistered) => unregistered.map_err(Refusal::from),
        Err(refusal) => Err(refusal),
    };
    let response = UnregisterBrokerResponse::default();
    match unregistered {
        Ok(()) => response.with_error_message(None),
        Err(refusal) => response
            .with_error_code(refusal.code as i16)
            .with_error_message(Some(string(refusal.text()))),
    }
}
