//! The group coordinators: connects node/rules/coordinators to `runtime.rs`.
//!
//! It gives requests, the time and the outcome of writes to the pure core. Then it does what the core says: append these
//! records, answer that request.

use super::group_cluster::{GroupCluster, TopicHashes, group_config};
use super::group_log::GroupReplay;
use super::log::{NotAppended, bytes_of};
use super::runtime::{Coordinator, Coordinators, Core, Unserved, time};
use flowstone_coordinators::{
    Answer, Effect, Error, GroupFigures, Groups, Input, OffsetFetch, Record, Refusal, Request,
    RequestId, WriteId,
};
use flowstone_log::{Marker, ProducerError};
use flowstone_runtime::{deadline, local, offload_costly, spawn, yield_now};
use flowstone_state_memory::Sender;
use flowstone_types::{CONSUMER_OFFSETS, Instant, Offset, PartitionId, Uuid};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// Committed offsets that a scrape looks at before other tasks get their turn: about 0.1 ms.
const LOOKED_AT_ONCE: usize = 1000;

/// The coordinator of one partition of `__consumer_offsets`.
type Shell = Coordinator<Groups>;

impl Coordinators<Groups> {
    /// Notes that a topic was deleted. Offsets committed for it are deleted. If it is `__consumer_offsets`
    /// itself, so are the groups.
    pub fn topic_deleted(&self, id: Uuid) {
        self.forget_topic(id);
        self.context.shared.prune(id);
        for shell in self.all() {
            shell.feed(Input::TopicDeleted);
        }
    }

    /// What metrics tell of all groups that are loaded. Requests go on meanwhile.
    pub async fn figures(&self) -> Vec<GroupFigures> {
        let mut all: Vec<GroupFigures> = Vec::new();
        for shell in self.all() {
            let mut after = None;
            loop {
                let step =
                    shell.read(|groups| groups.figures_after(after.as_ref(), LOOKED_AT_ONCE));
                let step = step.unwrap_or_default();
                let Some(last) = step.last() else { break };
                after = Some(last.id.clone());
                all.extend(step);
                yield_now().await;
            }
        }
        all
    }

    /// Asks the coordinator of one partition. Committed offsets come from [`Self::fetch_offsets`].
    pub fn ask(
        &self,
        id: PartitionId,
        request: Request,
        sender: Sender,
    ) -> impl Future<Output = Answer> + use<> {
        assert!(!matches!(request, Request::Fetch(_)), "offsets need a confirmed leadership");
        ask(self.serving(id), request, sender)
    }

    /// Fetches the offsets of several groups of one partition, one after the other. One confirmation of the leadership counts
    /// for all of them. A successor may have newer offsets, and a consumer would read those records twice.
    ///
    /// The in-sync replicas confirm the leadership. If one of them hangs, `by_controller` decides. It gets the time at which to give up.
    pub async fn fetch_offsets(
        &self,
        id: PartitionId,
        fetches: Vec<OffsetFetch>,
        by_controller: impl AsyncFnOnce(Instant) -> Result<(), Error>,
    ) -> Vec<Answer> {
        let shell = self.serving(id);
        if let Ok(shell) = &shell
            && shell.partition.has_followers()
        {
            let until = shell.commit_deadline();
            let by_followers = async {
                match shell.partition.confirm_leadership(until).await {
                    Err(why) if why.code == ErrorCode::RequestTimedOut => {
                        std::future::pending().await
                    }
                    confirmed => confirmed.map_err(|_| Error::NotCoordinator),
                }
            };
            if let Err(error) = or(by_followers, by_controller(until)).await {
                return vec![Answer::Fetch(Err(error)); fetches.len()];
            }
        }
        let mut answers = Vec::with_capacity(fetches.len());
        for request in fetches.into_iter().map(Request::Fetch) {
            if !answers.is_empty() {
                yield_now().await;
            }
            answers.push(ask(shell.clone(), request, Sender::BROKER).await);
        }
        answers
    }

    /// Appends a transaction's marker. The future ends once the marker is committed, and its offsets have taken effect.
    pub fn append_marker(
        &self,
        id: PartitionId,
        marker: &Marker,
    ) -> Result<impl Future<Output = Result<(), ErrorCode>> + use<>, ErrorCode> {
        // Apache Kafka's transaction coordinator does not retry after the errors of coordinators.
        const UNSERVED: ErrorCode = ErrorCode::NotLeaderOrFollower;
        let shell = self.serving(id).map_err(|_| UNSERVED)?;
        let end = shell.partition.append_marker(marker).map_err(|refusal| refusal.code)?;
        let write =
            shell.turn(|groups, _| groups.marker_appended(marker.producer, marker.is_commit));
        let reported = shell.report_commit(write.ok_or(UNSERVED)?, end);
        // The core must get the report even if the request times out.
        let (sender, is_committed) = local::oneshot();
        spawn(async move {
            let _ = sender.send(reported.await);
        });
        Ok(async { if is_committed.await == Some(true) { Ok(()) } else { Err(UNSERVED) } })
    }
}

/// Asks at once. The answer may take a rebalance or a commit.
fn ask(
    shell: Result<Rc<Shell>, Unserved>,
    request: Request,
    sender: Sender,
) -> impl Future<Output = Answer> {
    let asked = match shell.and_then(|shell| shell.read(|_| ()).map(|()| shell)) {
        Err(Unserved::Loading) => Err(request.refused(Error::CoordinatorLoadInProgress)),
        Err(Unserved::Elsewhere) => Err(request.refused(Error::NotCoordinator)),
        Ok(shell) => {
            let too_late = too_late(&request).map(|answer| (shell.commit_deadline(), answer));
            let (id, answer) = shell.expect_answer();
            shell.feed(Input::Request { id: RequestId(id), request, sender });
            Ok((shell, RequestId(id), answer, too_late))
        }
    };
    async move {
        match asked {
            Err(refused) => refused,
            Ok((.., answer, None)) => answer.await,
            Ok((shell, id, answer, Some((until, too_late)))) => {
                deadline(until, answer).await.unwrap_or_else(|| {
                    shell.feed(Input::TimedOut { id });
                    too_late
                })
            }
        }
    }
}

impl Shell {
    fn cluster(&self) -> GroupCluster<'_> {
        GroupCluster::of(&self.context.view, &self.context.shared)
    }

    /// Gives the core an input, and performs its effects.
    fn feed(self: &Rc<Self>, input: Input) {
        self.tell(|groups, shell| shell.handle(groups, input));
    }

    fn handle(self: &Rc<Self>, groups: &mut Groups, input: Input) {
        let mut effects = Vec::new();
        groups.handle(time(), &self.cluster(), input, &mut effects);
        self.perform(groups, effects);
    }

    /// Performs effects. The core is then told which writes were refused, until it has no more effects.
    fn perform(self: &Rc<Self>, groups: &mut Groups, mut effects: Vec<Effect>) {
        let mut refusals = VecDeque::new();
        loop {
            for effect in effects.drain(..) {
                refusals.extend(self.perform_one(effect));
            }
            let Some(refused) = refusals.pop_front() else { return };
            groups.handle(time(), &self.cluster(), refused, &mut effects);
        }
    }

    /// Returns the input for a write that was refused.
    fn perform_one(self: &Rc<Self>, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Answer { id, answer } => self.answer(id.0, answer),
            Effect::Assign(job) => {
                let shell = Rc::clone(self);
                spawn(async move {
                    shell.feed(Input::Assigned(offload_costly(|| job.compute()).await));
                });
            }
            Effect::OutOfMemory { group } => self.warn_of_memory(&group),
            Effect::Append { write, records, batching } => match self.append(&records, batching) {
                Ok(end) => self.report_commit_later(write, end),
                Err(why) => {
                    return self
                        .refusal(&why, &records)
                        .map(|refusal| Input::Refused { write, refusal });
                }
            },
        }
        None
    }

    fn warn_of_memory(&self, group: &str) {
        self.context.peer_log.line(|left_out| {
            let group = flowstone_audit::kept(group);
            warn!(?group, left_out, "a group cannot grow: its client, or groups with similar names, have used up their memory for groups. Delete unused groups, or raise flowstone.memory.groups.percent or flowstone.memory.bytes");
        });
    }

    /// `None` if the log has failed. Unloading then answers the requests that wait for the write.
    fn refusal(&self, why: &NotAppended, records: &[Record]) -> Option<Refusal> {
        Some(match why {
            NotAppended::Rejected(rejected) => {
                let largest = records.iter().max_by_key(|record| bytes_of(record));
                let settings = self.context.view.settings(self.partition.id.topic).ok();
                let limit = settings.map(|topic| topic.coordinator_rules().max_message_bytes);
                self.context.peer_log.line(|left_out| {
                    warn!(
                        group = largest.and_then(Record::group),
                        bytes = largest.map(bytes_of),
                        limit,
                        left_out,
                        "a record of this group does not fit {CONSUMER_OFFSETS}, and its members have to join again and again: {rejected}. Raise max.message.bytes of that topic"
                    );
                });
                Refusal::TooLarge
            }
            NotAppended::Unavailable
            | NotAppended::Producer(ProducerError::TooManyTransactions) => Refusal::Unavailable,
            NotAppended::Producer(ProducerError::Fenced { .. }) => Refusal::InvalidProducerEpoch,
            NotAppended::Producer(_) => Refusal::InvalidTxnState,
            NotAppended::LogFailed => return None,
        })
    }

    /// Tells the core once the log is committed up to `end`, where this write ends. Returns whether it was.
    fn report_commit(
        self: &Rc<Self>,
        write: WriteId,
        end: Offset,
    ) -> impl Future<Output = bool> + use<> {
        let committed = self.committed(end, |groups, shell| shell.handle(groups, Input::Stalled));
        let shell = Rc::clone(self);
        async move {
            let is_committed = committed.await;
            if is_committed {
                shell.feed(Input::Durable { through: write });
            }
            is_committed
        }
    }

    /// The task of a later write may run before this one. That is harmless: a commit covers everything below its end, so
    /// both writes are committed. The core ignores the second report.
    fn report_commit_later(self: &Rc<Self>, write: WriteId, end: Offset) {
        let reported = self.report_commit(write, end);
        spawn(async move {
            reported.await;
        });
    }
}

impl Core for Groups {
    const TOPIC: &'static str = CONSUMER_OFFSETS;
    const SUBJECT: &'static str = "groups";
    const HAS_SIZE_LIMIT: bool = true;
    type Loading = GroupReplay;
    type Answer = Answer;
    type Shared = TopicHashes;

    fn loaded(replay: GroupReplay, end: Offset, shell: &Rc<Shell>) -> Self {
        let loading = replay.finish(&shell.partition);
        if loading.has_uncommitted() {
            shell.report_commit_later(WriteId::UNCOMMITTED, end);
        }
        let config =
            group_config(&shell.context.view.config().settings, shell.context.memory.clone());
        let mut effects = Vec::new();
        let mut groups = loading.finish(config, time(), &mut effects);
        shell.perform(&mut groups, effects);
        groups
    }

    fn log_loaded(&self, partition: i32, took: Duration) {
        if !self.is_empty() {
            info!(partition, groups = self.len(), ?took, "loaded groups");
        }
    }

    fn due(&self) -> Instant {
        self.next_deadline()
    }

    fn time_out(&mut self, shell: &Rc<Shell>) {
        let mut effects = Vec::new();
        for (group, before, remaining) in self.tick(time(), &shell.cluster(), &mut effects) {
            shell.context.peer_log.line(|left_out| {
                let group = flowstone_audit::kept(&group);
                let removed = before - remaining;
                warn!(?group, removed, remaining, left_out, "members of a group have failed: they sent no heartbeat, or did not finish a rebalance in time");
            });
        }
        shell.perform(self, effects);
    }

    fn resign(self, shell: &Shell) {
        let mut effects = Vec::new();
        self.unload(&mut effects);
        for effect in effects {
            if let Effect::Answer { id, answer } = effect {
                shell.answer(id.0, answer);
            }
        }
    }

    fn paused(all: &Coordinators<Self>, late: Duration) {
        warn!(
            ?late,
            "this process was paused: the sessions of group members are extended by that time"
        );
        for shell in all.all() {
            shell.feed(Input::StoodStill { time: late });
        }
    }
}

/// The answer if a write takes longer than `offsets.commit.timeout.ms`. It is Kafka's `REQUEST_TIMED_OUT`,
/// mapped to errors that old clients can handle. `None` for requests that may wait for other members: they have
/// no such limit.
fn too_late(request: &Request) -> Option<Answer> {
    let error = match request {
        Request::Commit(_)
        | Request::TxnCommit(_)
        | Request::ConsumerHeartbeat(_)
        | Request::StreamsHeartbeat(_)
        | Request::Share(_)
        | Request::DeleteOffsets(_)
        | Request::DeleteGroups(_) => Error::CoordinatorNotAvailable,
        Request::Fetch(_) => Error::FETCH_LATER,
        Request::Join(_)
        | Request::Sync(_)
        | Request::Heartbeat(_)
        | Request::Leave(_)
        | Request::Describe(_)
        | Request::DescribeConsumers(_)
        | Request::DescribeStreams(_)
        | Request::ResolveRegex(_)
        | Request::List(_) => return None,
    };
    Some(request.refused(error))
}

#[cfg(test)]
mod tests;
