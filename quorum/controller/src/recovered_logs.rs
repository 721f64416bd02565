//! The logs that brokers have recovered after a crash. The election of such a replica stores
//! [where its log ends](flowstone_metadata::RecoveredEnd).
//!
//! Invariant: the end is in the record of the election. So no coordinator knows the new leader epoch without it.
//!
//! An unclean election may choose a replica without a report. That leader tells its end when it has recovered (`isr.rs`), and
//! coordinators wait for that.

use crate::Decision;
use crate::active::Active;
use crate::ids::check_epoch;
use crate::messages::RecoveredLog;
use alloc::collections::BTreeMap;
use flowstone_metadata::records::PartitionChangeRecord;
use flowstone_metadata::{Image, Partition};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId};

/// The reports in each broker's last heartbeat. A broker has at most one for each partition of the image.
#[derive(Default, Debug)]
pub(crate) struct RecoveredLogs(BTreeMap<NodeId, BTreeMap<PartitionId, (LeaderEpoch, Offset)>>);

impl RecoveredLogs {
    /// Completes a change of `before`, if it elects a replica with a recovered log.
    pub fn add_end(&self, before: &Partition, change: &mut PartitionChangeRecord) {
        let id = PartitionId { topic: change.topic_id, index: change.partition_id };
        let reported = self.0.get(&NodeId(change.leader)).and_then(|logs| logs.get(&id));
        // In a later epoch, the replica may have followed another leader.
        if let Some((_, end)) = reported.filter(|(epoch, _)| *epoch == before.leader_epoch) {
            before.add_recovered_end(*end, &mut change.unknown_tags);
        }
    }
}

impl RecoveredLog {
    /// Its partition.
    pub const fn id(&self) -> PartitionId {
        PartitionId { topic: self.topic_id, index: self.partition_index }
    }

    /// Its partition in `image`, if that has had no election since the log was opened.
    pub fn awaits_election<'a>(&self, image: &'a Image) -> Option<&'a Partition> {
        let partition = image.topics.partition(self.id())?;
        (partition.leader_epoch.0 == self.leader_epoch).then_some(&**partition)
    }
}

impl Active {
    /// Notes the logs in a broker's heartbeat, before that heartbeat is handled.
    pub fn note_recovered_logs(
        &mut self,
        broker: NodeId,
        broker_epoch: i64,
        logs: &[RecoveredLog],
    ) {
        if check_epoch(&self.image, broker, broker_epoch).is_err() {
            return;
        }
        let waiting = logs.iter().filter(|log| log.awaits_election(&self.image).is_some());
        let ends = waiting.map(|log| (log.id(), (LeaderEpoch(log.leader_epoch), Offset(log.end))));
        let ends: BTreeMap<_, _> = ends.collect();
        if ends.is_empty() {
            self.recovered_logs.0.remove(&broker);
        } else {
            self.recovered_logs.0.insert(broker, ends);
        }
    }
}

/// For the only broker of a cluster, which leads before it opens its logs: each recovered log begins another leader epoch.
pub fn lead_recovered_logs(image: &Image, broker: NodeId, logs: &[RecoveredLog]) -> Decision<()> {
    let change = |log: &RecoveredLog| {
        let before = log.awaits_election(image).filter(|it| it.leader == broker)?;
        let mut change = PartitionChangeRecord {
            topic_id: log.topic_id,
            partition_id: log.partition_index,
            leader: broker.0,
            ..PartitionChangeRecord::default()
        };
        before.add_recovered_end(Offset(log.end), &mut change.unknown_tags);
        Some(change.into())
    };
    Decision::each(logs.iter().filter_map(change).collect(), ())
}
