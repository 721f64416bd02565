//! The active controller: decisions, and their answers after the commit.
//!
//! Invariants: there is a controller only while this node leads the quorum, has applied its whole log, and all of it is
//! committed. A decision is appended in the same turn in which it is made.

use crate::changes::{Cause, Storm};
use crate::quorum::MetadataQuorum;
use flowstone_controller::{
    Active, Append, ConnectedBroker, ConnectionId, Controller, Decision, Effect, Heartbeat,
    Silence, activate,
};
use flowstone_metadata::log as records;
use flowstone_metadata::{Image, MetadataRecord};
use flowstone_raft::Input;
use flowstone_runtime::{local, now, wall_clock};
use flowstone_store::AppendError;
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use tracing::{error, info, warn};

/// Waits for a commit. It is dropped without an answer if this node loses the leadership.
pub type Ack = local::Sender<()>;

/// The controller, and the epoch in which this node leads.
pub struct ActiveController {
    controller: Controller<Ack>,
    pub epoch: LeaderEpoch,
}

impl ActiveController {
    /// The image with all decisions, committed or not.
    pub fn image(&self) -> &Image {
        self.controller.image()
    }
}

/// A committed decision.
pub struct Decided<T> {
    /// Its answer.
    pub response: T,
    /// The offset in the metadata log after its records.
    pub end: Offset,
}

/// Why nothing was decided, or why it is unknown.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Undecided {
    /// Another node is the active controller, or none is.
    #[error("this node is not the active controller")]
    NotController,
    /// Too many decisions wait for their commit.
    #[error("the controller waits for the metadata log")]
    Busy,
    /// The records of the decision are too large to take effect together.
    #[error("the change is too large: it would need more than {} MiB in the metadata log", records::BATCH_BYTES_MAX >> 20)]
    TooLarge,
    /// The disk of the metadata log takes no records.
    #[error(transparent)]
    Disk(AppendError),
}

impl MetadataQuorum {
    /// Makes a decision. Returns once it is committed, with everything that it depends on.
    pub async fn decide<T>(
        &self,
        decide: impl FnOnce(&mut Active) -> Decision<T>,
    ) -> Result<Decided<T>, Undecided> {
        self.0.files.log.takes().map_err(Undecided::Disk)?;
        let (ack, acked) = local::oneshot();
        let mut response = Err(Undecided::NotController);
        let mut effects = Vec::new();
        let began = now();
        let log_end = self.0.raft.borrow().log_end();
        {
            let mut active = self.0.active.borrow_mut();
            let active = active.as_mut().filter(|active| self.leads_in(active.epoch));
            let active = active.ok_or(Undecided::NotController)?;
            if active.controller.is_full() {
                return Err(Undecided::Busy);
            }
            let decide = |active: &mut Active| {
                let decision = decide(active);
                if !fits(&decision, active) {
                    response = Err(Undecided::TooLarge);
                    return Decision { records: Vec::new(), atomic: true, response: ack };
                }
                decision.map(|told| {
                    response = Ok(told);
                    ack
                })
            };
            active.controller.decide(now(), log_end, decide, &mut effects);
        }
        self.perform_decided(effects);
        let response = response?;
        let end = self.0.raft.borrow().log_end();
        acked.await.ok_or(Undecided::NotController)?;
        if end > log_end {
            self.0.counts.commits.add(now(), now().since(began).as_secs_f64() * 1e3);
        }
        Ok(Decided { response, end })
    }

    /// For the simulator: shows the active controller, if this node is one, and how many brokers this node has fenced because
    /// they were silent.
    pub fn show_controller(&self, look: impl FnOnce(&Controller<Ack>, u64)) {
        if let Some(active) = &*self.0.active.borrow() {
            look(&active.controller, self.0.counts.timed_out_brokers.get());
        }
    }

    /// Notes a heartbeat that could not be decided. Its broker must not be fenced because this controller is busy or has no space.
    pub fn heard(&self, heartbeat: &Heartbeat) {
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            active.controller.heard(now(), heartbeat);
        }
    }

    /// Notes that a request of a broker came on this connection.
    pub fn connected(&self, connection: ConnectionId, broker: ConnectedBroker) {
        if let Some(active) = &mut *self.0.active.borrow_mut()
            && active.controller.connected(connection, broker)
        {
            self.0.wake.notify_all(); // Another broker may have to be fenced soon.
        }
    }

    /// Notes to which of its neighbours a broker has no connection.
    pub fn cannot_reach(&self, id: NodeId, epoch: i64, brokers: Vec<NodeId>) {
        if let Some(active) = &mut *self.0.active.borrow_mut()
            && active.controller.cannot_reach(id, epoch, brokers)
        {
            self.0.wake.notify_all(); // One of them may have to be fenced.
        }
    }

    /// Notes which voters a broker reaches.
    pub fn reaches(&self, id: NodeId, epoch: i64, voters: Option<Vec<NodeId>>) {
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            active.controller.reaches(id, epoch, voters);
        }
    }

    /// Whether this node is the active controller, and `voter` can take its place now.
    pub(crate) fn may_hand_over_to(&self, voter: NodeId) -> bool {
        self.0.active.borrow().as_ref().is_some_and(|it| it.controller.may_hand_over_to(voter))
    }

    /// Notes that another controller refuses connections.
    pub(crate) fn refused(&self, id: NodeId) {
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            active.controller.refused(now(), id);
        }
    }

    /// Notes that this node has closed a connection.
    pub fn closed(&self, connection: ConnectionId) {
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            active.controller.closed(connection);
        }
    }

    /// Notes that a connection has ended, and not by this node.
    pub fn disconnected(&self, connection: ConnectionId) {
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            active.controller.disconnected(now(), connection);
        }
    }

    /// Becomes the active controller once this node leads and knows all that is committed.
    pub(crate) fn activate_if_ready(&self) {
        if self.0.active.borrow().is_some() {
            return;
        }
        let (epoch, end) = {
            let raft = self.0.raft.borrow();
            let Some((epoch, start)) = raft.leading() else { return };
            let end = raft.log_end();
            if end <= start || raft.high_watermark() != Some(end) {
                return;
            }
            (epoch, end)
        };
        let mut effects = Vec::new();
        {
            let applied = self.0.applied.borrow();
            if applied.end != end {
                return;
            }
            let image = applied.image.clone();
            let in_transaction = applied.in_transaction();
            let settings = self.0.controller.clone();
            let min_isr = settings.min_insync_replicas;
            let mut controller = Controller::new(now(), image, in_transaction, end, settings);
            controller.set_leader_changes(applied.leader_changes.clone());
            let (ack, _) = local::oneshot();
            let first = |active: &mut Active| {
                let bootstrap = self.0.bootstrap.clone();
                let begun = activate(active.image(), active.in_transaction(), bootstrap, min_isr);
                begun.map(|()| ack)
            };
            controller.decide(now(), end, first, &mut effects);
            *self.0.active.borrow_mut() = Some(ActiveController { controller, epoch });
        }
        info!(epoch = epoch.0, "this node is the active controller");
        self.perform_decided(effects);
        self.0.leader_changed.notify_all();
    }

    /// This node no longer leads.
    pub(crate) fn deactivate(&self) {
        let Some(active) = self.0.active.take() else { return };
        info!(epoch = active.epoch.0, "this node is no longer the active controller");
        active.controller.resign(&mut Vec::new()); // Dropping the acknowledgements tells who waits.
    }

    /// Everything below `offset` is committed.
    pub(crate) fn decisions_committed(&self, offset: Offset) {
        let mut effects = Vec::new();
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            active.controller.committed(offset, &mut effects);
        }
        self.perform_decided(effects);
    }

    /// Does what is due by the clock.
    pub(crate) fn tick_controller(&self) {
        let mut effects = Vec::new();
        let end = self.0.raft.borrow().log_end();
        if self.0.files.log.takes().is_ok()
            && let Some(active) = &mut *self.0.active.borrow_mut()
            && self.runs_timers_in(active.epoch)
        {
            if let Some(epoch) = self.0.own_broker.get() {
                // Its process runs, or this would not.
                let heartbeat = Heartbeat {
                    id: self.0.controller.node_id,
                    epoch,
                    metadata_offset: self.0.followed.get().plus(-1),
                    want_fence: false,
                    want_shut_down: false,
                    offline_log_dirs: Vec::new(),
                    cordoned_log_dirs: None,
                };
                active.controller.heard(now(), &heartbeat);
            }
            for (broker, why) in active.controller.tick(now(), end, &mut effects) {
                let why = match why {
                    Silence::TimedOut => "it has sent no heartbeat for broker.session.timeout.ms",
                    Silence::Disconnected => {
                        "its connections to the controller and to other brokers have ended (flowstone.broker.disconnect.grace.ms)"
                    }
                };
                warn!("fencing broker {broker}: {why}");
            }
        }
        let counts = &self.0.counts;
        let fenced = || counts.changes.get().of(Cause::BrokerFenced);
        let before = fenced();
        self.perform_decided(effects);
        counts.timed_out_brokers.set(counts.timed_out_brokers.get() + fenced() - before);
    }

    /// Whether this node is the only voter, and no other broker is registered.
    pub(crate) fn is_alone(&self, image: &Image) -> bool {
        self.is_only_voter() && image.brokers.keys().all(|id| *id == self.0.controller.node_id)
    }

    /// A single node writes no idle records, because nobody would notice an idle log. Others may join at any time.
    pub(crate) fn update_idle_interval(&self) {
        if let Some(active) = &mut *self.0.active.borrow_mut() {
            let interval =
                self.0.controller.idle_interval.filter(|_| !self.is_alone(active.image()));
            active.controller.set_idle_interval(interval);
        }
    }

    /// When [`Self::tick_controller`] is due.
    pub(crate) fn controller_deadline(&self) -> flowstone_types::Instant {
        let active = self.0.active.borrow();
        let leads = active.as_ref().filter(|active| self.runs_timers_in(active.epoch));
        leads.map_or(flowstone_types::Instant::NEVER, |active| active.controller.next_deadline())
    }

    fn runs_timers_in(&self, epoch: LeaderEpoch) -> bool {
        self.leads_in(epoch) && !self.0.is_closing.get()
    }

    pub(crate) fn leads_in(&self, epoch: LeaderEpoch) -> bool {
        self.leading_epoch() == Some(epoch)
    }

    fn perform_decided(&self, effects: Vec<Effect<Ack>>) {
        for effect in effects {
            match effect {
                Effect::Append(append) => self.append(&append),
                // The caller may be gone.
                Effect::Answer(ack) => drop(ack.send(())),
                Effect::NotController(ack) => drop(ack),
            }
        }
    }

    fn count(&self, records: &[MetadataRecord]) {
        let brokers = self.0.applied.borrow().image.brokers.len();
        let mut changes = self.0.counts.changes.get();
        for Storm { count, of } in changes.count(now(), records, brokers) {
            warn!(within_a_minute = count, "a storm of {of}");
        }
        self.0.counts.changes.set(changes);
    }

    /// Appends the records of a decision. If that is impossible, this node gives up the leadership: its controller has
    /// already gone on from the decision.
    fn append(&self, append: &Append) {
        let Append { base, records: all, atomic: _, version } = append;
        // An earlier append of the same turn may have ended the leadership.
        let Some(epoch) = self.leading_epoch() else { return };
        self.count(all);
        let batches = match records::batches(all, *version, *base, epoch, wall_clock()) {
            Ok(batches) => batches,
            Err(why) => {
                error!("cannot write a change to the metadata log: {why}");
                return self.tell(Input::Resign(epoch));
            }
        };
        for batch in batches {
            let mut effects = Vec::new();
            let appended = self.0.raft.borrow_mut().append(
                crate::quorum::clocks(),
                epoch,
                batch,
                &mut effects,
            );
            self.queue(effects);
            if let Err(why) = appended {
                error!("cannot append to the metadata log: {why}");
                return self.tell(Input::Resign(epoch));
            }
        }
    }
}

/// Whether the records of a decision can take effect together, if they must.
fn fits<T>(decision: &Decision<T>, active: &Active) -> bool {
    let version = active.image().metadata_version();
    let len = || records::batch_len(&decision.records, version);
    !decision.atomic || len().is_ok_and(|len| len <= records::BATCH_BYTES_MAX)
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::Settings;
    use flowstone_metadata::MetadataVersion;
    use flowstone_metadata::records::NoOpRecord;
    use flowstone_raft::control::{KraftVoter, KraftVoters, VoterEndpoint};
    use flowstone_raft::{ReplicaKey, Retention, Role, Timers};
    use flowstone_runtime::fs;
    use flowstone_runtime::sim::World;
    use flowstone_store::{LogDir, Store, StoreConfig};
    use flowstone_types::Uuid;
    use std::path::Path;

    /// The only voter of a new quorum, once it is the active controller.
    pub async fn only_voter(store: &Store, dir: &LogDir) -> MetadataQuorum {
        let endpoint = VoterEndpoint {
            name: "CONTROLLER".into(),
            host: "c1".into(),
            port: 9093,
            ..VoterEndpoint::default()
        };
        let voter = KraftVoter { voter_id: 1, endpoints: vec![endpoint], ..KraftVoter::default() };
        let settings = Settings {
            cluster_id: "cluster".into(),
            me: ReplicaKey { id: NodeId(1), directory: dir.directory_id() },
            role: Role::Controller,
            dir: dir.path().into(),
            as_voter: voter.clone(),
            static_voters: KraftVoters { voters: vec![voter], ..KraftVoters::default() },
            bootstrap_servers: Vec::new(),
            listener: "CONTROLLER".into(),
            security: flowstone_links::Security::default(),
            auto_join: false,
            timers: Timers::default(),
            retention: Retention::default(),
            controller: flowstone_controller::Settings::new(NodeId(1)),
            bootstrap: Vec::new(),
        };
        let quorum = MetadataQuorum::open(settings, store).await.unwrap();
        quorum.run(Box::new(|_| Box::pin(async {})));
        while !quorum.is_active() {
            quorum.leader_changed().await;
        }
        quorum
    }

    /// One tick fences two brokers, and the leader resigns when it appends the first decision.
    #[test]
    fn a_decision_is_dropped_if_the_leader_has_resigned_in_the_same_turn() {
        let world = World::new(1);
        let control = world.control();
        let machine = world.machine("controller");
        world.boot(machine, 1, |_| async {
            fs::create_dir_all(Path::new("/data")).await.unwrap();
            let dir = LogDir::open("/data", Uuid(1_000)).await.unwrap();
            let store = Store::new(StoreConfig::new(vec![dir.clone()]));
            let quorum = only_voter(&store, &dir).await;
            let base = quorum.0.raft.borrow().log_end();
            let records = vec![NoOpRecord::default().into()];
            let version = MetadataVersion::LATEST;
            quorum.tell(Input::Resign(quorum.leading_epoch().unwrap()));
            assert_eq!(quorum.leading_epoch(), None);
            let second = Append { base, records, atomic: false, version };
            quorum.perform_decided(vec![Effect::Append(second)]);
            assert_eq!(quorum.0.raft.borrow().log_end(), base);
        });
        world.run(async move { control.ended(machine).await });
    }
}
