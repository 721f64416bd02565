//! Fetches the batches for a hole or for a new copy. If one replica fails at an offset, the next one continues.

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_log::repair::{Fetched, Hole, LogCopy, Scope, Source, StandIn, Unfit};
use flowstone_types::{NodeId, Offset};

use super::{Repair, Unrepaired};
use crate::cleaning::Stop;
use crate::log::Log;
use crate::read::READ_BYTES_MAX;

/// The replicas that a repair may ask.
pub trait Sources {
    /// The brokers of these replicas.
    fn brokers(&self) -> Vec<NodeId>;
    /// Fetches committed batches from one broker, from the offset `from` on. An error says why
    /// there are none.
    fn fetch(&self, broker: NodeId, from: Offset) -> impl Future<Output = Result<Fetched, String>>;
    /// Whether no other replica has the record at `offset`. `None` unless all replicas answer.
    fn all_lack(&self, _offset: Offset) -> impl Future<Output = Option<bool>> {
        std::future::ready(None)
    }
}

/// Why each source has supplied no batches.
#[derive(Default)]
struct Failures {
    lines: Vec<String>,
    may_revive: bool,
}

impl Failures {
    fn add(&mut self, source: Source, why: &str) {
        self.lines.push(match source {
            Source::Own => format!("this replica: {why}"),
            Source::Broker(broker) => format!("broker {broker}: {why}"),
        });
    }

    fn add_unfit(&mut self, source: Source, unfit: Unfit) {
        self.may_revive |= matches!(unfit, Unfit::MayRevive(_));
        self.add(source, &unfit.to_string());
    }
}

impl From<Failures> for Unrepaired {
    fn from(failures: Failures) -> Self {
        let lines = failures.lines.join("; ");
        if failures.may_revive { Self::MayRevive(lines) } else { Self::NoIntactReplica(lines) }
    }
}

impl<S: Sources> Repair<'_, S> {
    /// The bytes that a hole had, and the broker that has sent the last of them. `None` if the replicas have other batches there. One
    /// replica may be compacted further than another, so each broker is tried as the first one.
    pub(super) async fn find_exact_bytes(
        &self,
        hole: &Hole,
    ) -> Result<Option<(Bytes, NodeId)>, Unrepaired> {
        let mut brokers = self.sources.brokers();
        let mut failures = Failures::default();
        let mut differs = false;
        for _ in 0..brokers.len() {
            match self.ask_in_turn(hole, &brokers).await? {
                (Ok(Some(batches)), broker) => return Ok(Some((batches, broker))),
                (Ok(None), _) => differs = true,
                (Err(why), broker) => failures.add(Source::Broker(broker), &why),
            }
            brokers.rotate_left(1);
        }
        if differs { Ok(None) } else { Err(failures.into()) }
    }

    /// Fetches the batches for a hole, beginning with the first broker. Also returns the broker that was asked last.
    async fn ask_in_turn(
        &self,
        hole: &Hole,
        brokers: &[NodeId],
    ) -> Result<(Result<Option<Bytes>, String>, NodeId), Stop> {
        let log = Log(self.log.clone());
        let mut stand_in = StandIn::new(hole, self.bytes_max);
        let mut at = 0;
        let mut failures_left = 0;
        while let Some(from) = stand_in.wanted() {
            let fetched =
                self.fetch(Source::Broker(brokers[at]), from.max(log.log_start())).await?;
            let added = fetched.and_then(|fetched| {
                log.with_epochs(|epochs| stand_in.add(&fetched, epochs))
                    .map_err(|it| it.to_string())
            });
            match added {
                Ok(()) => failures_left = brokers.len() - 1,
                Err(why) if failures_left == 0 => return Ok((Err(why), brokers[at])),
                Err(_) => (at, failures_left) = ((at + 1) % brokers.len(), failures_left - 1),
            }
        }
        Ok((Ok(stand_in.exact_bytes()), brokers[at]))
    }

    /// Fails unless another replica can read its log at `offset`.
    pub(super) async fn find_intact_replica(&self, offset: Offset) -> Result<(), Unrepaired> {
        let mut failures = Failures::default();
        for source in self.sources.brokers().into_iter().map(Source::Broker) {
            match self.fetch(source, offset).await? {
                Ok(fetched) if fetched.intact().next().is_some() => return Ok(()),
                Ok(_) => failures.add_unfit(source, Unfit::NoBatch(offset)),
                Err(why) => failures.add(source, &why),
            }
        }
        Err(failures.into())
    }

    /// The next batches for a copy, from the first source in `order` that has some. If that source
    /// is a broker, it moves to the front of `order`. This replica never moves to the front,
    /// because it may have values whose tombstones the other replicas have removed.
    pub(super) async fn next_batches(
        &self,
        copy: &mut LogCopy,
        scope: Scope,
        order: &mut [Source],
    ) -> Result<Vec<(BatchHeader, Bytes)>, Unrepaired> {
        let from = copy.wanted().expect("the segment is not whole yet");
        let log = Log(self.log.clone());
        let mut failures = Failures::default();
        let mut with_gaps = Vec::new();
        for at in 0..order.len() {
            let source = order[at];
            match self.fetch(source, from).await? {
                Ok(fetched) => {
                    // Without compaction, a gap may be a loss that this broker has skipped. Another one may have the records.
                    let may_be_loss = scope == Scope::Segment && source != Source::Own;
                    if let Some(gap) = may_be_loss.then(|| copy.first_gap(&fetched)).flatten() {
                        with_gaps.push((gap, source, fetched));
                        continue;
                    }
                    match log.with_epochs(|epochs| copy.add(source, &fetched, epochs)) {
                        Ok(batches) if source == Source::Own => return Ok(batches),
                        Ok(batches) => {
                            order[..=at].rotate_right(1);
                            return Ok(batches);
                        }
                        Err(unfit) => failures.add_unfit(source, unfit),
                    }
                }
                Err(why) => failures.add(source, &why),
            }
        }
        with_gaps.sort_by_key(|(gap, ..)| *gap);
        for (_, source, fetched) in with_gaps.into_iter().rev() {
            match log.with_epochs(|epochs| copy.add(source, &fetched, epochs)) {
                Ok(batches) => return Ok(batches),
                Err(unfit) => failures.add_unfit(source, unfit),
            }
        }
        Err(failures.into())
    }

    async fn fetch(&self, source: Source, from: Offset) -> Result<Result<Fetched, String>, Stop> {
        match source {
            Source::Own => self.unless_outdated(Box::pin(self.read_own(from))).await,
            Source::Broker(broker) => self.unless_outdated(self.sources.fetch(broker, from)).await,
        }
    }

    async fn read_own(&self, from: Offset) -> Result<Fetched, String> {
        let log = Log(self.log.clone());
        let read = log.read(from, log.log_end(), READ_BYTES_MAX, true).await;
        Ok(Fetched {
            records: read.map_err(|error| error.to_string())?.joined(),
            high_watermark: log.compacted_below(),
            expired_below: log.tombstone_state().expired_below,
            tells_expiry: true,
        })
    }
}
