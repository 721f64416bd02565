//! Asks whether another broker runs and can be reached. Any broker answers ApiVersions without its disk.

use flowstone_links::Link;
use flowstone_replicas::replication::broker_address;
use flowstone_runtime::local::Notify;
use flowstone_runtime::{now, spawn};
use flowstone_shard::shard::Shard;
use flowstone_types::{Instant, NodeId};
use flowstone_wire::messages::ApiVersionsRequest;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The requests to one broker, one at a time.
#[derive(Default)]
pub struct Probe {
    link: Option<Link>,
    state: Rc<State>,
}

#[derive(Default)]
struct State {
    answered: Cell<Instant>,
    is_running: Cell<bool>,
    ended: Notify,
}

impl Probe {
    /// When the broker last answered.
    pub fn answered(&self) -> Instant {
        self.state.answered.get()
    }

    /// Sends a request, unless the last one is still under way.
    pub fn send(&mut self, shard: &Shard, to: NodeId, timeout: Duration) {
        let address = broker_address::address(
            &shard.view.image(),
            to,
            &shard.node.config.inter_broker_listener,
        );
        let Some(address) = address.filter(|_| !self.state.is_running.get()) else { return };
        let link =
            self.link.take().filter(|link| *link.address() == address).unwrap_or_else(|| {
                let client_id = format!("broker-{}-probe", shard.node.id);
                Link::new(address, client_id, &shard.security.tls.to_brokers)
            });
        self.link = Some(link.clone());
        let state = Rc::clone(&self.state);
        state.is_running.set(true);
        spawn(async move {
            if link.call_in(0..=2, &ApiVersionsRequest::default(), timeout).await.is_ok() {
                state.answered.set(now());
            }
            state.is_running.set(false);
            state.ended.notify_all();
        });
    }

    /// Waits for the end of the request.
    pub async fn ended(&self) {
        while self.state.is_running.get() {
            self.state.ended.notified().await;
        }
    }
}
