//! MirrorMaker 2's heartbeats.

use std::time::Duration;

use flowstone_client::{Cluster, Network};

use crate::config::ClusterConfig;
use crate::flow::{Flow, STOPPED_FOR};
use crate::names::HEARTBEATS;
use crate::records::heartbeat;
use crate::topics::write_internal;

impl<N: Network + Clone> Flow<N> {
    /// Writes the heartbeats of the flow `from->to` into the cluster `to`.
    pub(crate) async fn emit_heartbeats(
        &self,
        mut cluster: Cluster<N>,
        (from, to): (&ClusterConfig, &ClusterConfig),
        every: Duration,
    ) {
        let topic = (HEARTBEATS, self.config.replication.heartbeats);
        let mut producer = None;
        loop {
            let record = heartbeat(&from.label, &to.label, self.host.wall_clock());
            let written = write_internal(&mut cluster, topic, &mut producer, vec![record]).await;
            if let Err(error) = &written {
                let (from, to) = (&from.alias, &to.alias);
                self.warn(format_args!(
                    "no heartbeats in {to} ({from}->{to}.emit.heartbeats.enabled): {error}"
                ));
            }
            self.sleep(if written.is_ok() { every } else { STOPPED_FOR }).await;
        }
    }
}
