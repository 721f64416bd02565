//! Fetches the batches that stand in for a hole from other replicas.

use flowstone_log::repair::{Fetched, Hole, Mend, OwnLog, StandIn};
use flowstone_types::{NodeId, Offset};

use super::{Repair, Unrepaired};
use crate::cleaning::Stop;
use crate::log::Log;

/// The replicas that a repair may ask.
pub trait Sources {
    /// The brokers of these replicas.
    fn brokers(&self) -> Vec<NodeId>;
    /// Fetches committed batches from one broker, from the offset `from` on. An error says why
    /// there are none.
    fn fetch(&self, broker: NodeId, from: Offset) -> impl Future<Output = Result<Fetched, String>>;
}

impl<S: Sources> Repair<'_, S> {
    /// The batches that replace a hole, and the broker that has sent the last of them. One replica
    /// may be compacted further than another, so each broker is tried as the first one.
    pub(super) async fn find_stand_in(&self, hole: &Hole) -> Result<(Mend, NodeId), Unrepaired> {
        let mut brokers = self.sources.brokers();
        let mut reasons = Vec::new();
        for _ in 0..brokers.len() {
            match self.ask_in_turn(hole, &brokers).await? {
                Ok(found) => return Ok(found),
                Err(why) => reasons.push(format!("broker {}: {why}", brokers[0])),
            }
            brokers.rotate_left(1);
        }
        Err(Unrepaired::NoCopy(reasons.join("; ")))
    }

    /// Fetches the batches for a hole from the first broker. If a broker's copy ends or fails, the
    /// next broker continues.
    async fn ask_in_turn(
        &self,
        hole: &Hole,
        brokers: &[NodeId],
    ) -> Result<Result<(Mend, NodeId), String>, Stop> {
        let log = Log(self.log.clone());
        let mut stand_in = StandIn::new(hole, self.bytes_max);
        let mut at = 0;
        let mut failures_left = 0;
        while let Some(from) = stand_in.wanted() {
            let fetch = self.sources.fetch(brokers[at], from.max(log.log_start()));
            let added = self.unless_outdated(fetch).await?.and_then(|fetched| {
                log.with_epochs(|epochs| stand_in.add(&fetched, epochs))
                    .map_err(|it| it.to_string())
            });
            match added {
                Ok(()) => failures_left = brokers.len() - 1,
                Err(why) if failures_left == 0 => return Ok(Err(why)),
                Err(_) => (at, failures_left) = ((at + 1) % brokers.len(), failures_left - 1),
            }
        }
        let own = OwnLog {
            is_compacted: log.config().compaction.is_some(),
            tombstones: log.tombstone_state(),
            durable_end: log.durable_end(),
            index_interval_bytes: log.config().index_interval_bytes,
        };
        Ok(stand_in.verdict(&own).map(|mend| (mend, brokers[at])).map_err(|it| it.to_string()))
    }
}
