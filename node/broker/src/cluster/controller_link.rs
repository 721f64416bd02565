//! Requests of this broker to the active controller, wherever that is.

use super::controller_rpcs::ToController;
use super::membership::session;
use crate::broker::Broker;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_controller::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, EnvelopeRequest,
};
use flowstone_links::CallError;
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{deadline, now, sleep};
use flowstone_schema::Message;
use flowstone_types::NodeId;
use flowstone_wire::messages::CreateTopicsRequest;
use futures_lite::future::or;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

/// How long a request may take. The callers try again.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request of a client, or for an internal topic, may take. It is not sent again while the controller may still be at it.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a controller may take to answer once its successor is known. One that is silent is not waited for any longer.
const LAST_ANSWERS: Duration = Duration::from_millis(200);
/// How long a request waits while nobody leads the metadata quorum.
const ELECTION: Duration = Duration::from_secs(1);

/// Why there is no answer of the active controller.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NoAnswer {
    /// This node knows none.
    #[error("no controller is active, or this node cannot reach the metadata quorum")]
    NoController,
    /// The call has failed.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Waits until the connection for heartbeats has ended, or another controller is active.
pub async fn controller_changed(broker: &Broker) {
    let Some(quorum) = broker.quorum().replica() else { return pending().await };
    let changed = quorum.leader_changed();
    match quorum.leader().address.filter(|_| !quorum.is_active()) {
        Some(address) => {
            let link = broker.quorum().heartbeats.to(&address);
            or(changed, link.lost()).await;
        }
        None => changed.await,
    }
}

/// Notes the APIs of the controller that has just answered a registration or a heartbeat. During a migration or an upgrade, it may lack versions
/// that this broker has.
pub fn note_apis(broker: &Broker) {
    let Some(quorum) = broker.quorum().replica() else { return };
    let noted = &broker.node.status.controller_apis;
    let note = |apis| *noted.lock().expect("no shard panics and lives") = apis;
    if quorum.is_active() {
        note(None);
    } else if let Some(address) = quorum.leader().address
        && let Some(apis) = broker.quorum().heartbeats.to(&address).supported_apis()
    {
        note(Some(apis));
    }
}

/// Sends a request to the active controller. Any shard may call this.
pub async fn ask<R: ToController>(
    broker: &Rc<Broker>,
    request: R,
) -> Result<R::Response, NoAnswer> {
    let ask = move |broker: &Rc<Broker>| {
        let broker = Rc::clone(broker);
        async move { ask_here(&broker, request).await }
    };
    broker.call(CONTROLLER_SHARD, ask).await
}

async fn ask_here<R: ToController>(
    broker: &Rc<Broker>,
    request: R,
) -> Result<R::Response, NoAnswer> {
    let quorum = broker.quorum().replica().ok_or(NoAnswer::NoController)?;
    let until = now().after(ELECTION);
    loop {
        let changed = quorum.leader_changed();
        if quorum.is_active() {
            return Ok(request.answer(broker).await);
        }
        let leader = quorum.leader();
        if let Some(address) = leader.address.filter(|_| leader.id != Some(broker.node.id)) {
            let (links, timeout) = match R::KEY {
                EnvelopeRequest::KEY | CreateTopicsRequest::KEY => {
                    (&broker.quorum().forwards, FORWARD_TIMEOUT)
                }
                // One heartbeat without an answer must leave time for another within the session.
                BrokerHeartbeatRequest::KEY => {
                    (&broker.quorum().heartbeats, TIMEOUT.min(session(&broker.node) / 2))
                }
                BrokerRegistrationRequest::KEY => (&broker.quorum().heartbeats, TIMEOUT),
                _ => (&broker.quorum().links, TIMEOUT),
            };
            let link = links.to(&address);
            let given_up = async {
                succeeded(quorum, leader.id).await;
                link.close("another controller is active");
                Err(CallError::TimedOut { to: address.clone() })
            };
            return Ok(or(link.call_in(R::versions(), &request, timeout), given_up).await?);
        }
        deadline(until, changed).await.ok_or(NoAnswer::NoController)?;
    }
}

/// Waits until another controller than `asked` is active, and `asked` has had time for its last answers.
async fn succeeded(quorum: &MetadataQuorum, asked: Option<NodeId>) {
    let has_successor = || quorum.leader().id.is_some_and(|id| Some(id) != asked);
    loop {
        while !has_successor() {
            quorum.leader_changed().await;
        }
        sleep(LAST_ANSWERS).await;
        if has_successor() {
            return;
        }
    }
}
