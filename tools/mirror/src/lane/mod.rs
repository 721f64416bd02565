//! Copies the partitions that one source broker and one target broker lead, on one connection to each.
//!
//! A lane fetches again while its writes are on their way, until they fill its window. So the round trip to the target
//! does not limit it, and a broker that hangs holds up only its own lanes.

pub(crate) mod batches;
mod fetch;
pub(crate) mod resume;
mod write;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use flowstone_client::{Connection, Error, Network};
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::{TopicName, Uuid, by_topic};

use crate::flow::{Flow, RETRY_AFTER};
use crate::state::{Leaders, Shared};
use crate::tasks::{Tasks, race};

/// Bytes of unanswered writes in all lanes of a process. Each is in memory twice until it is sent, and each lane has a
/// fetch of a quarter of its window: 144 MiB in all.
const WINDOWS_BYTES: usize = 64 << 20;
/// One lane's part of that. The upper limit fills a link of 2.5 Gbit/s with a round trip of 100 ms.
const WINDOW_BYTES_MIN: usize = 512 << 10;
const WINDOW_BYTES_MAX: usize = 32 << 20;
/// A window grows while a fetch is written in this time, and begins again after the second time. On a slow link, the
/// writes of a large window would outlast the timeout of their transaction, and nothing would ever be committed.
const GROWS_WITHIN: Duration = Duration::from_secs(2);
const SHRINKS_AFTER: Duration = Duration::from_secs(15);
/// A fetch fills this part of the window.
const FETCHES_PER_WINDOW: usize = 4;
/// Unanswered Produce requests of a lane. With so many, the lane does not fetch: the records wait in the source's log,
/// and then share one request.
const REQUESTS_MAX: usize = 32;
/// A lane that is up to date fetches at most once in this time, so that a stream of small batches costs few requests.
const LINGER: Duration = Duration::from_millis(5);
/// A lane is up to date if a fetch brings less than this, and less than half of its limit. The bytes count before
/// the field rules, which may leave little of a full fetch.
const BACKLOG_BYTES_MIN: usize = 512 << 10;
/// The pause of a lane whose partitions are all paused.
const IDLE_FOR: Duration = Duration::from_millis(100);
/// First version of Fetch and Produce that names topics by their id.
const TOPIC_IDS_SINCE: i16 = 13;

/// A lane's connection to the target, which its writes share.
struct Outlet<S> {
    connection: Connection<S>,
    /// Why the connection has ended.
    failure: Cell<Option<Error>>,
    /// The window that the link has proved.
    window: Cell<usize>,
}

/// The window after the `bytes` of one fetch were written in `time`, as the last of `queued` bytes. A full fetch doubles it.
/// So does a full window, because a field rule may leave little of each fetch.
fn next_window(window: usize, bytes: usize, queued: usize, time: Duration) -> usize {
    match time {
        _ if time < GROWS_WITHIN => window.max(2 * queued.max(FETCHES_PER_WINDOW * bytes)),
        _ if time < SHRINKS_AFTER => window,
        _ => WINDOW_BYTES_MIN,
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Returns when no partition has these leaders any more.
    pub(crate) async fn run_lane(&self, leaders: Leaders) {
        let unanswered = Cell::new(0);
        let writes = Tasks::new(REQUESTS_MAX);
        let reading = async {
            loop {
                let result = self.read_and_write(leaders, &writes, &unanswered).await;
                if let Err(error) = &result {
                    self.warn(error);
                    self.change(|state| state.is_stale = true);
                    self.sleep(RETRY_AFTER).await;
                }
                // The writes of a new connection must not overtake those of this one.
                self.until(|_| unanswered.get() == 0).await;
                // The source may come back with another log, so each partition is compared again.
                for partition in self.partitions_of_lane(leaders) {
                    partition.borrow_mut().pause(self.now(), Duration::ZERO);
                }
                if self.partitions_of_lane(leaders).is_empty() {
                    return;
                }
            }
        };
        race(reading, writes.run()).await;
    }

    async fn read_and_write<'a>(
        &'a self,
        leaders: Leaders,
        writes: &Tasks<'a>,
        unanswered: &'a Cell<usize>,
    ) -> Result<(), Error> {
        let address = |side: usize, id| {
            self.state.borrow().addresses[side].get(&id).cloned().ok_or(Error::UnknownBroker(id))
        };
        let connection =
            self.target.connect(&address(1, leaders.1)?, self.config.target.timeout).await?;
        let window = Cell::new(WINDOW_BYTES_MIN);
        let outlet = Rc::new(Outlet { connection, failure: Cell::new(None), window });
        let source =
            self.source.connect(&address(0, leaders.0)?, self.config.source.timeout).await?;
        let mut turn = 0;
        loop {
            let lanes = self.config.all.len() * self.state.borrow().lanes.len().max(1);
            let window = (WINDOWS_BYTES / lanes).min(outlet.window.get());
            let window = window.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
            let has_room = || unanswered.get() < window && !writes.is_full();
            self.until(|_| has_room() && !self.is_stopping()).await;
            if let Some(error) = outlet.failure.take() {
                return Err(error);
            }
            let mut partitions = self.partitions_of_lane(leaders);
            if partitions.is_empty() {
                return Ok(());
            }
            self.resume(&partitions, &source, &outlet.connection).await?;
            partitions.retain(|partition| partition.borrow().is_copied_by(leaders));
            if partitions.is_empty() {
                self.sleep(IDLE_FOR).await;
                continue;
            }
            // A full response leaves out the last partitions, so each must be the first in turn.
            turn = (turn + 1) % partitions.len();
            partitions.rotate_left(turn);
            let limit = window / FETCHES_PER_WINDOW;
            let next_fetch = self.now().after(LINGER);
            let (reads, fetched) = self.fetch(&source, &partitions, limit).await?;
            let admitted = self.admit(reads).await;
            let began = self.now();
            let mut total = 0;
            for write in admitted {
                let outlet = Rc::clone(&outlet);
                let bytes = write.bytes;
                let queued = unanswered.get() + bytes;
                unanswered.set(queued);
                total += bytes;
                writes.push(async move {
                    if let Err(error) = self.write(&outlet.connection, write).await {
                        outlet.failure.set(Some(error));
                    }
                    let time = self.now().since(began);
                    outlet.window.update(|it| next_window(it, total, queued, time));
                    self.change(|_| unanswered.update(|all| all - bytes));
                });
            }
            if fetched < BACKLOG_BYTES_MIN.min(limit / 2) && began < next_fetch {
                self.sleep(next_fetch.since(began)).await;
            }
        }
    }

    fn partitions_of_lane(&self, leaders: Leaders) -> Vec<Shared> {
        self.state.borrow().lanes.get(&leaders).cloned().unwrap_or_default()
    }
}

/// A partition as a response names it: by its topic's name, or by its topic's id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key((TopicName, Uuid), i32);

impl Key {
    pub fn new(version: i16, name: &str, id: Uuid, index: i32) -> Self {
        if version >= TOPIC_IDS_SINCE {
            Self((TopicName::default(), id), index)
        } else {
            Self((flowstone_wire::topic_name(name), Uuid::ZERO), index)
        }
    }
}

pub(crate) fn fetch_request(all: impl IntoIterator<Item = (Key, FetchPartition)>) -> FetchRequest {
    let all = all.into_iter().map(|(Key(topic, index), it)| (topic, it.with_partition(index)));
    FetchRequest::default().with_topics(by_topic(all, |(name, id), partitions| {
        FetchTopic::default().with_topic(name).with_topic_id(id).with_partitions(partitions)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window after many fetches, each of which waits behind a full window. A rule leaves `percent` of a fetch.
    fn settled(bytes_a_second: usize, percent: usize) -> usize {
        (0..100).fold(WINDOW_BYTES_MIN, |window, _| {
            let time = Duration::from_secs_f64(window as f64 / bytes_a_second as f64);
            let bytes = window / FETCHES_PER_WINDOW * percent / 100;
            next_window(window, bytes, window, time).min(WINDOW_BYTES_MAX)
        })
    }

    #[test]
    fn a_window_holds_seconds_of_a_slow_link_and_fills_a_fast_one() {
        for percent in [100, 20] {
            assert_eq!(
                [100_000, 500_000, 20_000_000].map(|rate| settled(rate, percent)),
                [WINDOW_BYTES_MIN, 1 << 20, WINDOW_BYTES_MAX]
            );
        }
        assert_eq!(next_window(WINDOW_BYTES_MAX, 1, 1, SHRINKS_AFTER), WINDOW_BYTES_MIN);
    }
}
