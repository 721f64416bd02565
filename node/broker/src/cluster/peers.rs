//! Carries small calls to other brokers, many in one request.
//!
//! A connection serves one request at a time, and one kind of call may wait for another. So each kind has its own connections.

use flowstone_links::{Address, CallError, Link, Links, Security};
use flowstone_runtime::{local, spawn};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Calls in one request.
const CALLS_MAX: usize = 1000;
/// By default, a broker answers within 5 s, even if a commit takes longer.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// One part of a request.
pub trait Call: Sized + 'static {
    /// Connections of one shard to one broker.
    const CONNECTIONS: usize;
    /// Requests of one class that are under way to one broker. With one, the calls keep their order.
    const REQUESTS_AT_ONCE: usize;
    /// The sum of [`Self::elements`] after which a request takes no further call.
    const ELEMENTS_MAX: usize;
    /// Only calls of the same class share a request.
    type Class: Ord + Clone;
    /// Finds its part of the response. A request has each key once.
    type Key: Ord;
    /// Its part of the response.
    type Outcome;

    /// Its class.
    fn class(&self) -> Self::Class;
    /// Its key.
    fn key(&self) -> Self::Key;
    /// The array elements that it adds to a request.
    fn elements(&self) -> usize;
    /// Sends one request with these calls.
    fn exchange(link: &Link, calls: Vec<Self>) -> impl Future<Output = Exchanged<Self>>;
    /// The outcome of a call that got no response.
    fn unanswered(why: &str) -> Self::Outcome;
}

/// The parts of a response.
pub type Exchanged<C> = Result<Vec<(<C as Call>::Key, <C as Call>::Outcome)>, CallError>;
type Callers<C> = BTreeMap<<C as Call>::Key, local::Sender<<C as Call>::Outcome>>;

/// The calls of one kind that a shard sends to other brokers.
pub struct Peers<C: Call> {
    connections: Vec<Links>,
    /// A broker is listed while a request to it is under way.
    busy: RefCell<BTreeMap<Address, Peer<C>>>,
}

struct Peer<C: Call> {
    /// The requests under way on each connection.
    requests: Vec<usize>,
    queues: BTreeMap<C::Class, Queue<C>>,
}

/// It has at most one call for each client request, each transaction that ends, and each share partition.
struct Queue<C: Call> {
    waiting: VecDeque<(C, local::Sender<C::Outcome>)>,
    tasks: usize,
}

impl<C: Call> Peers<C> {
    /// No connections yet.
    pub fn new(client_id: &str, security: &Security) -> Rc<Self> {
        let connections = (0..C::CONNECTIONS).map(|_| Links::new(client_id, security)).collect();
        Rc::new(Self { connections, busy: RefCell::default() })
    }

    /// Sends a call with the next request to this broker.
    pub fn send(
        self: &Rc<Self>,
        to: Address,
        call: C,
    ) -> impl Future<Output = C::Outcome> + use<C> {
        let (caller, outcome) = local::oneshot();
        let class = call.class();
        let mut busy = self.busy.borrow_mut();
        let idle = || Peer { requests: vec![0; C::CONNECTIONS], queues: BTreeMap::new() };
        let queue = busy.entry(to.clone()).or_insert_with(idle).queues.entry(class.clone());
        let queue = queue.or_insert_with(|| Queue { waiting: VecDeque::new(), tasks: 0 });
        queue.waiting.push_back((call, caller));
        if queue.tasks < C::REQUESTS_AT_ONCE {
            queue.tasks += 1;
            drop(busy);
            spawn(Rc::clone(self).drain(to, class));
        }
        async { outcome.await.unwrap_or_else(|| C::unanswered("the response is incomplete")) }
    }

    async fn drain(self: Rc<Self>, to: Address, class: C::Class) {
        while let Some((connection, calls, mut callers)) = self.take(&to, &class) {
            let links = &self.connections[connection];
            match C::exchange(&links.to(&to), calls).await {
                Ok(outcomes) => {
                    for (key, outcome) in outcomes {
                        drop(callers.remove(&key).map(|caller| caller.send(outcome)));
                    }
                }
                Err(why) => {
                    let why = why.to_string();
                    tracing::debug!("a request to another broker failed: {why}");
                    // The broker may have left or moved.
                    links.retain(|address| *address != to);
                    for caller in callers.into_values() {
                        drop(caller.send(C::unanswered(&why)));
                    }
                }
            }
            self.busy.borrow_mut().get_mut(&to).expect("it has a task").requests[connection] -= 1;
        }
    }

    /// The least busy connection, and the calls of the next request. Without calls, the task must end.
    fn take(&self, to: &Address, class: &C::Class) -> Option<(usize, Vec<C>, Callers<C>)> {
        let mut busy = self.busy.borrow_mut();
        let peer = busy.get_mut(to).expect("it has a task");
        let queue = peer.queues.get_mut(class).expect("it has a task");
        let mut calls = Vec::new();
        let mut callers = BTreeMap::new();
        let mut elements = 0;
        while calls.len() < CALLS_MAX
            && elements < C::ELEMENTS_MAX
            && let Some((call, caller)) =
                queue.waiting.pop_front_if(|(call, _)| !callers.contains_key(&call.key()))
        {
            elements += call.elements();
            callers.insert(call.key(), caller);
            calls.push(call);
        }
        if calls.is_empty() {
            queue.tasks -= 1;
            if queue.tasks == 0 {
                peer.queues.remove(class);
            }
            if peer.queues.is_empty() {
                busy.remove(to);
            }
            return None;
        }
        let connection =
            (0..C::CONNECTIONS).min_by_key(|at| peer.requests[*at]).expect("there is one");
        peer.requests[connection] += 1;
        Some((connection, calls, callers))
    }
}
