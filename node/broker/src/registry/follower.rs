//! Follows `_schemas`, and publishes its table. One task does that in rounds, from the first use of the registry on.
//!
//! A round reads the log to its end. If requests wait, the round first asks the leader where the committed records end. So the table
//! then has every change that was acknowledged before those requests came.

use super::ids::SeenIds;
use super::leader;
use super::log::{self, Cursor};
use super::state::{HOME_SHARD, Position, Snapshot};
use super::topic::{self, Leader, unavailable};
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_base::refusal::Refusal;
use flowstone_controller::SCHEMAS_TOPIC;
use flowstone_links::Links;
use flowstone_registry::{Compiled, Table};
use flowstone_runtime::{deadline, now, offload, sleep, spawn};
use flowstone_types::{Instant, LeaderEpoch, Offset, Uuid};
use flowstone_wire::ErrorCode;
use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{info, warn};

/// How long a request waits for a current table.
pub const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// A leader change takes less time than this. Failures that last longer are logged.
pub const LEADER_CHANGE_MAX: Duration = Duration::from_secs(2);
/// The pause after a failure.
pub const RETRY: Duration = Duration::from_millis(50);
/// The pause between two rounds that no request waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a round checks whether new metadata has arrived.
const METADATA_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why there is no current table. The cause may pass.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the schema registry cannot read {SCHEMAS_TOPIC} now: {0}")]
pub struct NotCaughtUp(String);

/// The newest table of this node, without a wait. `None` until the log was read to its end.
pub fn table(broker: &Broker) -> Option<Arc<Table>> {
    newest(broker).map(|snapshot| Arc::clone(&snapshot.table))
}

/// Returns a table with everything that was committed before this call. It is empty if the topic does not exist.
pub async fn caught_up(broker: &Rc<Broker>) -> Result<Arc<Table>, NotCaughtUp> {
    Ok(Arc::clone(&catch_up(broker, now().after(CATCH_UP_MAX)).await?.table))
}

/// The compiled schemas of this node.
pub fn compiled(broker: &Broker) -> &Arc<Compiled> {
    &broker.registry().shared.compiled
}

/// The newest snapshot, unless its topic was deleted or created since.
pub fn newest(broker: &Broker) -> Option<Arc<Snapshot>> {
    let snapshot = broker.registry().shared.snapshot().clone()?;
    (snapshot.position.map(|it| it.topic) == topic_id(broker)).then_some(snapshot)
}

fn topic_id(broker: &Broker) -> Option<Uuid> {
    broker.view.image().topics.named(SCHEMAS_TOPIC).map(|topic| topic.id)
}

/// Waits for a round that begins after this call.
pub async fn catch_up(broker: &Rc<Broker>, until: Instant) -> Result<Arc<Snapshot>, NotCaughtUp> {
    broker.call(HOME_SHARD, move |home| await_round(Rc::clone(home), until)).await
}

async fn await_round(home: Rc<Broker>, until: Instant) -> Result<Arc<Snapshot>, NotCaughtUp> {
    let rounds = &home.registry().rounds;
    let shared = &home.registry().shared;
    if !rounds.is_started.replace(true) {
        spawn(Follower::new(&home).run());
    }
    let number = rounds.asked.get() + 1;
    rounds.asked.set(number);
    rounds.awaited_until.set(rounds.awaited_until.get().max(until));
    rounds.wanted.notify_all();
    loop {
        if rounds.answered.get() >= number
            && let Some(snapshot) = shared.snapshot().clone()
        {
            return Ok(snapshot);
        }
        if deadline(until, rounds.ended.notified()).await.is_none() {
            let why = rounds.failure.borrow().clone();
            return Err(NotCaughtUp(
                why.unwrap_or_else(|| "the read has not ended yet".to_owned()),
            ));
        }
    }
}

struct Follower {
    broker: Rc<Broker>,
    /// Its own connections: a write may wait long.
    links: Links,
    /// The topic that the table is of.
    topic: Option<Uuid>,
    table: Table,
    cursor: Cursor,
    /// Whether a batch was read since the table was empty.
    has_begun: bool,
    /// Which tombstones were already gone at the first read, according to the leader of this epoch.
    expired_at_first: Option<(LeaderEpoch, Offset)>,
    ids: SeenIds,
}

impl Follower {
    fn new(broker: &Rc<Broker>) -> Self {
        let client_id = format!("broker-{}-registry", broker.node.id);
        Self {
            broker: Rc::clone(broker),
            links: Links::new(client_id, &broker.security.tls.to_brokers),
            topic: None,
            table: Table::default(),
            cursor: Cursor::at(Offset::ZERO),
            has_begun: false,
            expired_at_first: None,
            ids: SeenIds::default(),
        }
    }

    async fn run(mut self) {
        let broker = Rc::clone(&self.broker);
        let rounds = &broker.registry().rounds;
        let shared = &broker.registry().shared;
        let is_awaited =
            || rounds.asked.get() > rounds.answered.get() && now() < rounds.awaited_until.get();
        let mut failing_since = None;
        while broker.life.stage() < Stage::Stopping {
            let began = now();
            let asked = rounds.asked.get();
            let confirms = is_awaited() || failing_since.is_some();
            let known_id = self.ids.highest(&broker);
            match self.round(confirms).await {
                Ok(()) => {
                    (failing_since, *rounds.failure.borrow_mut()) = (None, None);
                    if shared.is_failing.swap(false, Relaxed) {
                        info!("the schema registry reads {SCHEMAS_TOPIC} again");
                    }
                    if confirms {
                        self.ids.check(known_id, &self.table);
                        rounds.answered.set(asked);
                        rounds.ended.notify_all();
                    }
                }
                Err(why) => {
                    let since = *failing_since.get_or_insert(began);
                    if now().since(since) >= LEADER_CHANGE_MAX
                        && !shared.is_failing.swap(true, Relaxed)
                    {
                        warn!(
                            "the schema registry cannot read {SCHEMAS_TOPIC}, and serves only the schemas that it knows: {why}"
                        );
                    }
                    rounds.failure.replace(Some(why.text()));
                    sleep(RETRY).await;
                }
            }
            if !is_awaited() {
                deadline(now().after(POLL_INTERVAL), rounds.wanted.notified()).await;
            }
        }
    }

    /// With `confirms`, it succeeds only if the table has all that was acknowledged before.
    async fn round(&mut self, confirms: bool) -> Result<(), Refusal> {
        if confirms {
            self.await_metadata().await?;
        }
        let topic = topic_id(&self.broker);
        if topic != self.topic {
            self.start_over(Offset::ZERO).await;
            self.topic = topic;
        }
        let Some(topic) = topic else {
            self.publish(None);
            return Ok(());
        };
        let leader = Leader::of(&self.broker, topic)?;
        let position = |end| Some(Position { topic, leader_epoch: leader.epoch, end });
        // Another leader takes no change, and its high watermark is all that it tells.
        let committed = if confirms && leader.has_registry {
            Some(leader::ask(&self.broker, &self.links, leader, None).await.map(|it| it.end))
        } else {
            None
        };
        let published =
            self.broker.registry().shared.snapshot().as_ref().and_then(|it| it.position);
        let next = self.cursor.next;
        if committed != Some(Ok(next)) || published != position(next) {
            self.read_to_end(leader).await?;
        }
        self.publish(position(self.cursor.next));
        match committed.transpose()? {
            Some(end) if end > self.cursor.next => Err(ErrorCode::OffsetNotAvailable.into()),
            Some(_) | None => Ok(()),
        }
    }

    /// Waits until this node knows the topic, or knows that it did not exist at the time of this call. The next response of the
    /// active controller may be older than that, so it takes two.
    async fn await_metadata(&self) -> Result<(), Refusal> {
        let until = now().after(LEADER_CHANGE_MAX);
        let mut since = now();
        let mut responses = 0;
        while topic_id(&self.broker).is_none() && responses < 2 {
            let quorum = self.broker.quorum().replica().filter(|_| now() < until);
            let quorum = quorum.ok_or_else(|| unavailable("no controller answers".to_owned()))?;
            if quorum.is_active() {
                deadline(until, quorum.followed(quorum.committed_end())).await;
                responses = if now() < until { 2 } else { 0 };
            } else if quorum.has_caught_up_since(since) {
                since = now();
                responses += 1;
            } else {
                sleep(METADATA_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn read_to_end(&mut self, leader: Leader) -> Result<(), Refusal> {
        loop {
            let from = self.cursor.next;
            let read = match log::read(&self.broker, &self.links, leader, self.cursor).await {
                Err(why) if why.code == ErrorCode::OffsetOutOfRange => {
                    if self.has_begun {
                        warn!(
                            offset = from.0,
                            "{SCHEMAS_TOPIC} has lost records: reading it again"
                        );
                        self.start_over(Offset::ZERO).await;
                        continue;
                    }
                    let start = leader::ask(&self.broker, &self.links, leader, None).await?.start;
                    if start == from {
                        return Err(why);
                    }
                    self.start_over(start).await;
                    continue;
                }
                read => read?,
            };
            // A tombstone behind the cursor may have been for a record that the table has.
            let expired = read.expired_below.filter(|it| *it > from).map(|it| (leader.epoch, it));
            if !self.has_begun {
                self.expired_at_first = expired;
            } else if expired.is_some() && expired != self.expired_at_first {
                self.start_over(Offset::ZERO).await;
                continue;
            }
            let end = read.end;
            if read.is_gap {
                self.cursor = Cursor::at(end);
            } else if !read.batches.is_empty() {
                let mut table = take(&mut self.table);
                let mut cursor = self.cursor;
                let replay = move || (log::replay(&read, &mut table, &mut cursor), table, cursor);
                let replayed;
                (replayed, self.table, self.cursor) = offload(replay).await;
                self.has_begun = true;
                replayed?;
            }
            if self.cursor.next >= end {
                return Ok(());
            }
            if self.cursor.next == from {
                return Err(unavailable(format!("the leader sends no batch at offset {from}")));
            }
        }
    }

    /// Forgets the table. Another thread frees it, because it may be large.
    async fn start_over(&mut self, start: Offset) {
        let old = (take(&mut self.table), self.broker.registry().shared.snapshot().take());
        self.cursor = Cursor::at(start);
        self.has_begun = false;
        offload(move || drop(old)).await;
    }

    /// Publishes the table, unless nothing has changed.
    fn publish(&mut self, position: Option<Position>) {
        self.ids.note(&self.broker, &self.table);
        let shared = &self.broker.registry().shared;
        let standing = topic::standing(&self.broker, &self.table, self.ids.highest(&self.broker));
        let old = shared.snapshot().clone();
        if old.is_none_or(|old| old.position != position || old.standing != standing) {
            let new =
                Arc::new(Snapshot { table: Arc::new(self.table.clone()), position, standing });
            let old = shared.snapshot().replace(new);
            drop(old); // After the lock is released.
        }
    }
}
