//! The rates of new connections: of the node, of each listener, and of each address (KIP-612).

use crate::shard::Shard;
use flowstone_base::node::ListenerPlan;
use flowstone_config::Config;
use flowstone_quotas::{AddressRates, Pace};
use flowstone_runtime::local::Semaphore;
use flowstone_runtime::{Connection, now, sleep, spawn};
use std::time::Duration;

/// `max.connection.creation.rate` without a limit.
const UNLIMITED: i32 = i32::MAX;
/// The most connections over their address's quota that are closed with a delay. The delay keeps
/// their clients from reconnecting at once. Further connections are closed at once.
const DELAYED_MAX: usize = 1000;

/// The rates of new connections on one listener.
pub struct Arrivals {
    of_listener: Pace,
    addresses: AddressRates,
    /// The state of the cluster's quotas from which `addresses` was built.
    state: u64,
    delayed: Semaphore,
}

impl Arrivals {
    /// The rates of a listener without connections.
    pub fn new(shard: &Shard) -> Self {
        let of_listener = shard.quotas.paces.borrow().of_connections();
        let addresses = AddressRates::default();
        let state = 0;
        Self { of_listener, addresses, state, delayed: Semaphore::new(DELAYED_MAX) }
    }

    /// Waits until the listener may have another connection. Later connections wait in the kernel
    /// meanwhile. Returns `None` and closes the connection if its address is over its quota.
    pub async fn admit(
        &mut self,
        shard: &Shard,
        socket: Connection,
        plan: &ListenerPlan,
    ) -> Option<Connection> {
        if let Err(throttle) = self.take_of_address(shard, &socket) {
            let permit = self.delayed.try_acquire();
            spawn(async move {
                if permit.is_some() {
                    sleep(throttle).await;
                }
                socket.shutdown();
            });
            return None;
        }
        let config = shard.view.config();
        let listener = take(&self.of_listener, config.connection_rate_of(plan.name));
        // As in Kafka, the node's limit does not apply to listeners for nodes, so clients cannot
        // lock other nodes out.
        let node = if is_for_nodes(&config, plan) {
            Duration::ZERO
        } else {
            take(&shard.quotas.of_node, config.settings.connection_rate_max)
        };
        let wait = listener.max(node);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        Some(socket)
    }

    /// Counts a connection for its address. The error is how long the address must wait.
    fn take_of_address(&mut self, shard: &Shard, socket: &Connection) -> Result<(), Duration> {
        let state = shard.quotas.state();
        if self.state != state {
            self.state = state;
            self.addresses = AddressRates::of(&shard.view.image());
        }
        let Some(quota) = self.addresses.quota(socket.peer().ip()) else { return Ok(()) };
        let pace = shard.quotas.paces.borrow_mut().share(quota, state, now());
        pace.take_within(1, now())
    }
}

/// Counts a connection. Returns how long it must wait.
fn take(pace: &Pace, rate: i32) -> Duration {
    if rate == UNLIMITED {
        return Duration::ZERO;
    }
    pace.set_rate(rate.into());
    pace.take(1, now())
}

fn is_for_nodes(config: &Config, plan: &ListenerPlan) -> bool {
    let is_apart = config.listeners.len() > 1;
    plan.for_controllers || is_apart && config.inter_broker_listener == plan.name
}
