//! What an active controller knows about its brokers that is not in the log: when the last heartbeat came, which
//! connections they have, and how far each broker has read the log.
//!
//! Separate because it ends with the leadership. A new controller gives every broker a full session timeout.
//!
//! Invariants:
//!
//! - There is one session for each registered broker, with its current epoch.
//! - A broker is given up before its session times out only if all its connections have ended, and neither by this node nor
//!   together with those of other brokers; or if it was a controller, too, and refuses connections. Another broker must have
//!   been heard of since: otherwise the network may be at fault, or this node.
//! - A broker is fenced before its session times out only if its [`neighbours`] have lost their connections to it too. A broker
//!   that only this node cannot reach goes on leading, and would lose what it acknowledges.
//! - So a paused process and a machine without power have their whole session. A machine that does not hear this one has a
//!   part of it: it closes its connections when answers do not come.

use crate::active::Settings;
use crate::health::MetadataProgress;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_metadata::Image;
use flowstone_metadata::records::RegisterBrokerRecord;
use flowstone_types::{Instant, NodeId, Offset};

/// How long this controller waits for the first heartbeat of a fenced broker: two intervals of
/// `broker.heartbeat.interval.ms`. Until then, another process cannot register with its id.
const FIRST_HEARTBEAT: Duration = Duration::from_secs(4);

/// How long a new controller waits for a broker before refused connections count. Living brokers look for the new controller
/// at once. This is less than the pause before it tells a voter again that it leads.
const FINDS_CONTROLLER: Duration = Duration::from_millis(800);

/// How long a new controller lets registrations wait for silent brokers. It is half of
/// `initial.broker.registration.timeout.ms`.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// An open connection to this controller. The shell chooses the number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ConnectionId(pub u64);

/// The broker that uses a connection, as its requests say.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectedBroker {
    /// The broker.
    pub id: NodeId,
    /// The broker epoch.
    pub epoch: i64,
    /// Whether the request was a fetch of the metadata log. Only brokers that connect again at once after they have lost a
    /// connection put their epoch into it. Those of Apache Kafka do not.
    pub fetches: bool,
}

/// The brokers that watch `id`, and that `id` watches: the active brokers with the next lower and the next higher id, in a ring.
/// Each keeps a connection to the other, and its heartbeats say if that connection is lost.
pub fn neighbours(image: &Image, id: NodeId) -> Vec<NodeId> {
    let ring = || {
        let ids = image.brokers.range(id..).chain(image.brokers.range(..id)).map(|(id, _)| *id);
        ids.filter(|other| *other != id && image.is_active(*other))
    };
    let mut both: Vec<NodeId> = ring().next().into_iter().chain(ring().next_back()).collect();
    both.dedup();
    both
}

/// Why the controller fences a broker that has not asked for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Silence {
    /// No heartbeat has come for `broker.session.timeout.ms`.
    TimedOut,
    /// Its connections to this controller and to its [`neighbours`] have ended.
    Disconnected,
}

#[derive(Clone, Debug)]
pub(crate) struct Session {
    epoch: i64,
    /// When the last heartbeat came.
    heard: Instant,
    /// When the process counts as ended, if nothing is heard of it before. It has lost its last connection, or this controller
    /// has had no heartbeat of it yet.
    given_up: Option<Instant>,
    /// When its last connection ended. It may have come back since.
    lost: Option<Instant>,
    /// Whether it is given up as soon as another broker is heard of.
    is_missed: bool,
    /// Whether the broker connects again at once after it has lost a connection.
    returns: bool,
    /// The neighbours to which it has no connection, by its last heartbeat.
    unreachable: Vec<NodeId>,
    /// When its next process last asked to register, and was told to wait. That extends the session.
    successor_asked: Option<Instant>,
    /// Whether it was told to shut down now.
    stops: bool,
    /// How far the broker has applied the metadata log.
    pub metadata: MetadataProgress,
    /// The voters that have just answered the broker. `None` if its heartbeats never say that.
    pub reached_voters: Option<Vec<NodeId>>,
    /// An offset at or after its registration. The broker can be unfenced once it has read up to here.
    pub registered_at: Offset,
    /// The offset that all active brokers must have read before it may shut down.
    pub shutdown_offset: Option<Offset>,
}

impl Session {
    /// The session of a broker that has sent no heartbeat yet.
    fn new(epoch: i64, registered_at: Offset, now: Instant) -> Self {
        Self {
            epoch,
            heard: now,
            given_up: Some(now.after(FIRST_HEARTBEAT)),
            lost: None,
            is_missed: false,
            returns: false,
            unreachable: Vec::new(),
            successor_asked: None,
            stops: false,
            metadata: MetadataProgress::UNKNOWN,
            reached_voters: Some(Vec::new()),
            registered_at,
            shutdown_offset: None,
        }
    }

    /// Only its session timeout counts now.
    const fn comes_back(&mut self) {
        self.given_up = None;
        self.is_missed = false;
    }
}

/// The sessions of all registered brokers.
#[derive(Clone, Debug)]
pub(crate) struct Sessions {
    brokers: BTreeMap<NodeId, Session>,
    /// The open connections of brokers, with the broker epoch of their last request.
    connections: BTreeMap<ConnectionId, (NodeId, i64)>,
}

impl Sessions {
    /// The sessions for a new active controller. `image` has the whole log, which ends before `end`.
    pub fn new(image: &Image, end: Offset, now: Instant) -> Self {
        let last = Offset(end.0 - 1);
        let session = |broker: &RegisterBrokerRecord| Session {
            given_up: broker.fenced.then(|| now.after(FIRST_HEARTBEAT)),
            shutdown_offset: broker.in_controlled_shutdown.then_some(last),
            ..Session::new(broker.broker_epoch, last, now)
        };
        let brokers = image.brokers.iter().map(|(id, broker)| (*id, session(broker)));
        Self { brokers: brokers.collect(), connections: BTreeMap::new() }
    }

    /// A broker's registration was written at `offset`.
    pub fn registered(&mut self, id: NodeId, epoch: i64, offset: Offset, now: Instant) {
        let known = self.brokers.remove(&id).filter(|known| known.epoch == epoch);
        let known = known.unwrap_or_else(|| Session::new(epoch, offset, now));
        let session = Session {
            heard: now,
            stops: false,
            metadata: MetadataProgress::UNKNOWN,
            registered_at: offset,
            ..known
        };
        self.brokers.insert(id, session);
    }

    pub fn ended(&mut self, id: NodeId) {
        self.brokers.remove(&id);
    }

    pub fn get(&self, id: NodeId) -> Option<&Session> {
        self.brokers.get(&id)
    }

    /// Notes a heartbeat of a registered broker. Everything below `committed_end` is committed.
    pub fn heard(
        &mut self,
        id: NodeId,
        metadata_offset: Offset,
        committed_end: Offset,
        now: Instant,
    ) {
        let session = self.brokers.get_mut(&id).expect("a registered broker has a session");
        session.heard = session.heard.max(now);
        session.comes_back();
        session.stops = false;
        session.metadata.report(metadata_offset, committed_end, now);
    }

    /// This controller has not run for `time`.
    pub fn stood_still(&mut self, time: Duration) {
        self.brokers.values_mut().for_each(|session| session.metadata.excuse(time));
    }

    /// Notes that a broker may shut down once all others have read up to `offset`. Later calls count only if partitions
    /// of the broker have moved.
    pub fn shuts_down(&mut self, id: NodeId, offset: Offset, has_moved: bool) {
        let session = self.brokers.get_mut(&id).expect("a registered broker has a session");
        if has_moved || session.shutdown_offset.is_none() {
            session.shutdown_offset = Some(offset);
        }
    }

    pub fn fenced(&mut self, id: NodeId) {
        if let Some(session) = self.brokers.get_mut(&id) {
            session.shutdown_offset = None;
        }
    }

    /// Notes that a broker was told to shut down now.
    pub fn told_to_shut_down(&mut self, id: NodeId) {
        let session = self.brokers.get_mut(&id).expect("a registered broker has a session");
        session.stops = true;
    }

    /// Notes that a request of `broker` came on this connection. It shows that the network works: other brokers whose
    /// connections have ended have `grace` to connect again. Returns whether there are any.
    pub fn connected(
        &mut self,
        connection: ConnectionId,
        broker: ConnectedBroker,
        grace: Duration,
    ) -> bool {
        self.connections.insert(connection, (broker.id, broker.epoch));
        let Some(session) = self.of(broker.id, broker.epoch) else { return false };
        session.comes_back();
        session.returns |= broker.fetches;
        let mut any = false;
        for missed in self.brokers.values_mut().filter(|session| session.is_missed) {
            missed.is_missed = false;
            missed.given_up = missed.lost.map(|at| at.after(grace));
            any = true;
        }
        any
    }

    /// Notes to which neighbours a broker has no connection. Returns whether that has changed.
    pub fn cannot_reach(&mut self, id: NodeId, epoch: i64, brokers: Vec<NodeId>) -> bool {
        let Some(session) = self.of(id, epoch) else { return false };
        core::mem::replace(&mut session.unreachable, brokers) != session.unreachable
    }

    /// Notes which voters a broker reaches.
    pub fn reaches(&mut self, id: NodeId, epoch: i64, voters: Option<Vec<NodeId>>) {
        if let Some(session) = self.of(id, epoch) {
            session.reached_voters = voters;
        }
    }

    /// Whether all neighbours have lost the broker. A connection that the broker itself has reported as lost does not count: the
    /// network has ended it, and not the end of the process.
    fn is_lost_to_neighbours(&self, image: &Image, id: NodeId) -> bool {
        let has_lost = |one: NodeId, other: NodeId| {
            self.brokers.get(&one).is_some_and(|session| session.unreachable.contains(&other))
        };
        neighbours(image, id).into_iter().all(|other| has_lost(other, id) && !has_lost(id, other))
    }

    /// Notes that this node has closed a connection.
    pub fn closed(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
    }

    /// Notes that a connection has ended, and not by this node. If it was the last one of a broker that connects again at
    /// once, this broker is missed, unless others have lost theirs within `grace`. A broker without a heartbeat to this
    /// controller may have connections that are not known yet.
    pub fn disconnected(&mut self, connection: ConnectionId, now: Instant, grace: Duration) {
        let Some((id, epoch)) = self.connections.remove(&connection) else { return };
        if self.connections.values().any(|other| *other == (id, epoch)) {
            return;
        }
        let Some(session) = self.of(id, epoch) else { return };
        if !session.stops && session.metadata.offset >= Offset::ZERO {
            let returns = session.returns;
            self.lost(id, returns, now, grace);
        }
    }

    /// Notes that a node refuses connections, which was a broker and a controller. This counts once, and only if the broker has
    /// not been heard of since this controller leads.
    pub fn refused(&mut self, id: NodeId, now: Instant, grace: Duration) {
        let is_known = self.connections.values().any(|(other, _)| *other == id);
        let is_missing = |session: &Session| {
            session.metadata.offset < Offset::ZERO
                && session.lost.is_none()
                && now.since(session.heard) >= FINDS_CONTROLLER
        };
        if !is_known && self.brokers.get(&id).is_some_and(is_missing) {
            self.lost(id, true, now, grace);
        }
    }

    /// A broker has no connection any more. It is missed, unless others have lost theirs within `grace`.
    fn lost(&mut self, id: NodeId, is_missed: bool, now: Instant, grace: Duration) {
        let session = self.brokers.get_mut(&id).expect("the caller has looked it up");
        session.lost = Some(now);
        session.is_missed = is_missed;
        let just_lost = |session: &Session| session.lost.is_some_and(|at| now.since(at) < grace);
        if self.brokers.values().filter(|session| just_lost(session)).count() > 1 {
            let several = self.brokers.values_mut().filter(|session| just_lost(session));
            several.for_each(Session::comes_back);
        }
    }

    fn of(&mut self, id: NodeId, epoch: i64) -> Option<&mut Session> {
        self.brokers.get_mut(&id).filter(|session| session.epoch == epoch)
    }

    /// When each broker was last heard of, unless it was told to shut down.
    pub fn last_heard(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.brokers.iter().filter(|(_, it)| !it.stops).map(|(id, it)| (*id, it.heard))
    }

    /// Whether the broker's process may be running, so that no other one can register with its id.
    pub fn is_alive(&self, id: NodeId, settings: &Settings, now: Instant) -> bool {
        let alive = |session: &Session| !session.stops && now < ends(session, settings);
        self.brokers.get(&id).is_some_and(alive)
    }

    /// Whether the broker has had no connection for longer than a living one needs to find this controller, and than the grace:
    /// since this one leads, or since its last connection has ended. A bad network looks the same.
    pub fn is_absent(&self, id: NodeId, settings: &Settings, now: Instant) -> bool {
        let since = self.brokers.get(&id).and_then(|session| {
            if session.metadata.offset < Offset::ZERO {
                return Some(session.heard);
            }
            session.lost.filter(|lost| session.returns && *lost >= session.heard)
        });
        since.is_some_and(|since| {
            now.since(since) >= FINDS_CONTROLLER.max(settings.disconnect_grace)
        }) && !self.connections.values().any(|(other, _)| *other == id)
    }

    /// Whether neither the broker nor its next process has been heard of since this controller leads.
    pub fn is_silent(&self, id: NodeId, now: Instant) -> bool {
        self.brokers.get(&id).is_some_and(|session| {
            session.metadata.offset < Offset::ZERO
                && session.successor_asked.is_none()
                && now.since(session.heard) < SILENT_MAX
        })
    }

    /// Notes that the broker's next process must wait with its registration.
    pub fn successor_waits(&mut self, id: NodeId, now: Instant) {
        let session = self.brokers.get_mut(&id).expect("a registered broker has a session");
        session.successor_asked = Some(now);
    }

    /// The unfenced broker whose session ends first, with the time and the reason.
    pub fn next_to_end(
        &self,
        image: &Image,
        settings: &Settings,
    ) -> Option<(Instant, NodeId, Silence)> {
        let unfenced =
            self.brokers.iter().filter(|(id, _)| image.brokers.get(*id).is_some_and(|b| !b.fenced));
        let end = |(id, session): (&NodeId, &Session)| {
            let heard = session.successor_asked.map_or(session.heard, |at| at.max(session.heard));
            let timed_out = heard.after(settings.session_timeout);
            match session.given_up {
                Some(at) if at < timed_out && self.is_lost_to_neighbours(image, *id) => {
                    (at, *id, Silence::Disconnected)
                }
                _ => (timed_out, *id, Silence::TimedOut),
            }
        };
        unfenced.map(end).min_by_key(|(at, id, _)| (*at, *id))
    }

    /// The last offset that all active brokers have read. `None` if no broker is active.
    pub fn lowest_active_offset(&self, image: &Image) -> Option<Offset> {
        let active = self.brokers.iter().filter(|(id, _)| image.is_active(**id));
        active.map(|(_, session)| session.metadata.offset).min()
    }
}

fn ends(session: &Session, settings: &Settings) -> Instant {
    let timed_out = session.heard.after(settings.session_timeout);
    session.given_up.map_or(timed_out, |given_up| given_up.min(timed_out))
}
