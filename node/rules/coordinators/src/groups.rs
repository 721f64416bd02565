//! All groups of one partition. Passes each input to its group, and calls groups whose timeouts have come.

use crate::changes::Step;
use crate::classic::ClassicGroup;
use crate::cleanup::Cleanup;
use crate::cluster::Cluster;
use crate::config::{Config, GROUP_ID_BYTES_MAX};
use crate::error::{Error, Refusal};
use crate::group::{Group, Kind};
use crate::modern::{Assignment, AssignmentJob};
use crate::offsets::OffsetKey;
use crate::records::Record;
use crate::request::{Answer, OffsetFetch, Request, Text, TxnOffsetCommit};
use crate::writes::{Then, WriteId, Writes};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_state_memory::Sender;
use flowstone_types::{Instant, Now, ProducerId};

/// Identifies a request, so that the shell can answer it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// An input of the coordinator.
#[derive(Debug)]
pub enum Input {
    /// A request of a client.
    Request {
        /// Identifies the answer.
        id: RequestId,
        /// The request.
        request: Request,
        /// Whose memory it is if the request enlarges a group.
        sender: Sender,
    },
    /// The result of [`Effect::Assign`].
    Assigned(Assignment),
    /// All writes up to this one are durable, except refused ones.
    Durable {
        /// The newest of these writes.
        through: WriteId,
    },
    /// Nothing of this write was appended, and nothing will be.
    Refused {
        /// The write.
        write: WriteId,
        /// Why.
        refusal: Refusal,
    },
    /// The disk is full. The writes in progress wait for space.
    Stalled,
    /// The client of this request was told that it takes too long. Its writes go on.
    TimedOut {
        /// The request.
        id: RequestId,
    },
    /// The process did not run for this long: it was stopped, moved to another host, or got no CPU time.
    /// Requests that members sent meanwhile have not been read yet.
    StoodStill {
        /// The length of the pause.
        time: Duration,
    },
    /// A topic was deleted. The next [`Groups::tick`] gets the topics that exist. They include the topics of
    /// all earlier commits, except deleted ones. The offsets of deleted topics are removed.
    TopicDeleted,
}

/// An action for the shell. It performs the effects in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Append these records to the partition in order, and report the outcome once: durable or refused. A refusal
    /// must come before any batch was appended. If the outcome is uncertain, the shell must call
    /// [`Groups::unload`].
    Append {
        /// Identifies the write when its outcome is reported.
        write: WriteId,
        /// The encoded keys and values.
        records: Vec<Record>,
        /// How the records form batches.
        batching: Batching,
    },
    /// Answer this request.
    Answer {
        /// The request.
        id: RequestId,
        /// The answer.
        answer: Answer,
    },
    /// Compute this large assignment beside the shard, and report it as [`Input::Assigned`].
    Assign(AssignmentJob),
    /// Log that a group was not allowed to grow.
    OutOfMemory {
        /// The group.
        group: Text,
    },
}

/// How the records of a write form batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Batching {
    /// The records are independent, so they may be split into several batches.
    Split,
    /// The records must be one batch, because a failover may keep only the first of several. A refusal must
    /// be the next input, apart from other refusals.
    One,
    /// The records are one batch of a transaction.
    Transaction {
        /// The transaction's producer.
        producer: ProducerId,
        /// The producer's epoch.
        epoch: i16,
    },
}

/// The coordinator of one `__consumer_offsets` partition. [`Loading`](crate::Loading) creates it.
#[derive(Debug)]
pub struct Groups {
    pub(crate) config: Config,
    pub(crate) by_id: BTreeMap<Text, Group>,
    /// The `wake` of each group with a timeout.
    wakes: BTreeSet<(Instant, Text)>,
    /// The entry of each group in `wakes`.
    woken_at: BTreeMap<Text, Instant>,
    /// The sender of the request that is being handled.
    pub(crate) sender: Sender,
    pub(crate) writes: Writes,
    /// Fetches that wait for writes that were in progress when they came, oldest first.
    pub(crate) stable_fetches: VecDeque<(WriteId, RequestId, OffsetFetch)>,
    /// The offsets in the open transaction of each producer.
    pub(crate) transactions: BTreeMap<ProducerId, BTreeSet<OffsetKey>>,
    pub(crate) cleanup: Cleanup,
    /// Answers to members that wait for the last write of their group. Each is a request in progress.
    pub(crate) held: BTreeMap<(WriteId, RequestId), Answer>,
    /// Whether the writes in progress wait for disk space.
    pub(crate) is_stalled: bool,
    /// Whether a request has timed out, and no write has become durable since.
    pub(crate) is_overdue: bool,
    /// The total length of all pauses of the process. Every timeout is extended by this time.
    stood_still: Duration,
    /// When the last pause ended, by the clock that also runs during a pause.
    went_on: Instant,
}

/// After a pause, members get this much more time, because those that gave up have to find the coordinator
/// again. If pauses follow each other, it is half of the time between them. Otherwise no timeout would ever
/// come.
const AFTER_PAUSE: Duration = Duration::from_secs(5);

/// The inputs of a decision, and the list for its effects.
pub(crate) struct Turn<'a> {
    pub now: Now,
    pub config: &'a Config,
    pub writes: &'a mut Writes,
    pub effects: &'a mut Vec<Effect>,
}

impl Turn<'_> {
    pub fn answer(&mut self, id: RequestId, answer: Answer) {
        self.effects.push(Effect::Answer { id, answer });
    }

    pub fn append(&mut self, records: Vec<Record>, then: Then) -> WriteId {
        self.append_as(Batching::Split, records, then)
    }

    pub fn append_as(&mut self, batching: Batching, records: Vec<Record>, then: Then) -> WriteId {
        let write = self.writes.begin(then);
        self.effects.push(Effect::Append { write, records, batching });
        write
    }
}

impl Groups {
    /// Creates the coordinator with the groups from the log.
    pub(crate) fn new(
        config: Config,
        by_id: BTreeMap<Text, Group>,
        writes: Writes,
        now: Now,
    ) -> Self {
        Self {
            cleanup: Cleanup::new(now, config.cleanup_interval(), writes.next()),
            config,
            by_id,
            wakes: BTreeSet::new(),
            woken_at: BTreeMap::new(),
            sender: Sender::BROKER,
            writes,
            held: BTreeMap::new(),
            stable_fetches: VecDeque::new(),
            transactions: BTreeMap::new(),
            is_stalled: false,
            is_overdue: false,
            stood_still: Duration::ZERO,
            went_on: now.clock,
        }
    }

    /// When [`Groups::tick`] is due.
    pub fn next_deadline(&self) -> Instant {
        let first = self.wakes.first().map_or(Instant::NEVER, |(at, _)| *at);
        first.min(self.cleanup.next_deadline()).after(self.stood_still)
    }

    /// The number of groups.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no groups.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Handles `input`, and appends the resulting effects to `effects`.
    pub fn handle(
        &mut self,
        now: Now,
        cluster: &dyn Cluster,
        input: Input,
        effects: &mut Vec<Effect>,
    ) {
        let clock = now.clock;
        let now = self.running(now);
        match input {
            Input::Request { id, request, sender } => {
                self.sender = sender;
                self.request(id, request, &mut Step { now, cluster, effects });
                self.sender = Sender::BROKER;
            }
            Input::Assigned(assignment) => {
                self.assigned(assignment, &mut Step { now, cluster, effects });
            }
            Input::Durable { through } => self.durable(now, through, effects),
            Input::Refused { write, refusal } => self.refused(now, write, refusal, effects),
            Input::Stalled => self.stalled(effects),
            Input::TimedOut { id } => {
                self.is_overdue = self.writes.oldest().is_some();
                self.give_up_fetch(id, effects);
                self.give_up_answer(id, effects);
            }
            Input::StoodStill { time } => self.go_on(clock, time),
            Input::TopicDeleted => self.topic_deleted(),
        }
    }

    /// Handles timeouts. Call it at [`Groups::next_deadline`] or later. Returns each group that has lost members, with
    /// the number of its members before and after.
    pub fn tick(
        &mut self,
        now: Now,
        cluster: &dyn Cluster,
        effects: &mut Vec<Effect>,
    ) -> Vec<(Text, usize, usize)> {
        let members =
            |all: &Self, key: &Text| all.by_id.get(key).map_or(0, |it| it.kind.member_count());
        let mut shrunk = Vec::new();
        let now = self.running(now);
        // Handles the groups that are due now. A group that is due again at once waits for the next tick.
        let later = self.wakes.split_off(&(Instant(now.clock.0.saturating_add(1)), Text::from("")));
        for (_, key) in core::mem::replace(&mut self.wakes, later) {
            self.woken_at.remove(&key);
            let before = members(self, &key);
            self.time_out(&key, &mut Step { now, cluster, effects });
            let after = members(self, &key);
            shrunk.extend((after < before).then_some((key, before, after)));
        }
        self.cleanup(now, cluster, effects);
        shrunk
    }

    /// The process runs again after a pause of `time`.
    fn go_on(&mut self, clock: Instant, time: Duration) {
        let ran = clock.since(self.went_on).saturating_sub(time);
        self.stood_still += time + AFTER_PAUSE.min(ran / 2);
        self.went_on = clock;
    }

    /// The time by a clock that stops while the process is paused.
    fn running(&self, now: Now) -> Now {
        Now { clock: now.clock.before(self.stood_still), ..now }
    }

    /// Replaces the configuration.
    pub fn reconfigure(&mut self, config: Config) {
        self.config = config;
    }

    /// Ends the coordinator, because this broker no longer coordinates these groups or the log failed. All
    /// waiting clients are told to find the coordinator again.
    pub fn unload(mut self, effects: &mut Vec<Effect>) {
        let error = Error::NotCoordinator;
        let newest = self.writes.newest().unwrap_or(WriteId(0));
        while let Some((write, then)) = self.writes.take_oldest(newest) {
            match then {
                Then::Offsets { answer: Some((id, answer)), .. }
                | Then::Pending { answer: (id, answer), .. } => {
                    effects.push(Effect::Answer { id, answer: answer.failed(error) });
                }
                Then::Changed(change) => change.complete(error, effects),
                _ => {}
            }
            self.release_answers(write, Some(error), effects);
        }
        for (_, id, fetch) in self.stable_fetches {
            effects.push(Effect::Answer { id, answer: Request::Fetch(fetch).refused(error) });
        }
        for group in self.by_id.values_mut() {
            if let Kind::Classic(group) = &mut group.kind {
                group.answer_all_waiting(error, effects);
            }
        }
    }

    fn request(&mut self, id: RequestId, request: Request, step: &mut Step<'_>) {
        if let Some(error) = id_problem(&request) {
            step.effects.push(Effect::Answer { id, answer: request.refused(error) });
            return;
        }
        let now = step.now;
        let answer = match request {
            Request::Join(join) => return self.join(id, join, step),
            Request::Sync(sync) => return self.sync(id, sync, step),
            Request::Leave(leave) => return self.leave(id, &leave, step),
            Request::Commit(commit) => return self.commit(now, id, commit, None, step.effects),
            Request::TxnCommit(TxnOffsetCommit { commit, producer, epoch }) => {
                return self.commit(now, id, commit, Some((producer, epoch)), step.effects);
            }
            Request::Fetch(fetch) => return self.fetch(id, fetch, step.effects),
            Request::DeleteOffsets(delete) => {
                return self.delete_offsets(now, id, &delete, step.effects);
            }
            Request::DeleteGroups(delete) => {
                return self.delete_groups(now, id, &delete, step.effects);
            }
            Request::ConsumerHeartbeat(heartbeat) => {
                let answer = Answer::ConsumerHeartbeat(self.consumer_heartbeat(&heartbeat, step));
                return self.answer_when_durable(&heartbeat.group, id, answer, step.effects);
            }
            Request::Heartbeat(heartbeat) => Answer::Heartbeat(self.heartbeat(&heartbeat, step)),
            Request::ResolveRegex(resolved) => {
                Answer::ResolveRegex(self.resolve_regex(resolved, step))
            }
            Request::StreamsHeartbeat(heartbeat) => {
                let group = Text::from(&*heartbeat.request.group_id);
                let beat = self.streams_heartbeat(&group, *heartbeat, step).map(Box::new);
                let answer = Answer::StreamsHeartbeat(beat);
                return self.answer_when_durable(&group, id, answer, step.effects);
            }
            Request::Share(request) => return self.share_request(id, *request, step),
            Request::DescribeStreams(groups) => {
                Answer::DescribeStreams(self.describe_streams(&groups, step.cluster))
            }
            Request::Describe(describe) => Answer::Describe(self.describe(&describe)),
            Request::DescribeConsumers(groups) => {
                Answer::DescribeConsumers(self.describe_consumers(&groups, step.cluster))
            }
            Request::List(list) => Answer::List(Ok(self.list(&list))),
        };
        step.effects.push(Effect::Answer { id, answer });
    }

    pub(crate) fn kind(&self, key: &str) -> Option<&Kind> {
        self.by_id.get(key).map(|group| &group.kind)
    }

    /// Calls `act` on a classic group, and updates the time of its next timeout. Returns `None` if there is no such
    /// group.
    pub(crate) fn with_classic<T>(
        &mut self,
        now: Now,
        key: &Text,
        effects: &mut Vec<Effect>,
        act: impl FnOnce(&mut ClassicGroup, &mut Turn<'_>) -> T,
    ) -> Option<T> {
        let Kind::Classic(group) = &mut self.by_id.get_mut(key)?.kind else { return None };
        let result = act(group, &mut turn(&self.config, &mut self.writes, now, effects));
        self.reschedule(key);
        Some(result)
    }

    /// Removes a group.
    pub(crate) fn forget(&mut self, key: &Text) -> Option<Group> {
        let group = self.by_id.remove(key)?;
        self.reschedule(key);
        Some(group)
    }

    /// Removes a group that exists only because of a refused write, or of offsets that are deleted now.
    pub(crate) fn forget_if_unused(&mut self, key: &Text) {
        if self.by_id.get(key).is_some_and(Group::is_unused) {
            self.forget(key);
        }
    }

    /// Updates the timeout and the memory that are stored for `key` outside of the group.
    pub(crate) fn reschedule(&mut self, key: &Text) {
        self.recount(key);
        let wake = self.kind(key).map_or(Instant::NEVER, Kind::wake);
        let before = self.woken_at.get(key).copied();
        if before == Some(wake) || (before.is_none() && wake == Instant::NEVER) {
            return; // This is so after nearly every heartbeat.
        }
        if let Some((id, before)) = self.woken_at.remove_entry(key) {
            self.wakes.remove(&(before, id));
        }
        if wake != Instant::NEVER {
            self.wakes.insert((wake, key.clone()));
            self.woken_at.insert(key.clone(), wake);
        }
    }
}

/// This is a function and not a method, so that the groups can still be borrowed.
pub(crate) fn turn<'a>(
    config: &'a Config,
    writes: &'a mut Writes,
    now: Now,
    effects: &'a mut Vec<Effect>,
) -> Turn<'a> {
    Turn { now, config, writes, effects }
}

/// The error of an invalid group id. As in Kafka, the empty id may have offsets, for old clients.
fn id_problem(request: &Request) -> Option<Error> {
    let (group, may_be_empty) = match request {
        Request::Join(join) => (&join.group, false),
        Request::Sync(sync) => (&sync.group, false),
        Request::Heartbeat(heartbeat) => (&heartbeat.group, false),
        Request::Leave(leave) => (&leave.group, false),
        Request::DeleteOffsets(delete) => (&delete.group, false),
        Request::Commit(commit) => (&commit.group, true),
        Request::TxnCommit(txn) => (&txn.commit.group, false),
        Request::Fetch(fetch) => (&fetch.group, true),
        Request::ConsumerHeartbeat(_)
        | Request::ResolveRegex(_)
        | Request::StreamsHeartbeat(_)
        | Request::DescribeStreams(_)
        | Request::Share(_)
        | Request::DeleteGroups(_)
        | Request::Describe(_)
        | Request::DescribeConsumers(_)
        | Request::List(_) => return None,
    };
    let bad = (group.is_empty() && !may_be_empty) || group.len() > GROUP_ID_BYTES_MAX;
    bad.then_some(Error::InvalidGroupId)
}
