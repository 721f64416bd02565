//! Closes connections whose client is idle, unresponsive or gone, and takes memory that others need from slow transfers. Before
//! that, it has the cache give up memory.

use super::cache_memory::CacheMemory;
use super::memory_watch::MemoryWatch;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_runtime::{buffers_grown, deadline, now, sleep};
use flowstone_shard::connections::open_connections::{Connections, Handle};
use futures_lite::future::or;
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, warn};

/// How often a shard checks its connections.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same, while clients wait for memory.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
/// How often a shard looks for slow transfers while clients wait for memory.
const PARKING_INTERVAL: Duration = Duration::from_millis(25);

/// Checks a shard's connections until the node stops.
pub async fn watch(broker: Rc<Broker>) {
    or(check(&broker), park_on_demand(&broker.connections)).await;
}

/// A client that waits for memory must not wait for the next check too.
async fn park_on_demand(connections: &Connections) {
    loop {
        connections.memory.awaited().await;
        connections.park_slow_transfers(now());
        sleep(PARKING_INTERVAL).await;
    }
}

async fn check(broker: &Broker) {
    let connections = &broker.connections;
    let mut memory = MemoryWatch::new(broker);
    let mut cache = CacheMemory::default();
    let idle = broker.node.config.settings.connections_idle_ms_max;
    while broker.life.stage() < Stage::Stopping {
        let interval = if connections.memory.is_short() { SHORT_INTERVAL } else { INTERVAL };
        let next = now().after(interval);
        // A burst of requests for the partitions of other shards causes no commit here, which would evict records.
        while deadline(next, buffers_grown()).await.is_some() {
            memory.shrink_cache();
        }
        memory.rebalance();
        cache.follow_topics(broker);
        memory.shrink_cache();
        let now = now();
        let idle_since = u64::try_from(idle).map(|ms| now.before(Duration::from_millis(ms)));
        let close = |connection: &Handle, why: &str| {
            let peer = connection.socket.peer();
            broker.peer_log.line(|left_out| warn!(%peer, left_out, "closed a connection: {why}"));
            connection.close();
        };
        connections.park_slow_transfers(now);
        connections.for_each(|connection| {
            let peer = connection.socket.peer();
            connection.measure_backlog();
            if let Some(why) = connections.why_unresponsive(connection, now) {
                close(connection, why);
            } else if idle_since.is_ok_and(|since| connection.is_idle(since)) {
                debug!(%peer, "closed an idle connection");
                connection.close();
            } else if !connection.working.get()
                && broker.lost_coordinators.is_hanging(
                    connection.may_hang.get(),
                    connection.last_used.get(),
                    now,
                )
            {
                close(connection, "librdkafka seems to wait for a lost group coordinator, and will look for the new one when it connects again");
            } else if connection.is_abandoned(now) {
                debug!(%peer, "the client disconnected while its request was waiting");
                connection.close();
            }
        });
    }
}
