//! UnregisterBroker (key 64): forgets a broker that is gone for good.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide_as;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, Decision};
use flowstone_security::audit::changes::change;
use flowstone_types::NodeId;
use flowstone_wire::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use flowstone_wire::string;
use std::iter::once;

impl Respond for UnregisterBrokerRequest {
    /// Unregisters the broker.
    async fn respond(request: Self, Call { broker, .. }: Call<'_>) -> UnregisterBrokerResponse {
        let id = NodeId(request.broker_id.0);
        let unregister = move |active: &mut Active| Decision::of(active.unregister(id));
        let unregistered = match decide_as(broker, unregister).await {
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
}

impl Handler for UnregisterBrokerRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &UnregisterBrokerResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn refused(_: &UnregisterBrokerRequest, _: i16, refusal: &Refusal) -> UnregisterBrokerResponse {
    UnregisterBrokerResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

fn changes(request: &UnregisterBrokerRequest, response: &UnregisterBrokerResponse) -> Vec<Change> {
    vec![change("BROKER", &request.broker_id.0.to_string(), None, response.error_code)]
}
