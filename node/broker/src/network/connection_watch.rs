//! Closes connections that are idle, whose client is gone, or that hold memory that others wait for.

use super::open_connections::Handle;
use crate::shard::Shard;
use flowstone_base::life::Stage;
use flowstone_runtime::{now, sleep};
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, warn};

/// How often a shard checks its connections.
const LOOK: Duration = Duration::from_secs(1);
/// The same, while clients wait for memory.
const LOOK_WHILE_SHORT: Duration = Duration::from_millis(100);

/// Checks a shard's connections until the node stops.
pub async fn watch(shard: Rc<Shard>) {
    let (connections, memory) = (&shard.connections, &shard.connections.memory);
    let idle = shard.node.config.settings.connections_idle_ms_max;
    while shard.life.stage() < Stage::Stopping {
        let is_short = memory.arriving.is_awaited()
            || memory.requests.is_awaited()
            || memory.responses.is_awaited();
        sleep(if is_short { LOOK_WHILE_SHORT } else { LOOK }).await;
        let now = now();
        let idle_since = u64::try_from(idle).map(|ms| now.before(Duration::from_millis(ms)));
        let close = |connection: &Handle, why: &str| {
            let peer = connection.socket.peer();
            shard.peer_log.line(|left_out| warn!(%peer, left_out, "closed a connection: {why}"));
            connection.close();
        };
        for connection in connections.beyond_uncounted(shard.node.memory.response_bytes, now) {
            close(
                &connection,
                "the client does not read its response, and unread responses use too much memory",
            );
        }
        connections.for_each(|connection| {
            let peer = connection.socket.peer();
            if let Some(why) = connection.is_in_the_way(memory, shard.store.let_go_bytes(), now) {
                close(connection, why);
            } else if idle_since.is_ok_and(|since| connection.is_idle(since)) {
                debug!(%peer, "closed an idle connection");
                connection.close();
            } else if connection.is_abandoned(now) {
                debug!(%peer, "the client disconnected while its request was waiting");
                connection.close();
            }
        });
    }
}
