//! Gathers offset commits, so that one write and one fetch of each follower replicate many of them.
//!
//! A consumer that commits after each poll causes as many replicated writes as the records do. So
//! while records are produced, its commits wait for the shard's next *round*, which passes all
//! waiting commits to their coordinators at once. Commits of a client that waits for each response
//! are not delayed; `CommitPace` detects such clients.
//!
//! Invariant: the coordinators get the commits in the order of their arrival. So a commit that may
//! not wait starts a round at once, which includes the waiting commits.

use super::runtime::Coordinators;
use flowstone_coordinators::{Answer, Groups, Request};
use flowstone_runtime::local::{self, oneshot};
use flowstone_runtime::{now, sleep_until, spawn};
use flowstone_state_memory::Sender;
use flowstone_types::{Instant, PartitionId};
use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// The time from one round to the next: at most 100 rounds a second. So from 1,000 produces a
/// second on, the rounds add at most a tenth to the followers' fetches.
const INTERVAL: Duration = Duration::from_millis(10);
/// A round starts early once this many commits wait. One connection may have twice as many in
/// flight, so the rounds do not limit its rate.
const WAITING_MAX: usize = 32;

/// The future of a coordinator's answer.
pub type Coming = Pin<Box<dyn Future<Output = Answer>>>;

/// An offset commit on its way to the coordinator. `id` is its partition of `__consumer_offsets`.
pub struct Commit {
    pub id: PartitionId,
    pub request: Request,
    pub sender: Sender,
    /// Whether the commit may wait for the next round.
    pub may_wait: bool,
}

/// The rounds of one shard.
pub struct CommitRounds {
    groups: Rc<Coordinators<Groups>>,
    /// The commits of the next round.
    waiting: RefCell<Vec<(Commit, local::Sender<Coming>)>>,
    /// When the last round began.
    began: Cell<Instant>,
}

impl CommitRounds {
    /// The rounds for these coordinators.
    pub fn new(groups: Rc<Coordinators<Groups>>) -> Self {
        Self { groups, waiting: RefCell::default(), began: Cell::default() }
    }

    /// Gives a commit to its coordinator, now or with the next round.
    pub fn commit(self: &Rc<Self>, commit: Commit) -> Coming {
        let began = self.began.get();
        let due = began.after(INTERVAL);
        let waiting = self.waiting.borrow().len();
        if !commit.may_wait || waiting >= WAITING_MAX || now() >= due {
            self.begin_round();
            return self.ask(commit);
        }
        if waiting == 0 {
            let rounds = Rc::clone(self);
            spawn(async move {
                sleep_until(due).await;
                // If `began` has changed, an early round has already passed these commits on.
                if rounds.began.get() == began {
                    rounds.begin_round();
                }
            });
        }
        let (asked, coming) = oneshot();
        self.waiting.borrow_mut().push((commit, asked));
        Box::pin(async { coming.await.expect("each commit is in a round").await })
    }

    fn begin_round(&self) {
        self.began.set(now());
        for (commit, asked) in self.waiting.take() {
            // The connection may have closed. The offset commit takes effect anyway.
            drop(asked.send(self.ask(commit)));
        }
    }

    fn ask(&self, Commit { id, request, sender, .. }: Commit) -> Coming {
        Box::pin(self.groups.ask(id, request, sender))
    }
}
