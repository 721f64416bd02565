//! UnregisterController (key 94): forgets a controller that is gone for good (KIP-1312).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide_as;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, Decision, unregister_controller};
use flowstone_security::audit::changes::change;
use flowstone_types::NodeId;
use flowstone_wire::messages::{UnregisterControllerRequest, UnregisterControllerResponse};
use std::iter::once;

impl Respond for UnregisterControllerRequest {
    async fn respond(request: Self, Call { broker, .. }: Call<'_>) -> UnregisterControllerResponse {
        let id = NodeId(request.controller_id);
        let active_id = broker.node.id;
        let unregister = move |active: &mut Active| {
            Decision::of(unregister_controller(active.image(), id, active_id))
        };
        let decided = decide_as(broker, unregister).await;
        match decided.and_then(|unregistered| unregistered.map_err(Refusal::from)) {
            Ok(()) => UnregisterControllerResponse::default(),
            Err(refusal) => refused(&request, 0, &refusal),
        }
    }
}

impl Handler for UnregisterControllerRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &UnregisterControllerResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn refused(
    _: &UnregisterControllerRequest,
    _: i16,
    refusal: &Refusal,
) -> UnregisterControllerResponse {
    UnregisterControllerResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(refusal.text().into()))
}

fn changes(
    request: &UnregisterControllerRequest,
    response: &UnregisterControllerResponse,
) -> Vec<Change> {
    vec![change("CONTROLLER", &request.controller_id.to_string(), None, response.error_code)]
}
