//! All groups of one partition. Passes each input to its group, and calls groups whose timeouts have come.

use crate::carried::Carried;
use crate::cleanup::Cleanup;
use crate::config::{Config, GROUP_ID_BYTES_MAX, GROUPS_MAX, MEMBER_BYTES_MAX};
use crate::error::{Error, Refusal};
use crate::group::Group;
use crate::join::{bytes_of, problem_of};
use crate::offsets::OffsetKey;
use crate::records::Record;
use crate::request::{Answer, JoinRefused, Left, OffsetFetch, Request, Text, TxnOffsetCommit};
use crate::rewrite::Rewrite;
use crate::writes::{Then, WriteId, Writes};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, Now, ProducerId, Uuid};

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
    },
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

/// Whether a topic with this name and id exists. A zero id matches any topic of that name.
pub type TopicExists<'a> = dyn Fn(&str, Uuid) -> bool + 'a;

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
    /// Remember the current end of the log.
    MarkEnd,
    /// Delete the log before the last mark. No record there is needed any more.
    DropBeforeMark,
    /// Answer this request.
    Answer {
        /// The request.
        id: RequestId,
        /// The answer.
        answer: Answer,
    },
}

/// How the records of a write form batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Batching {
    /// The records are independent, so they may be split into several batches.
    Split,
    /// The records must be one batch, because a failover may keep only the first of several.
    One,
    /// The records are in the log already, and are written again to shorten it. No limit of size refuses them.
    Again,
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
    /// The memory for all members of all groups.
    member_bytes: usize,
    pub(crate) writes: Writes,
    /// Fetches that wait for writes that were in progress when they came, oldest first.
    pub(crate) stable_fetches: VecDeque<(WriteId, RequestId, OffsetFetch)>,
    /// The offsets in the open transaction of each producer.
    pub(crate) transactions: BTreeMap<ProducerId, BTreeSet<OffsetKey>>,
    pub(crate) cleanup: Cleanup,
    pub(crate) rewrite: Rewrite,
    /// Records of group types that are not supported.
    pub(crate) carried: Carried,
    /// Whether the writes in progress wait for disk space.
    pub(crate) is_stalled: bool,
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
        self.writes.log_bytes += records.iter().map(|r| r.log_bytes() as u64).sum::<u64>();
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
        carried: Carried,
        writes: Writes,
        rewrite: Rewrite,
        now: Now,
    ) -> Self {
        Self {
            cleanup: Cleanup::new(now, config.cleanup_interval(), writes.next()),
            config,
            by_id,
            wakes: BTreeSet::new(),
            woken_at: BTreeMap::new(),
            member_bytes: 0,
            writes,
            rewrite,
            carried,
            stable_fetches: VecDeque::new(),
            transactions: BTreeMap::new(),
            is_stalled: false,
            stood_still: Duration::ZERO,
            went_on: now.clock,
        }
    }

    /// When [`Groups::tick`] is due.
    pub fn next_deadline(&self) -> Instant {
        let first = self.wakes.first().map_or(Instant::NEVER, |(at, _)| *at);
        first.min(self.cleanup.next_deadline()).min(self.rewrite_deadline()).after(self.stood_still)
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
    pub fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let clock = now.clock;
        let now = self.running(now);
        match input {
            Input::Request { id, request } => self.request(now, id, request, effects),
            Input::Durable { through } => self.durable(now, through, effects),
            Input::Refused { write, refusal } => self.refused(now, write, refusal, effects),
            Input::Stalled => self.stalled(effects),
            Input::TimedOut { id } => self.give_up_fetch(id, effects),
            Input::StoodStill { time } => self.go_on(clock, time),
            Input::TopicDeleted => self.topic_deleted(),
        }
    }

    /// Handles timeouts. Call it at [`Groups::next_deadline`] or later.
    pub fn tick(&mut self, now: Now, exists: &TopicExists<'_>, effects: &mut Vec<Effect>) {
        let now = self.running(now);
        // Handles the groups that are due now. A group that is due again at once waits for the next tick.
        let later = self.wakes.split_off(&(Instant(now.clock.0.saturating_add(1)), Text::from("")));
        for (_, key) in core::mem::replace(&mut self.wakes, later) {
            self.woken_at.remove(&key);
            self.with_group(now, &key, effects, Group::time_out);
        }
        self.cleanup(now, exists, effects);
        // The two must not run together: an offset that is written again looks like a new commit.
        if !self.cleanup.is_under_way() {
            self.rewrite(now, effects);
        }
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
        while let Some((_, then)) = self.writes.take_oldest(newest) {
            if let Then::Offsets { answer: Some((id, answer)), .. }
            | Then::Pending { answer: (id, answer), .. } = then
            {
                effects.push(Effect::Answer { id, answer: answer.failed(error) });
            }
        }
        for (_, id, fetch) in self.stable_fetches {
            effects.push(Effect::Answer { id, answer: Request::Fetch(fetch).refused(error) });
        }
        for group in self.by_id.values_mut() {
            group.answer_all_waiting(error, effects);
        }
    }

    fn request(&mut self, now: Now, id: RequestId, request: Request, effects: &mut Vec<Effect>) {
        if let Some(error) = id_problem(&request) {
            effects.push(Effect::Answer { id, answer: request.refused(error) });
            return;
        }
        match request {
            Request::Join(join) => {
                let member = join.member.clone();
                let new = !self.by_id.contains_key(&join.group);
                let room = (!new || self.by_id.len() < GROUPS_MAX)
                    && self.member_bytes + bytes_of(&join) <= MEMBER_BYTES_MAX;
                let refused = |error| Answer::Join(Err(JoinRefused { error, member }));
                if let Some(error) = problem_of(&join, &self.config) {
                    effects.push(Effect::Answer { id, answer: refused(error) });
                } else if new && !join.member.is_empty() {
                    effects.push(Effect::Answer { id, answer: refused(Error::UnknownMemberId) });
                } else if !room {
                    let answer = refused(Error::CoordinatorNotAvailable);
                    effects.push(Effect::Answer { id, answer });
                } else {
                    let key = join.group.clone();
                    let group = self
                        .by_id
                        .entry(key.clone())
                        .or_insert_with(|| Group::new(key.clone(), now.wall));
                    let turn = &mut turn(&self.config, &mut self.writes, now, effects);
                    group.join(id, join, turn);
                    if new && group.is_vacant() {
                        self.forget(&key); // The join was refused.
                    } else if new {
                        group.write_beginning(turn);
                    }
                    self.reschedule(&key);
                }
            }
            Request::Sync(sync) => {
                let key = sync.group.clone();
                match self.with_group(now, &key, effects, |group, turn| group.sync(id, sync, turn))
                {
                    Some(()) => {}
                    None => effects.push(Effect::Answer {
                        id,
                        answer: Answer::Sync(Err(Error::UnknownMemberId)),
                    }),
                }
            }
            Request::Heartbeat(heartbeat) => {
                let key = heartbeat.group.clone();
                let result = self.with_group(now, &key, effects, |group, turn| {
                    group.heartbeat(&heartbeat, turn.now)
                });
                let answer = Answer::Heartbeat(result.unwrap_or(Err(Error::UnknownMemberId)));
                effects.push(Effect::Answer { id, answer });
            }
            Request::Leave(leave) => {
                let key = leave.group.clone();
                let left = self.with_group(now, &key, effects, |group, turn| {
                    group.leave(&leave.members, turn)
                });
                // For an unknown group, each member gets its own error.
                let unknown = |leaving: &crate::request::Leaving| Left {
                    member: leaving.member.clone(),
                    instance: leaving.instance.clone(),
                    error: Some(Error::UnknownMemberId),
                };
                let left = left.unwrap_or_else(|| Ok(leave.members.iter().map(unknown).collect()));
                effects.push(Effect::Answer { id, answer: Answer::Leave(left) });
            }
            Request::Commit(commit) => self.commit(now, id, commit, None, effects),
            Request::TxnCommit(TxnOffsetCommit { commit, producer, epoch }) => {
                self.commit(now, id, commit, Some((producer, epoch)), effects);
            }
            Request::Fetch(fetch) => self.fetch(id, fetch, effects),
            Request::DeleteOffsets(delete) => self.delete_offsets(now, id, &delete, effects),
            Request::DeleteGroups(delete) => self.delete_groups(now, id, &delete, effects),
            Request::Describe(describe) => {
                let answer = Answer::Describe(self.describe(&describe));
                effects.push(Effect::Answer { id, answer });
            }
            Request::List(list) => {
                let answer = Answer::List(Ok(self.list(&list)));
                effects.push(Effect::Answer { id, answer });
            }
        }
    }

    /// Calls `act` on a group, and updates the time of its next timeout. Returns `None` if there is no such
    /// group.
    pub(crate) fn with_group<T>(
        &mut self,
        now: Now,
        key: &Text,
        effects: &mut Vec<Effect>,
        act: impl FnOnce(&mut Group, &mut Turn<'_>) -> T,
    ) -> Option<T> {
        let group = self.by_id.get_mut(key)?;
        let result = act(group, &mut turn(&self.config, &mut self.writes, now, effects));
        self.reschedule(key);
        Some(result)
    }

    /// Removes a group.
    pub(crate) fn forget(&mut self, key: &Text) -> Option<Group> {
        let group = self.by_id.remove(key)?;
        self.member_bytes -= group.bytes_counted;
        self.reschedule(key);
        Some(group)
    }

    /// Updates the timeout and the memory that are stored for `key` outside of the group.
    pub(crate) fn reschedule(&mut self, key: &Text) {
        let mut wake = Instant::NEVER;
        if let Some(group) = self.by_id.get_mut(key) {
            debug_assert!(group.wake <= group.earliest_deadline(), "a time-out would be missed");
            wake = group.wake;
            self.member_bytes -= group.bytes_counted;
            group.bytes_counted = group.roster.bytes();
            self.member_bytes += group.bytes_counted;
        }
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
        Request::DeleteGroups(_) | Request::Describe(_) | Request::List(_) => return None,
    };
    let bad = (group.is_empty() && !may_be_empty) || group.len() > GROUP_ID_BYTES_MAX;
    bad.then_some(Error::InvalidGroupId)
}
