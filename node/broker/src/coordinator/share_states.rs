//! The share coordinators: connects `ShareStates` of node/rules/share to `runtime.rs`.

use super::log::{NotAppended, Replay};
use super::recovered_ends::last_known_epoch;
use super::runtime::{Coordinator, Coordinators, Core, Unserved, time};
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_coordinators::{Batching, Record};
use flowstone_partition::{Acks, NotCommitted};
use flowstone_runtime::{deadline, now, spawn};
use flowstone_share::{Config, Error, Key, Log, Operation, Prune, ShareStates, StoredState, Turn};
use flowstone_types::{Instant, Offset, PartitionId, ProducerId, SHARE_GROUP_STATE};
use flowstone_wire::ErrorCode;
use std::rc::Rc;
use std::time::Duration;
use tracing::{error, info, warn};

/// The coordinator of one partition of `__share_group_state`.
type Shell = Coordinator<ShareStates>;

impl Coordinators<ShareStates> {
    /// Asks the coordinator of one partition. The answer comes once the log is committed up to its present end.
    pub fn ask(
        &self,
        id: PartitionId,
        key: &Key,
        operation: Operation,
    ) -> impl Future<Output = Result<StoredState, Refusal>> + use<> {
        let asked = self.serving(id).and_then(|shell| {
            let answer = shell
                .turn(|core, shell| shell.with_turn(|turn| core.request(key, operation, turn)));
            let answer = answer.ok_or(Unserved::Elsewhere)?;
            let until = shell.write_deadline();
            let end = shell.partition.log.log_end();
            Ok((answer, until, shell.partition.acknowledged(Acks::All, end, until)))
        });
        async move {
            let (answer, until, committed) = asked.map_err(|why| match why {
                Unserved::Loading => ErrorCode::CoordinatorLoadInProgress,
                Unserved::Elsewhere => ErrorCode::NotCoordinator,
            })?;
            let answer = match deadline(until, committed).await {
                Some(Some(Ok(()))) => answer,
                Some(Some(Err(
                    NotCommitted::TimedOut | NotCommitted::Stalled | NotCommitted::CutOff,
                )))
                | None => Err(Error::Unavailable),
                Some(Some(Err(_)) | None) => Err(Error::NotCoordinator),
            };
            answer.map_err(|error| Refusal::new(code_of(error), error.to_string()))
        }
    }
}

impl Shell {
    fn write_deadline(&self) -> Instant {
        let ms = self.context.view.config().settings.share_write_timeout_ms;
        now().after(Duration::from_millis(ms.unsigned_abs().into()))
    }

    fn with_turn<T>(&self, decide: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let node = self.context.view.config();
        let image = self.context.view.image();
        let prune_ms = node.internal_number("share.coordinator.state.topic.prune.interval.ms");
        let config = Config {
            updates_per_snapshot: node.settings.share_updates_per_snapshot,
            prune_interval: Duration::from_millis(prune_ms.unsigned_abs()),
        };
        let exists = &|id: PartitionId| {
            image.topics.partition(id).is_some() || image.kept.undeletable(id.topic).is_some()
        };
        decide(&mut Turn {
            now: time(),
            config,
            log: &mut Appender(self),
            exists,
            unflushed_epoch: &|id| last_known_epoch(&self.context.view, id),
            recovered_end_after: &|id, epoch| {
                image.topics.partition(id)?.recovered_end_after(epoch)
            },
        })
    }

    async fn prune(self: Rc<Self>, Prune { before }: Prune) {
        // After a timeout, only some followers have not pruned their log yet.
        if self.committed(self.partition.log.log_end(), |_, _| ()).await
            && let Err(why) =
                self.partition.delete_records(Some(before), self.write_deadline()).await
            && why.code != ErrorCode::RequestTimedOut
        {
            warn!(
                partition = self.partition.id.index,
                "cannot delete old records of {SHARE_GROUP_STATE}: {why}"
            );
        }
    }
}

struct Appender<'a>(&'a Shell);

impl Log for Appender<'_> {
    fn append(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), Error> {
        match self.0.append(&[Record { key, value }], Batching::Split) {
            Ok(_) => Ok(()),
            Err(NotAppended::Rejected(rejected)) => {
                self.0.context.peer_log.line(|left_out| {
                    error!(left_out, "share groups cannot continue, because a config of {SHARE_GROUP_STATE} refuses their records: {rejected}");
                });
                Err(Error::Unavailable)
            }
            Err(NotAppended::Unavailable | NotAppended::Producer(_)) => Err(Error::Unavailable),
            Err(NotAppended::LogFailed) => Err(Error::NotCoordinator),
        }
    }

    fn end(&self) -> Offset {
        self.0.partition.log.log_end()
    }
}

impl Replay for ShareStates {
    fn record(
        &mut self,
        _: Option<ProducerId>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> anyhow::Result<()> {
        Ok(self.replay(key, value)?)
    }
}

impl Core for ShareStates {
    const TOPIC: &'static str = SHARE_GROUP_STATE;
    const SUBJECT: &'static str = "share partitions";
    /// The core has its own limit. A lower one could keep the log from being pruned.
    const HAS_SIZE_LIMIT: bool = false;
    type Loading = Self;
    /// No request waits in the core.
    type Answer = ();
    type Shared = ();

    fn loaded(mut loading: Self, _: Offset, shell: &Rc<Shell>) -> Self {
        loading.finish_loading(shell.context.memory.clone());
        loading
    }

    fn log_loaded(&self, partition: i32, took: Duration) {
        if !self.is_empty() {
            info!(partition, share_partitions = self.len(), ?took, "loaded share state");
        }
    }

    fn due(&self) -> Instant {
        self.next_deadline()
    }

    fn time_out(&mut self, shell: &Rc<Shell>) {
        if let Some(prune) = shell.with_turn(|turn| self.tick(turn)) {
            spawn(Rc::clone(shell).prune(prune));
        }
    }

    fn resign(self, _: &Shell) {}
}

const fn code_of(error: Error) -> ErrorCode {
    match error {
        Error::Invalid | Error::Uninitialized => ErrorCode::InvalidRequest,
        Error::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        Error::FencedLeaderEpoch => ErrorCode::FencedLeaderEpoch,
        Error::FencedStateEpoch => ErrorCode::FencedStateEpoch,
        Error::Full | Error::Unavailable => ErrorCode::CoordinatorNotAvailable,
        Error::UnknownLeaderEpoch => ErrorCode::CoordinatorLoadInProgress,
        Error::NotCoordinator => ErrorCode::NotCoordinator,
    }
}
