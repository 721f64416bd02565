//! The acknowledgement of a produce, with the times and the cause of its wait.
//!
//! The replies of a connection are awaited in order, so a produce may see its acknowledgement late. The times are therefore taken
//! when the acknowledgement is sent.

use crate::causes::{Cause, EXAMINED_NANOS_MIN};
use flowstone_partition::{NotCommitted, Replica, Role};
use flowstone_runtime::{local, turn_began};
use flowstone_store::Log;
use flowstone_types::{Instant, NodeId, Offset};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};

/// The most commits of the leader that are remembered until the followers have their records.
/// Further commits count as part of the last one.
const FLUSHES_MAX: usize = 16;

type Outcome = Result<(), NotCommitted>;

/// The sending end of a produce's acknowledgement. It is told whether the records are as safe as
/// the producer wants.
pub struct Ack {
    sender: local::Sender<(Outcome, Option<CommitWait>)>,
    wanted: Wanted,
}

/// What a produce waits for: `Ok` once its records are as safe as its producer wants, `Err` if they may never be.
pub struct Acknowledged {
    receiver: local::Receiver<(Outcome, Option<CommitWait>)>,
    wanted: Wanted,
    /// The replica that the produce waits for. `None` for a stand-in.
    awaited: Option<Weak<dyn Awaited>>,
    wait: Option<CommitWait>,
}

/// A produce's wait for the records below `end`.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    end: Offset,
    since: Instant,
}

/// The replica that a produce waits for.
pub(super) trait Awaited {
    /// Explains a wait that ends now.
    fn commit_wait(&self, wanted: Wanted) -> CommitWait;
}

/// How the records of a produce have waited since their append.
#[derive(Clone, Copy, Debug)]
pub struct CommitWait {
    /// When the records were appended.
    pub began: Instant,
    /// When the records were durable on the leader. It equals `ended` if they were not durable by
    /// then.
    pub durable: Instant,
    /// When the wait ended.
    pub ended: Instant,
    /// The cause of the longer part of the wait, which is the part before or after `durable`.
    pub cause: Cause,
}

/// What a leader remembers in order to explain a wait.
#[derive(Default)]
pub(super) struct Replication {
    /// The durable ends above the high watermark, each with the time at which it was reached.
    flushes: VecDeque<(Offset, Instant)>,
    /// After the last fetch of any follower: the in-sync follower with the fewest records, and their end.
    last_follower: Option<(NodeId, Offset)>,
}

impl Ack {
    /// The wait for the records below `end`, which begins now.
    pub(super) fn new(awaited: Option<Weak<dyn Awaited>>, end: Offset) -> (Self, Acknowledged) {
        let (sender, receiver) = local::oneshot();
        let wanted = Wanted { end, since: turn_began() };
        (Self { sender, wanted }, Acknowledged { receiver, wanted, awaited, wait: None })
    }

    /// Stands in for a produce that waits on the shard from which its partition has moved.
    pub fn stand_in() -> (Self, Acknowledged) {
        Self::new(None, Offset::ZERO)
    }

    /// Passes on the outcome of a stand-in.
    pub fn forward(self, outcome: Outcome) {
        let _ = self.sender.send((outcome, None)); // The client may be gone.
    }

    /// Ends the wait. The receiver may be gone, but the append is done anyway.
    pub(super) fn send(self, outcome: Outcome, awaited: &impl Awaited) {
        let _ = self.sender.send((outcome, Some(awaited.commit_wait(self.wanted))));
    }
}

impl Acknowledged {
    /// The wait until the acknowledgement, or until now.
    #[inline]
    pub fn wait(&self) -> CommitWait {
        self.wait.unwrap_or_else(|| self.wait_so_far())
    }

    #[cold]
    fn wait_so_far(&self) -> CommitWait {
        let began = self.wanted.since;
        let ended = turn_began();
        let moved = CommitWait { began, durable: ended, ended, cause: Cause::Move };
        self.awaited
            .as_ref()
            .and_then(Weak::upgrade)
            .map_or(moved, |it| it.commit_wait(self.wanted))
    }
}

impl Future for Acknowledged {
    /// `None` if the partition has ended without an outcome.
    type Output = Option<Outcome>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Outcome>> {
        let received = ready!(Pin::new(&mut self.receiver).poll(context));
        self.wait = received.and_then(|(_, wait)| wait);
        Poll::Ready(received.map(|(outcome, _)| outcome))
    }
}

impl Replication {
    /// Notes that the records below `end` are durable now.
    pub fn flushed<A, W>(&mut self, replica: &Replica<A, W>, end: Offset) {
        if !has_followers(replica) {
            self.flushes.clear();
            return;
        }
        while self.flushes.pop_front_if(|(it, _)| *it <= replica.high_watermark()).is_some() {}
        let at = match self.flushes.len() {
            FLUSHES_MAX => self.flushes.pop_back().map(|(_, at)| at),
            _ => None,
        };
        self.flushes.push_back((end, at.unwrap_or_else(turn_began)));
    }

    /// Notes that the replica has taken the fetch of a follower. The next acknowledgement waits for the follower that is last now.
    pub fn fetched<A, W>(&mut self, replica: &Replica<A, W>) {
        let Role::Leader(leader) = replica.role() else { return };
        let in_sync =
            leader.followers().iter().filter(|it| leader.isr().is_maximal_member(it.node));
        let ends = in_sync.map(|it| (it.node, it.end().unwrap_or(Offset::ZERO)));
        self.last_follower = ends.min_by_key(|(_, end)| *end);
    }

    /// Explains a wait that ends now. A partition that has left this shard has no `log`.
    pub fn commit_wait<A, W>(
        &self,
        replica: &Replica<A, W>,
        log: Option<Rc<Log>>,
        wanted: Wanted,
    ) -> CommitWait {
        let Wanted { end, since: began } = wanted;
        let ended = turn_began();
        let durable = match self.flushes.iter().find(|(flushed, _)| *flushed >= end) {
            Some((_, at)) => began.max(*at),
            // The produce is a retry of records that were durable before this broker led.
            None if has_followers(replica) && replica.log().durable >= end => began,
            None => ended,
        };
        let is_examined = ended.0 - began.0 >= EXAMINED_NANOS_MIN;
        let cause = if ended.0 - durable.0 > durable.0 - began.0 {
            let follower = self.last_follower.filter(|(_, has)| *has < end);
            Cause::Follower(follower.map(|(node, _)| node))
        } else if let Some(log) = log {
            let is_roll =
                is_examined && log.rolled_between(began, durable) * 2 > durable.since(began);
            let dir = log.dir_index() as u16;
            match is_roll {
                true if log.was_last_roll_first() => Cause::NewLog,
                true => Cause::Roll(dir),
                false => Cause::Write(dir),
            }
        } else {
            Cause::Move
        };
        let cause = if is_examined { cause.unless_stalled(began, ended) } else { cause };
        CommitWait { began, durable, ended, cause }
    }
}

/// Whether the replica leads, and has followers.
#[inline]
pub(super) fn has_followers<A, W>(replica: &Replica<A, W>) -> bool {
    matches!(replica.role(), Role::Leader(leader) if !leader.followers().is_empty())
}
