//! MirrorMaker 2's heartbeats.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_client::{Acks, Cluster, Error, Network, Producer};

use crate::config::ClusterConfig;
use crate::flow::{Flow, STOPPED_FOR};
use crate::names::HEARTBEATS;
use crate::records::heartbeat;
use crate::topics::internal_topic;

impl<N: Network + Clone> Flow<N> {
    /// Writes the heartbeats of the flow `from->to` into the cluster `to`.
    pub(crate) async fn emit_heartbeats(
        &self,
        mut cluster: Cluster<N>,
        (from, to): (&ClusterConfig, &ClusterConfig),
        every: Duration,
    ) {
        loop {
            let emitting = async {
                internal_topic(&mut cluster, HEARTBEATS, 1, self.config.replication.heartbeats)
                    .await?;
                let mut producer =
                    Producer::new(&mut cluster, HEARTBEATS, Acks::All, Codec::None).await?;
                loop {
                    let record = heartbeat(&from.label, &to.label, self.host.wall_clock());
                    producer.send(&mut cluster, &BTreeMap::from([(0, vec![record])])).await?;
                    self.sleep(every).await;
                }
            };
            let Err(error): Result<Infallible, Error> = emitting.await;
            let (from, to) = (&from.alias, &to.alias);
            self.warn(format_args!(
                "no heartbeats in {to} ({from}->{to}.emit.heartbeats.enabled): {error}"
            ));
            self.sleep(STOPPED_FOR).await;
        }
    }
}
