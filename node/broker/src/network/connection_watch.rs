//! Closes connections that are idle, whose client is gone, or that hold memory that others wait for. Before that, it has the
//! cache give up memory.

use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_runtime::{buffers_grown, deadline, now};
use flowstone_shard::network::open_connections::Handle;
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, warn};

/// How often a shard checks its connections.
const LOOK: Duration = Duration::from_secs(1);
/// The same, while clients wait for memory.
const LOOK_WHILE_SHORT: Duration = Duration::from_millis(100);

/// Checks a shard's connections until the node stops.
pub async fn watch(broker: Rc<Broker>) {
    let (connections, memory) = (&broker.connections, &broker.connections.memory);
    let idle = broker.node.config.settings.connections_idle_ms_max;
    while broker.life.stage() < Stage::Stopping {
        let is_short = memory.do_requests_wait()
            || memory.response_budgets().iter().any(|it| it.headroom() < 0);
        let next = now().after(if is_short { LOOK_WHILE_SHORT } else { LOOK });
        // A burst of requests for the partitions of other shards causes no commit here, which would evict records.
        while deadline(next, buffers_grown()).await.is_some() {
            shrink_cache(&broker);
        }
        shrink_cache(&broker);
        let now = now();
        let idle_since = u64::try_from(idle).map(|ms| now.before(Duration::from_millis(ms)));
        let close = |connection: &Handle, why: &str| {
            let peer = connection.socket.peer();
            broker.peer_log.line(|left_out| warn!(%peer, left_out, "closed a connection: {why}"));
            connection.close();
        };
        for connection in connections.with_unread_responses(now) {
            close(
                &connection,
                "the client does not read its response, and other clients need the memory",
            );
        }
        connections.for_each(|connection| {
            let peer = connection.socket.peer();
            let silence = || connection.socket.traffic().received;
            if connection.arrival.is_in_the_way(&memory.arriving, now, silence) {
                close(
                    connection,
                    "the client stalled within a request, and other clients wait for the memory",
                );
            } else if idle_since.is_ok_and(|since| connection.is_idle(since)) {
                debug!(%peer, "closed an idle connection");
                connection.close();
            } else if connection.may_hang.get()
                && !connection.working.get()
                && broker.lost_coordinators.is_hanging(connection.last_used.get(), now)
            {
                close(connection, "librdkafka seems to wait for a lost group coordinator, and will look for the new one when it connects again");
            } else if connection.is_abandoned(now) {
                debug!(%peer, "the client disconnected while its request was waiting");
                connection.close();
            }
        });
    }
}

/// Has the cache leave room for the memory that is not in this shard's buffers, or may not be.
fn shrink_cache(broker: &Broker) {
    let (node, memory) = (&broker.node, &broker.connections.memory);
    let mut bytes = memory.response_bytes() + memory.fetches.used() + memory.windows.used();
    bytes += broker.shares().dead_letter_bytes();
    bytes += broker
        .replicas
        .tier
        .as_ref()
        .map_or(0, |tier| tier.reads.shrink() + tier.catalogue_bytes());
    if node.data_shards.contains(&broker.index) {
        let coordinators: u64 =
            broker.coordinators().memory.usage().iter().map(|(_, it)| it.bytes as u64).sum();
        let of_node =
            coordinators + node.session_room.bytes() + node.status.cleaner.memory() as u64;
        bytes += of_node / node.data_shards.len() as u64;
    }
    broker.store.leave_memory(bytes as usize);
}
