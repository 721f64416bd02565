//! Carries operations to the share coordinators of other brokers. Those of one group and one kind share a request.

use super::state_messages::{Outcome, StateRequest};
use flowstone_base::refusal::Refusal;
use flowstone_links::{Address, Links, Security};
use flowstone_runtime::{local, spawn};
use flowstone_share::{Key, Operation, Text};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::{
    DeleteShareGroupStateRequest, InitializeShareGroupStateRequest, ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Connections of one shard to one broker. A connection serves one request at a time, and each waits for a commit.
const LANES: usize = 8;
/// Partitions in one request.
const PARTITIONS_MAX: usize = 1000;
/// State batches after which a request takes no further partition. The API table limits a request to 262 144 elements.
const BATCHES_MAX: usize = 100_000;
/// A broker answers within `share.coordinator.write.timeout.ms`, which is 5 s by default.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A broker, a group, and the key of an API.
type Route = (Address, Text, i16);
type Waiting = (PartitionId, Operation, local::Sender<Outcome>);

/// The requests that a shard sends to share coordinators.
pub struct StatePeers {
    lanes: [Links; LANES],
    next_lane: Cell<usize>,
    /// A route is listed while a request is under way. It has at most one operation for each share partition and each client
    /// request.
    queues: RefCell<BTreeMap<Route, VecDeque<Waiting>>>,
}

impl StatePeers {
    /// No connections yet.
    pub fn new(client_id: &str, security: &Security) -> Rc<Self> {
        let lanes = std::array::from_fn(|_| Links::new(client_id, security));
        Rc::new(Self { lanes, next_lane: Cell::new(0), queues: RefCell::default() })
    }

    /// Sends an operation with the next request to this broker.
    pub async fn ask(self: &Rc<Self>, to: Address, key: &Key, operation: Operation) -> Outcome {
        let send = match operation {
            Operation::Initialize { .. } => Self::send::<InitializeShareGroupStateRequest>,
            Operation::Read { .. } => Self::send::<ReadShareGroupStateRequest>,
            Operation::Write { .. } => Self::send::<WriteShareGroupStateRequest>,
            Operation::Delete => Self::send::<DeleteShareGroupStateRequest>,
            Operation::Summary => Self::send::<ReadShareGroupStateSummaryRequest>,
        };
        let (sender, outcome) = local::oneshot();
        send(self, to, &key.group, (key.partition, operation, sender));
        outcome.await.unwrap_or_else(|| Err(ErrorCode::CoordinatorNotAvailable.into()))
    }

    fn send<R: StateRequest + 'static>(
        self: &Rc<Self>,
        to: Address,
        group: &Text,
        waiting: Waiting,
    ) {
        let route = (to, Text::clone(group), R::KEY);
        let is_idle = !self.queues.borrow().contains_key(&route);
        self.queues.borrow_mut().entry(route.clone()).or_default().push_back(waiting);
        if is_idle {
            spawn(Rc::clone(self).drain::<R>(route));
        }
    }

    async fn drain<R: StateRequest>(self: Rc<Self>, route: Route) {
        let (to, group, _) = &route;
        loop {
            let (mut operations, mut senders, mut batches) = (Vec::new(), BTreeMap::new(), 0);
            {
                let mut queues = self.queues.borrow_mut();
                let queue = queues.get_mut(&route).expect("only this task removes it");
                while senders.len() < PARTITIONS_MAX
                    && batches < BATCHES_MAX
                    && let Some((id, operation, sender)) =
                        queue.pop_front_if(|(id, ..)| !senders.contains_key(id))
                {
                    if let Operation::Write { update, .. } = &operation {
                        batches += update.batches.len();
                    }
                    operations.push((id, operation));
                    senders.insert(id, sender);
                }
                if senders.is_empty() {
                    queues.remove(&route);
                    return;
                }
            }
            // Kafka takes each topic once.
            operations.sort_by_key(|(id, _)| *id);
            let lane = &self.lanes[self.next_lane.replace((self.next_lane.get() + 1) % LANES)];
            match lane.to(to).call(&R::pack(group, operations), CALL_TIMEOUT).await {
                Ok(response) => {
                    for (id, outcome) in R::outcomes(response) {
                        drop(senders.remove(&id).map(|sender| sender.send(outcome)));
                    }
                }
                Err(why) => {
                    // The broker may have left or moved.
                    lane.retain(|address| address != to);
                    let why = Refusal::new(ErrorCode::CoordinatorNotAvailable, why.to_string());
                    for sender in senders.into_values() {
                        drop(sender.send(Err(why.clone())));
                    }
                }
            }
        }
    }
}
