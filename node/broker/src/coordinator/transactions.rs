//! The transaction coordinators: connects node/rules/transactions to `runtime.rs`.
//!
//! Markers and producer ids need other shards and nodes. They leave as a [`Task`], which `transactions/` performs.

use super::log::{NotAppended, Replay};
use super::runtime::{Coordinator, Coordinators, Core, Unserved, time};
use flowstone_coordinators::Batching;
use flowstone_metadata::features::TRANSACTION_VERSION;
use flowstone_partition::{Acks, NotCommitted};
use flowstone_replicas::partition::Acknowledged;
use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, spawn, yield_now};
use flowstone_transactions::{
    Answer, Config, Effect, Error, Loading, Log, Markers, Record, Request, RequestId, Text,
    Transaction, Transactions, Turn,
};
use flowstone_types::{Instant, Offset, PartitionId, ProducerId, TRANSACTION_STATE};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tracing::{error, info, warn};

/// Transactional ids that a listing looks at before other tasks get their turn.
const LOOKED_AT_ONCE: usize = 1000;

/// The coordinator of one partition of `__transaction_state`.
pub type Shell = Coordinator<Transactions>;

/// Work of a coordinator that needs other shards or nodes.
pub enum Task {
    /// The end of this transaction is committed.
    WriteMarkers(Markers),
    /// It needs an unused producer id.
    GetProducerId,
}

/// An answer, and what it waits for.
pub struct Pending {
    answer: Answer,
    committed: Option<Acknowledged>,
    needs_confirmation: bool,
}

/// What the transaction coordinators of a shard share.
#[derive(Default)]
pub struct Shared {
    /// It has at most one task for each transactional id and each coordinator.
    tasks: RefCell<VecDeque<(Rc<Shell>, Task)>>,
    has_task: Notify,
    /// Transactions whose end was decided.
    pub ended: Cell<Ended>,
}

/// Counts of transactions whose end was decided.
#[derive(Clone, Copy, Default)]
pub struct Ended {
    /// Commits.
    pub committed: u64,
    /// Aborts for any reason.
    pub aborted: u64,
    /// Aborts because of `transaction.timeout.ms`.
    pub timed_out: u64,
}

impl Shared {
    /// Waits for the next task.
    pub async fn next_task(&self) -> (Rc<Shell>, Task) {
        loop {
            if let Some(task) = self.tasks.borrow_mut().pop_front() {
                return task;
            }
            self.has_task.notified().await;
        }
    }

    fn count(&self, count: impl FnOnce(&mut Ended) -> &mut u64) {
        let mut ended = self.ended.get();
        *count(&mut ended) += 1;
        self.ended.set(ended);
    }
}

impl Coordinators<Transactions> {
    /// Asks the coordinator of one partition. The answer comes once the records that it relies on are committed.
    pub fn ask(&self, id: PartitionId, request: Request) -> impl Future<Output = Answer> + use<> {
        let asked = self.serving(id).map(|shell| {
            let (id, answer) = shell.expect_answer();
            shell.decide(|core, turn| core.request(RequestId(id), request, turn));
            (shell, answer)
        });
        async move {
            let (shell, answer) = asked.map_err(error_of)?;
            let Pending { answer, committed, needs_confirmation } = answer.await;
            if needs_confirmation && !shell.is_current().await {
                return Err(Error::NotCoordinator);
            }
            let Some(committed) = committed else { return answer };
            match deadline(shell.commit_deadline(), committed).await {
                Some(Some(Ok(()))) => answer,
                Some(Some(Err(
                    NotCommitted::TimedOut | NotCommitted::Stalled | NotCommitted::CutOff,
                )))
                | None => Err(Error::CoordinatorNotAvailable),
                Some(
                    Some(Err(
                        NotCommitted::NotLeader | NotCommitted::Offline | NotCommitted::Deleted,
                    ))
                    | None,
                ) => Err(Error::NotCoordinator),
            }
        }
    }

    /// The state of a transactional id, whose partition is `id`.
    pub fn describe(&self, id: PartitionId, key: &str) -> Result<Option<Transaction>, Error> {
        self.serving(id)
            .and_then(|shell| shell.read(|core| core.get(key).cloned()))
            .map_err(error_of)
    }

    /// Shows each transactional id to `look`. Requests go on meanwhile. Returns false if a partition was still loading.
    pub async fn visit(&self, mut look: impl FnMut(&Text, &Transaction)) -> bool {
        let mut is_complete = true;
        for shell in self.all() {
            let mut after: Option<Text> = None;
            loop {
                let last = shell.read(|core| {
                    let step = core.after(after.as_deref()).take(LOOKED_AT_ONCE);
                    step.fold(None, |_, (id, transaction)| {
                        look(id, transaction);
                        Some(id)
                    })
                    .cloned()
                });
                is_complete &= last != Err(Unserved::Loading);
                let Ok(Some(last)) = last else { break };
                after = Some(last);
                yield_now().await;
            }
        }
        is_complete
    }
}

impl Shell {
    /// Lets the core decide, and performs its effects.
    pub fn decide(self: &Rc<Self>, decide: impl FnOnce(&mut Transactions, &mut Turn<'_>)) {
        self.tell(|core, shell| shell.with_turn(|turn| decide(core, turn)));
    }

    fn with_turn<T>(self: &Rc<Self>, decide: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let view = &self.context.view;
        let node = view.config();
        let mut effects = Vec::new();
        let config = Config {
            timeout_ms_max: node.settings.transaction_timeout_ms_max,
            expiration_ms: node.settings.transactional_id_expiration_ms,
            level: view.image().feature(TRANSACTION_VERSION),
        };
        let log = &mut Appender(self);
        let result = decide(&mut Turn { now: time(), config, log, effects: &mut effects });
        for effect in effects {
            self.perform(effect);
        }
        result
    }

    fn perform(self: &Rc<Self>, effect: Effect) {
        let shared = &self.context.shared;
        match effect {
            Effect::Answer { id, answer, after, needs_confirmation } => {
                let until = self.commit_deadline();
                let committed = self.partition.acknowledged(Acks::All, after, until);
                self.answer(
                    id.0,
                    Pending { answer, committed: Some(committed), needs_confirmation },
                );
            }
            Effect::WriteMarkers { markers, after } => {
                let is_commit = markers.is_commit;
                shared.count(|n| if is_commit { &mut n.committed } else { &mut n.aborted });
                let shell = Rc::clone(self);
                let committed = self.committed(after, |_, _| ());
                spawn(async move {
                    if committed.await {
                        shell.hand_over(Task::WriteMarkers(markers));
                    }
                });
            }
            Effect::GetProducerId => self.hand_over(Task::GetProducerId),
            Effect::TimedOut(id) => {
                shared.count(|n| &mut n.timed_out);
                self.context.peer_log.line(|left_out| {
                    info!(transactional_id = ?id, left_out, "aborted a transaction that was open for longer than its transaction.timeout.ms");
                });
            }
        }
    }

    fn hand_over(self: &Rc<Self>, task: Task) {
        let shared = &self.context.shared;
        shared.tasks.borrow_mut().push_back((Rc::clone(self), task));
        shared.has_task.notify_all();
    }
}

struct Appender<'a>(&'a Shell);

impl Log for Appender<'_> {
    fn append(&mut self, records: &[Record]) -> Result<Offset, Error> {
        let records = records.iter().cloned();
        let records =
            records.map(|Record { key, value }| flowstone_coordinators::Record { key, value });
        self.0.append(&records.collect::<Vec<_>>(), Batching::Split).map_err(|why| match why {
            NotAppended::Rejected(rejected) => {
                self.0.context.peer_log.line(|left_out| {
                    error!(left_out, "transactions cannot continue, because a config of {TRANSACTION_STATE} refuses their records: {rejected}");
                });
                Error::CoordinatorNotAvailable
            }
            NotAppended::Unavailable | NotAppended::Producer(_) => Error::CoordinatorNotAvailable,
            NotAppended::LogFailed => Error::NotCoordinator,
        })
    }
}

impl Replay for Loading {
    fn record(
        &mut self,
        _: Option<ProducerId>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> anyhow::Result<()> {
        Ok(self.replay(key, value)?)
    }
}

impl Core for Transactions {
    const TOPIC: &'static str = TRANSACTION_STATE;
    const SUBJECT: &'static str = "transactions";
    /// The core has its own limit. A lower one could keep an open transaction from ending.
    const HAS_SIZE_LIMIT: bool = false;
    type Loading = Loading;
    type Answer = Pending;
    type Shared = Shared;

    fn loaded(loading: Loading, end: Offset, shell: &Rc<Shell>) -> Self {
        if loading.skipped() > 0 {
            let partition = shell.partition.id.index;
            let records = loading.skipped();
            warn!(
                partition,
                records, "skipped records of {TRANSACTION_STATE} with an unknown version"
            );
        }
        shell.with_turn(|turn| {
            // The ages of the loaded ids become deadlines.
            turn.now.wall = flowstone_runtime::guarded_clock();
            loading.finish(end, shell.context.memory.clone(), turn)
        })
    }

    fn log_loaded(&self, partition: i32, took: Duration) {
        if !self.is_empty() {
            info!(partition, transactional_ids = self.len(), ?took, "loaded transactions");
        }
    }

    fn due(&self) -> Instant {
        self.next_deadline()
    }

    fn time_out(&mut self, shell: &Rc<Shell>) {
        shell.with_turn(|turn| self.tick(turn));
    }

    fn resign(self, shell: &Shell) {
        let mut effects = Vec::new();
        self.unload(&mut effects);
        for effect in effects {
            if let Effect::Answer { id, answer, .. } = effect {
                shell.answer(id.0, Pending { answer, committed: None, needs_confirmation: false });
            }
        }
    }
}

const fn error_of(unserved: Unserved) -> Error {
    match unserved {
        Unserved::Loading => Error::CoordinatorLoadInProgress,
        Unserved::Elsewhere => Error::NotCoordinator,
    }
}
