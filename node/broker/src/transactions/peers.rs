//! Carries verifications and markers to other brokers, those of many transactions in one request.
//!
//! A connection serves one request at a time, and a verification may wait for a marker. So each of the two has its own
//! connections.

use flowstone_links::{Address, Links, Security};
use flowstone_runtime::{local, spawn};
use flowstone_schema::Request;
use flowstone_wire::ErrorCode;
use flowstone_wire::transactions::{
    AddRequest, AddResponse, AddTransaction, MarkerEntry, MarkersRequest, MarkersResponse,
    TopicErrors,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Connections of one shard to one broker, for each kind of request. A slow transaction delays only its own request.
const LANES: usize = 4;
/// Transactions in one request.
const ITEMS_MAX: usize = 1000;
/// Partitions after which a request takes no further transaction.
const PARTITIONS_MAX: usize = 10_000;
/// A broker answers within 5 s, even if a commit takes longer.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The errors of one transaction's partitions, or why there are none.
pub type Outcome = Result<Vec<TopicErrors>, ErrorCode>;

/// The part of a request that is about one transaction.
pub trait Item: Sized + 'static {
    /// The request with several of them.
    type Request: Request;
    /// Finds its part of the response. A request has each key once.
    type Key: Ord;

    /// Its key.
    fn key(&self) -> Self::Key;
    /// The number of its partitions.
    fn partitions(&self) -> usize;
    /// The request with these items.
    fn request(items: Vec<Self>) -> Self::Request;
    /// The parts of a response, or its error.
    fn results(
        response: <Self::Request as Request>::Response,
    ) -> Result<BTreeMap<Self::Key, Vec<TopicErrors>>, ErrorCode>;
}

/// The requests of one kind that a shard sends to other brokers.
pub struct Peers<I: Item> {
    lanes: [Links; LANES],
    queues: RefCell<BTreeMap<Address, Queue<I>>>,
}

/// It has at most one item for each client connection, or for each transaction whose markers are written.
struct Queue<I> {
    waiting: VecDeque<(I, local::Sender<Outcome>)>,
    is_busy: [bool; LANES],
}

impl<I: Item> Peers<I> {
    /// No connections yet.
    pub fn new(client_id: &str, security: &Security) -> Rc<Self> {
        let lanes = std::array::from_fn(|_| Links::new(client_id, security));
        Rc::new(Self { lanes, queues: RefCell::default() })
    }

    /// Sends an item with the next request to this broker.
    pub fn send(self: &Rc<Self>, to: Address, item: I) -> impl Future<Output = Outcome> + use<I> {
        let (sender, outcome) = local::oneshot();
        let mut queues = self.queues.borrow_mut();
        let new = || Queue { waiting: VecDeque::new(), is_busy: [false; LANES] };
        let queue = queues.entry(to.clone()).or_insert_with(new);
        queue.waiting.push_back((item, sender));
        let lane = queue.is_busy.iter().position(|is_busy| !is_busy);
        if let Some(lane) = lane {
            queue.is_busy[lane] = true;
        }
        drop(queues);
        if let Some(lane) = lane {
            spawn(Rc::clone(self).drain(to, lane));
        }
        async { outcome.await.unwrap_or(Err(ErrorCode::NetworkException)) }
    }

    async fn drain(self: Rc<Self>, to: Address, lane: usize) {
        loop {
            let (items, senders) = self.take(&to, lane);
            if items.is_empty() {
                return;
            }
            let response = self.lanes[lane].to(&to).call(&I::request(items), CALL_TIMEOUT).await;
            let response = response.map_err(|why| {
                tracing::debug!("a request for transactions failed: {why}");
                // The broker may have left or moved.
                self.lanes[lane].retain(|address| *address != to);
                ErrorCode::NetworkException
            });
            let mut results = response.and_then(I::results);
            for (key, sender) in senders {
                let outcome = match &mut results {
                    Ok(results) => results.remove(&key).ok_or(ErrorCode::NetworkException),
                    Err(code) => Err(*code),
                };
                drop(sender.send(outcome));
            }
        }
    }

    /// The items of the next request. Without any, the lane is free again.
    fn take(
        &self,
        to: &Address,
        lane: usize,
    ) -> (Vec<I>, BTreeMap<I::Key, local::Sender<Outcome>>) {
        let mut queues = self.queues.borrow_mut();
        let queue = queues.get_mut(to).expect("a busy lane has its queue");
        let (mut items, mut senders, mut partitions) = (Vec::new(), BTreeMap::new(), 0);
        while items.len() < ITEMS_MAX
            && partitions < PARTITIONS_MAX
            && let Some((item, sender)) =
                queue.waiting.pop_front_if(|(item, _)| !senders.contains_key(&item.key()))
        {
            partitions += item.partitions();
            senders.insert(item.key(), sender);
            items.push(item);
        }
        queue.is_busy[lane] = !items.is_empty();
        if !queue.is_busy.contains(&true) {
            queues.remove(to);
        }
        (items, senders)
    }
}

/// The error codes in an outcome, by topic and partition.
pub struct Codes<'a>(Result<BTreeMap<(&'a str, i32), i16>, ErrorCode>);

impl<'a> Codes<'a> {
    /// Indexes an outcome.
    pub fn of(outcome: &'a Outcome) -> Self {
        let of_topic = |topic: &'a TopicErrors| {
            topic.partitions.iter().map(|one| ((topic.name.as_str(), one.index), one.error_code))
        };
        let topics = outcome.as_ref().map_err(|code| *code);
        Self(topics.map(|topics| topics.iter().flat_map(of_topic).collect()))
    }

    /// The result of one partition. A partition that the response leaves out has failed.
    pub fn result(&self, topic: &str, index: i32) -> Result<(), ErrorCode> {
        let codes = self.0.as_ref().map_err(|code| *code)?;
        check(*codes.get(&(topic, index)).ok_or(ErrorCode::NetworkException)?)
    }
}

fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_number(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}

impl Item for AddTransaction {
    type Request = AddRequest;
    type Key = String;

    fn key(&self) -> String {
        self.transactional_id.clone()
    }

    fn partitions(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    fn request(transactions: Vec<Self>) -> AddRequest {
        AddRequest { transactions, ..AddRequest::default() }
    }

    fn results(response: AddResponse) -> Result<BTreeMap<String, Vec<TopicErrors>>, ErrorCode> {
        check(response.error_code)?;
        Ok(response.results.into_iter().map(|one| (one.transactional_id, one.topics)).collect())
    }
}

impl Item for MarkerEntry {
    type Request = MarkersRequest;
    type Key = i64;

    fn key(&self) -> i64 {
        self.producer_id
    }

    fn partitions(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    fn request(markers: Vec<Self>) -> MarkersRequest {
        MarkersRequest { markers, ..MarkersRequest::default() }
    }

    fn results(response: MarkersResponse) -> Result<BTreeMap<i64, Vec<TopicErrors>>, ErrorCode> {
        Ok(response.results.into_iter().map(|one| (one.producer_id, one.topics)).collect())
    }
}
