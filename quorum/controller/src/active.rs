//! The state of an active controller. It exists from its election as the quorum's leader until it loses the
//! leadership.
//!
//! Separate from the decisions, which are functions of an image. Here are the image for the next decision, and
//! the requests that wait for a commit.
//!
//! Invariants:
//!
//! - A decision sees all earlier decisions, committed or not.
//! - Answers are sent in the order of the log, each once everything that it depends on is committed. A decision
//!   without records waits for the decisions that it has seen.
//! - A metadata transaction begins and ends within one decision.
//! - A controller that loses the leadership keeps nothing. [`Controller::resign`] refuses the waiting requests,
//!   and the next controller starts from the log.

use crate::Decision;
use crate::health::Health;
use crate::heartbeats::Heartbeat;
use crate::leader_changes::LeaderChanges;
use crate::memberships::Memberships;
use crate::moves::{Moves, Reason};
use crate::mutations::{Allowance, Enforcement, MutationQuotas};
use crate::partitions::Placer;
use crate::recovered_logs::RecoveredLogs;
use crate::sessions::{ConnectedBroker, ConnectionId, Sessions, Silence};
use crate::slow_disks::SlowDisks;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_metadata::log::BATCH_RECORDS_MAX;
use flowstone_metadata::records::{BeginTransactionRecord, NoOpRecord};
use flowstone_metadata::{Image, MetadataRecord, MetadataVersion, Replay};
use flowstone_types::{Instant, NodeId, Offset};

/// Maximum number of decisions that wait for their commit: ten seconds of a busy log, with commits of 1 ms.
/// While [`Controller::is_full`], the shell must not accept requests.
pub const PENDING_MAX: usize = 10_000;

/// How long after a preferred replica has joined an ISR the leaders are balanced. Its other replicas join meanwhile.
const BALANCE_DELAY: Duration = Duration::from_secs(5);

/// The configuration of a controller.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node id of this controller.
    pub node_id: NodeId,
    /// `broker.session.timeout.ms`: a broker without heartbeats for this long is fenced.
    pub session_timeout: Duration,
    /// `flowstone.broker.disconnect.grace.ms`: a broker that alone has lost all its connections, to this controller and to its
    /// neighbours, is fenced after this time, unless it connects again. Apache Kafka's controller always waits for the session timeout.
    pub disconnect_grace: Duration,
    /// `replica.lag.time.max.ms`: after this time, a leader on a slow disk needs only `min.insync.replicas` to hand over.
    pub lag_time_max: Duration,
    /// `min.insync.replicas`, if neither the topic nor the cluster has its own value.
    pub min_insync_replicas: i32,
    /// `unclean.leader.election.enable`, if neither the topic nor the cluster has its own value.
    pub unclean_leader_election: bool,
    /// `leader.imbalance.check.interval.seconds`. `None` if `auto.leader.rebalance.enable` is false.
    pub balance_interval: Option<Duration>,
    /// `unclean.leader.election.interval.ms`: how often to check partitions without a leader, for topics that
    /// allow unclean elections.
    pub unclean_interval: Duration,
    /// `metadata.max.idle.interval.ms`: a record is written at least this often. `None` to disable that.
    pub idle_interval: Option<Duration>,
    /// How long an unused quota on changes of topics adds up: see [`MutationRate`](crate::MutationRate).
    pub mutation_window: Duration,
}

impl Settings {
    /// Kafka's defaults.
    pub const fn new(node_id: NodeId) -> Self {
        Self {
            node_id,
            session_timeout: Duration::from_secs(9),
            disconnect_grace: Duration::from_millis(500),
            lag_time_max: Duration::from_secs(30),
            min_insync_replicas: 1,
            unclean_leader_election: false,
            balance_interval: Some(Duration::from_mins(5)),
            unclean_interval: Duration::from_mins(5),
            idle_interval: Some(Duration::from_millis(500)),
            mutation_window: Duration::from_secs(11),
        }
    }
}

/// An action for the shell. It performs the effects in order.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect<A> {
    /// Append these records to the metadata log.
    Append(Append),
    /// Send this answer. Everything that it depends on is committed.
    Answer(A),
    /// Send NOT_CONTROLLER instead of this answer. Only the next controller will know whether the request was
    /// carried out.
    NotController(A),
}

/// Records to append.
#[derive(Clone, PartialEq, Debug)]
pub struct Append {
    /// The offset of the first record. The log ended there when the decision was made.
    pub base: Offset,
    /// The records. There is at least one.
    pub records: Vec<MetadataRecord>,
    /// Whether all records must be in one batch. Otherwise [`batches`](flowstone_metadata::log::batches) splits
    /// them.
    pub atomic: bool,
    /// The `metadata.version` that determines the record versions.
    pub version: MetadataVersion,
}

/// An active controller. `A` is the shell's answer to a request.
#[derive(Debug)]
pub struct Controller<A> {
    active: Active,
    committed: Image,
    pending: VecDeque<Pending<A>>,
    /// When the last records were appended.
    appended: Instant,
    next_balance: Instant,
    next_unclean: Instant,
    next_drain: Instant,
}

/// A decision that is not committed yet.
#[derive(Debug)]
struct Pending<A> {
    /// The offset after its last record.
    end: Offset,
    /// The image after this decision.
    image: Image,
    answer: Option<A>,
}

/// The data on which an active controller bases its decisions.
#[derive(Debug)]
pub struct Active {
    pub(crate) settings: Settings,
    pub(crate) now: Instant,
    /// The log end offset, which is the offset of the next record.
    pub(crate) end: Offset,
    /// Everything below this offset is committed.
    pub(crate) committed_end: Offset,
    pub(crate) image: Image,
    pub(crate) members: Memberships,
    pub(crate) sessions: Sessions,
    pub(crate) health: Health,
    pub(crate) slow_disks: SlowDisks,
    pub(crate) moves: Moves,
    pub(crate) recovered_logs: RecoveredLogs,
    mutations: MutationQuotas,
    replay: Replay,
}

impl Active {
    /// The image with all decisions, committed or not.
    pub const fn image(&self) -> &Image {
        &self.image
    }

    /// The log end offset. The first record of the decision will have it.
    pub const fn next_offset(&self) -> Offset {
        self.end
    }

    /// What the placement of new partitions needs.
    pub fn placer(&self) -> Placer<'_> {
        Placer::new(&self.image, self.unhealthy_brokers(), self.settings.min_insync_replicas)
    }

    /// The same, and how many partitions a client may create or delete now: a user and a client id (KIP-599).
    pub fn allowance(
        &mut self,
        client: (&str, &str),
        enforcement: Enforcement,
    ) -> (Placer<'_>, Allowance<'_>) {
        let unhealthy = self.unhealthy_brokers();
        let Self { image, mutations, settings, now, .. } = self;
        let placer = Placer::new(image, unhealthy, settings.min_insync_replicas);
        (placer, mutations.allowance(image, client, settings.mutation_window, enforcement, *now))
    }

    /// Whether the log ends inside a metadata transaction. [`activate`](crate::activate) aborts it.
    pub fn in_transaction(&self) -> bool {
        self.replay.in_transaction()
    }

    /// Notes the time of an input. A controller that runs has one at least each `metadata.max.idle.interval.ms`.
    fn advance_to(&mut self, now: Instant) {
        let due = self.settings.idle_interval.map_or(Instant::NEVER, |idle| self.now.after(idle));
        if now > due {
            self.sessions.stood_still(now.since(due));
        }
        self.now = self.now.max(now);
    }

    /// Applies the records of a decision.
    fn apply(&mut self, records: &[MetadataRecord]) {
        for record in records {
            // The records fit the image on which the decision was based. Anything else is our bug.
            self.replay.apply(record.clone()).expect("a decision follows from the image");
            match record {
                MetadataRecord::RegisterBrokerRecord(broker) => {
                    let id = NodeId(broker.broker_id);
                    self.sessions.registered(id, broker.broker_epoch, self.end, self.now);
                }
                MetadataRecord::BrokerRegistrationChangeRecord(change) if change.fenced == 1 => {
                    self.health.last_fencing = self.end;
                }
                _ => {}
            }
            self.health.leader_changes.note(record, self.end);
            self.end = self.end.plus(1);
        }
        let published = self.replay.publish();
        let (image, delta) = published.expect("a transaction ends in the decision that begins it");
        self.members.follow(&self.image, &image, &delta);
        for id in &delta.brokers {
            match image.brokers.get(id) {
                None => self.sessions.ended(*id),
                Some(broker) if broker.fenced => self.sessions.fenced(*id),
                Some(_) => {}
            }
            if !image.is_active(*id) {
                self.moves.stopped(*id);
            }
        }
        self.image = image;
    }
}

impl<A> Controller<A> {
    /// The controller of a node that has become the quorum's leader. `image` has the whole log below `end`,
    /// which is committed. If the log ends in a transaction, the image does not include it.
    pub fn new(
        now: Instant,
        image: Image,
        in_transaction: bool,
        end: Offset,
        settings: Settings,
    ) -> Self {
        let next_balance =
            settings.balance_interval.map_or(Instant::NEVER, |every| now.after(every));
        let next_unclean = now.after(settings.unclean_interval);
        let mut replay = Replay::from_image(image.clone());
        if in_transaction {
            let begin = BeginTransactionRecord::default().into();
            replay.apply(begin).expect("no transaction is open yet");
        }
        let mut active = Active {
            moves: Moves::new(),
            recovered_logs: RecoveredLogs::default(),
            members: Memberships::of(&image),
            sessions: Sessions::new(&image, end, now),
            health: Health::default(),
            slow_disks: SlowDisks::default(),
            image: image.clone(),
            settings,
            now,
            end,
            committed_end: end,
            mutations: MutationQuotas::default(),
            replay,
        };
        // The last controller may have resigned in the middle of a reassignment or a drain.
        for id in active.members.reassigning.iter().collect::<Vec<_>>() {
            active.plan_move(id, Reason::Reassignment);
        }
        let next_drain = active.drained_leaders().next().map_or(Instant::NEVER, |_| now);
        Self {
            active,
            committed: image,
            pending: VecDeque::new(),
            appended: now,
            next_balance,
            next_unclean,
            next_drain,
        }
    }

    /// Tells a new controller where the leader epochs in its log began. Call it before the first decision.
    pub fn set_leader_changes(&mut self, changes: LeaderChanges) {
        self.active.health.leader_changes = changes;
    }

    /// The image with all decisions, committed or not.
    pub const fn image(&self) -> &Image {
        &self.active.image
    }

    /// The committed image, and the offset up to which it contains the log.
    pub const fn committed_image(&self) -> (&Image, Offset) {
        (&self.committed, self.active.committed_end)
    }

    /// When each broker last sent a heartbeat or registered, unless it was told to shut down. A new controller has just heard all.
    pub fn last_heard(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.active.sessions.last_heard()
    }

    /// The number of decisions that wait for their commit.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Whether the shell must not accept requests until something is committed.
    pub fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    /// Makes a decision based on all earlier ones. `next_offset` is the log end offset. Control records may
    /// have been written since the last decision.
    pub fn decide(
        &mut self,
        now: Instant,
        next_offset: Offset,
        decide: impl FnOnce(&mut Active) -> Decision<A>,
        effects: &mut Vec<Effect<A>>,
    ) {
        self.at(now, next_offset);
        let Decision { records, atomic, response } = decide(&mut self.active);
        self.append(records, atomic, Some(response), effects);
        self.advance_moves(effects);
    }

    /// Notes a heartbeat without a decision: see [`Active::heard`]. One of an earlier registration is ignored.
    pub fn heard(&mut self, now: Instant, heartbeat: &Heartbeat) {
        self.active.advance_to(now);
        let _ = self.active.heard(heartbeat);
    }

    /// Notes that a request of `broker` came on this connection. Returns whether [`next_deadline`](Self::next_deadline) may
    /// be sooner now. This node's own broker lives as long as this controller, whatever connections it has.
    pub fn connected(&mut self, connection: ConnectionId, broker: ConnectedBroker) -> bool {
        let Active { sessions, settings, .. } = &mut self.active;
        broker.id != settings.node_id
            && sessions.connected(connection, broker, settings.disconnect_grace)
    }

    /// Notes to which of its [`neighbours`](crate::neighbours) a broker has no connection, as its heartbeat says. Returns whether
    /// [`next_deadline`](Self::next_deadline) may be sooner now.
    pub fn cannot_reach(&mut self, id: NodeId, epoch: i64, brokers: Vec<NodeId>) -> bool {
        self.active.sessions.cannot_reach(id, epoch, brokers)
    }

    /// Notes which voters a broker reaches, as its heartbeat says. `None` if the heartbeat lacks that field.
    pub fn reaches(&mut self, id: NodeId, epoch: i64, voters: Option<Vec<NodeId>>) {
        self.active.sessions.reaches(id, epoch, voters);
    }

    /// Whether `voter` can be the active controller now: enough in-sync replicas of each partition reach it, and no fencing
    /// would take longer.
    pub fn may_hand_over_to(&self, voter: NodeId) -> bool {
        self.active.may_hand_over_to(voter)
    }

    /// Changes [`Settings::idle_interval`].
    pub const fn set_idle_interval(&mut self, interval: Option<Duration>) {
        self.active.settings.idle_interval = interval;
    }

    /// Notes that this node has closed a connection.
    pub fn closed(&mut self, connection: ConnectionId) {
        self.active.sessions.closed(connection);
    }

    /// Notes that a connection has ended, and not by this node.
    pub fn disconnected(&mut self, now: Instant, connection: ConnectionId) {
        self.active.advance_to(now);
        let Active { sessions, settings, now, .. } = &mut self.active;
        sessions.disconnected(connection, *now, settings.disconnect_grace);
    }

    /// Everything below `offset` is committed. Sends the answers that waited for it.
    pub fn committed(&mut self, offset: Offset, effects: &mut Vec<Effect<A>>) {
        while let Some(done) = self.pending.pop_front_if(|pending| pending.end <= offset) {
            self.committed = done.image;
            self.active.committed_end = done.end;
            effects.extend(done.answer.map(Effect::Answer));
        }
        if self.pending.is_empty() {
            // There are control records at the end.
            self.active.committed_end = self.active.committed_end.max(offset);
        }
    }

    /// The node is no longer the leader. The next leader decides about everything that is not committed.
    pub fn resign(self, effects: &mut Vec<Effect<A>>) {
        let waiting = self.pending.into_iter().filter_map(|pending| pending.answer);
        effects.extend(waiting.map(Effect::NotController));
    }

    /// Notes that another controller refuses connections. If that node is a broker, too, its process has probably ended.
    pub fn refused(&mut self, now: Instant, id: NodeId) {
        self.active.advance_to(now);
        let Active { sessions, settings, now, .. } = &mut self.active;
        sessions.refused(id, *now, settings.disconnect_grace);
    }

    /// When [`tick`](Self::tick) must be called at the latest.
    pub fn next_deadline(&self) -> Instant {
        let fence = self.active.next_to_fence().map_or(Instant::NEVER, |(when, ..)| when);
        let idle = self.active.settings.idle_interval;
        let idle = idle.map_or(Instant::NEVER, |longest| self.appended.after(longest));
        let moves = self.next_balance.min(self.next_drain).min(self.active.moves.next_check);
        fence.min(idle).min(self.next_unclean).min(moves)
    }

    /// Does everything that is due: fences brokers, moves leaders off drained brokers and back to the preferred replicas, holds unclean
    /// elections where they are allowed, and writes a record to an idle log. Returns the brokers that it has fenced.
    ///
    /// After a delay, the shell must first pass the heartbeats that wait in its queue to [`Active::heard`]. Otherwise
    /// brokers are fenced because of the delay. Delegation tokens expire by the wall clock: the shell removes them with
    /// [`sweep_delegation_tokens`](crate::sweep_delegation_tokens).
    pub fn tick(
        &mut self,
        now: Instant,
        next_offset: Offset,
        effects: &mut Vec<Effect<A>>,
    ) -> Vec<(NodeId, Silence)> {
        self.at(now, next_offset);
        let mut fenced = Vec::new();
        // Fence one broker at a time, because the choice of a leader depends on the brokers that were fenced
        // before.
        while let Some((when, broker, why)) = self.active.next_to_fence()
            && when <= now
        {
            let mut records = Vec::new();
            self.active.fence(broker, &mut records);
            fenced.push((broker, why));
            self.append(records, false, None, effects);
        }
        if self.next_drain <= now {
            self.next_drain = Instant::NEVER;
            self.active.drain();
        }
        if self.next_balance <= now {
            self.active.balance();
            let every = self.active.settings.balance_interval;
            let released = self.active.slow_disks.next_release(now);
            self.next_balance =
                every.map_or(Instant::NEVER, |pause| now.after(pause).min(released));
        }
        self.advance_moves(effects);
        if self.next_unclean <= now {
            let (records, more) = self.active.elect_uncleanly();
            self.append(records, false, None, effects);
            let every = self.active.settings.unclean_interval;
            self.next_unclean = now.after(if more { Duration::ZERO } else { every });
        }
        let idle = self.active.settings.idle_interval;
        if idle.is_some_and(|longest| self.appended.after(longest) <= now) {
            self.append(vec![NoOpRecord::default().into()], true, None, effects);
        }
        fenced
    }

    fn advance_moves(&mut self, effects: &mut Vec<Effect<A>>) {
        if self.active.moves.next_check <= self.active.now {
            let records = self.active.advance_moves();
            self.append(records, false, None, effects);
        }
    }

    fn at(&mut self, now: Instant, next_offset: Offset) {
        assert!(next_offset >= self.active.end, "the log never loses what its leader appended");
        self.active.advance_to(now);
        self.active.end = next_offset;
    }

    fn append(
        &mut self,
        records: Vec<MetadataRecord>,
        atomic: bool,
        answer: Option<A>,
        effects: &mut Vec<Effect<A>>,
    ) {
        if records.is_empty() {
            // The decision may depend on uncommitted ones. It then waits for their commit.
            match (self.pending.back(), answer) {
                (None, answer) => effects.extend(answer.map(Effect::Answer)),
                (Some(_), None) => {} // Nobody waits for an answer.
                (Some(last), answer) => {
                    let end = last.end;
                    let image = last.image.clone();
                    self.pending.push_back(Pending { end, image, answer });
                }
            }
            return;
        }
        assert!(!atomic || records.len() <= BATCH_RECORDS_MAX, "too much to take effect at once");
        self.appended = self.active.now;
        let base = self.active.end;
        let version = self.active.image.metadata_version();
        self.active.apply(&records);
        self.active.complete_reassignments(&records);
        if self.active.invite_drain(&records) {
            self.next_drain = self.active.now;
        }
        if self.active.settings.balance_interval.is_some()
            && records.iter().any(|record| self.active.invites_preferred_leader(record))
        {
            self.next_balance = self.next_balance.min(self.active.now.after(BALANCE_DELAY));
        }
        let end = self.active.end;
        let image = self.active.image.clone();
        self.pending.push_back(Pending { end, image, answer });
        effects.push(Effect::Append(Append { base, records, atomic, version }));
    }
}
