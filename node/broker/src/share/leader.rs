//! The task of a share partition: loads its state, stores its changes, expires its locks, and wakes its fetches.

use super::dead_letters;
use super::partitions::{InUse, Led, SHARE_PARTITIONS_MAX};
use super::settings::{Delivery, GroupSettings, Reset};
use super::state_calls::{self, may_pass};
use crate::broker::Broker;
use crate::cluster::quorum_task::wait_for_metadata;
use flowstone_base::life::Stage;
use flowstone_base::refusal::Refusal;
use flowstone_partition::{Isolation, On, WaitKey};
use flowstone_replicas::fetch::tiered::{ConsumerId, offset_for_timestamp};
use flowstone_replicas::traffic::add;
use flowstone_replicas::wakes::Wake;
use flowstone_runtime::{deadline, now, sleep, spawn, wall_clock};
use flowstone_share::{Exhausted, Holder, Key, NO_OFFSET, Operation, SharePartition, StoredState};
use flowstone_types::{Instant, Offset, Timestamp};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// How long a share partition that could not be loaded keeps its error, before a fetch loads it again.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// The pause while a new leader does not know its high watermark.
const RESET_PAUSE: Duration = Duration::from_millis(50);
/// How long a leader waits for current metadata before a new share partition skips records. The controllers may be down.
const METADATA_WAIT_MAX: Duration = Duration::from_secs(5);

/// The share partition with this key, if this shard leads the partition and has it.
pub fn find(broker: &Broker, key: &Key) -> Result<Option<Rc<Led>>, Refusal> {
    let partition = broker.replicas.get(key.partition)?;
    partition.check_epoch(None, true)?;
    let led = broker.shares().led.borrow().get(key).cloned();
    Ok(led.filter(|led| Rc::ptr_eq(&led.partition, &partition) && led.check_leader().is_ok()))
}

/// The same, for a session that fetches it. A missing one begins to load.
pub fn enter(
    broker: &Rc<Broker>,
    key: &Key,
    holder: Holder,
    delivery: Delivery,
) -> Result<InUse, Refusal> {
    if let Some(led) = find(broker, key)? {
        led.delivery.set(delivery);
        led.enter(holder);
        return Ok(InUse::new(led));
    }
    if broker.shares().led.borrow().len() >= SHARE_PARTITIONS_MAX {
        let message =
            format!("This shard has reached its limit of {SHARE_PARTITIONS_MAX} share partitions.");
        return Err(Refusal::new(ErrorCode::UnknownServerError, message));
    }
    let led = Rc::new(Led::new(key.clone(), broker.replicas.get(key.partition)?, delivery));
    if let Some(outdated) = broker.shares().led.borrow_mut().insert(key.clone(), Rc::clone(&led)) {
        outdated.changed.notify_all();
    }
    led.enter(holder);
    spawn(run(Rc::clone(broker), Rc::clone(&led)));
    Ok(InUse::new(led))
}

/// The task of a share partition.
pub async fn run(broker: Rc<Broker>, led: Rc<Led>) {
    match load(&broker, &led).await {
        Ok(state_epoch) => {
            let Err(why) = or(
                watch(&broker, &led),
                or(store(&broker, &led, state_epoch), dead_letters::run(&broker, &led)),
            )
            .await;
            led.end(why);
        }
        Err(why) => {
            let is_lasting = why.code != ErrorCode::NotLeaderOrFollower;
            led.end(why);
            if is_lasting {
                sleep(FAILURE_PAUSE).await;
            }
        }
    }
    wake_fetches(&broker, &led);
    let mut all = broker.shares().led.borrow_mut();
    if all.get(&led.key).is_some_and(|current| Rc::ptr_eq(current, &led)) {
        all.remove(&led.key);
    }
}

/// Reads the state. Returns its epoch.
async fn load(broker: &Rc<Broker>, led: &Led) -> Result<i32, Refusal> {
    if let Some(epoch) = led.state_epoch.get() {
        return Ok(epoch); // It comes from another shard.
    }
    let read = Operation::Read { leader_epoch: led.leader_epoch.get().0 };
    let stored = loop {
        if led.users.borrow().is_empty() {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        if let Some(stored) = ask(broker, led, &read).await? {
            break stored;
        }
    };
    led.serve(match stored.start_offset {
        NO_OFFSET => SharePartition::begin(first_offset(broker, led).await?.0),
        start => SharePartition::load(start, &stored.batches),
    });
    led.state_epoch.set(Some(stored.state_epoch));
    Ok(stored.state_epoch)
}

/// The offset that `share.auto.offset.reset` stands for.
async fn first_offset(broker: &Rc<Broker>, led: &Led) -> Result<Offset, Refusal> {
    let log = &led.partition.log;
    let end = loop {
        led.check_leader()?;
        match led.partition.latest_offset(None, Isolation::ReadUncommitted) {
            Err(why) if why.code == ErrorCode::OffsetNotAvailable => sleep(RESET_PAUSE).await,
            end => break end?,
        }
    };
    let began = wall_clock();
    let reset =
        || GroupSettings::of(&broker.view.config(), &broker.view.image(), &led.key.group).reset();
    // An application may have set the config just before it subscribed. Skipped records are never delivered.
    if end > log.log_start() && !matches!(reset(), Reset::Earliest) {
        confirm_group_configs(broker, &led.key).await;
        led.check_leader()?;
    }
    Ok(match reset() {
        Reset::Earliest => log.log_start(),
        Reset::Latest => end,
        Reset::ByDuration(ms) => {
            let since = Timestamp(began.0.saturating_sub(ms).max(0));
            let group = ConsumerId::ShareGroup(led.group_hash());
            offset_for_timestamp(&led.partition, since, end, group)
                .await?
                .map_or(end, |(offset, ..)| offset)
        }
    })
}

/// Waits for changes of the group's configs that this broker has not seen yet.
async fn confirm_group_configs(broker: &Rc<Broker>, key: &Key) {
    if !wait_for_metadata(broker, now().after(METADATA_WAIT_MAX)).await {
        broker.peer_log.line(|left_out| {
            warn!(
                group = ?flowstone_audit::kept(&key.group),
                left_out,
                "a share group begins with the last known share.auto.offset.reset, because this broker gets no current metadata. \
                 If you have just changed that config, reset the group's offsets"
            );
        });
    }
}

/// Asks the share coordinator. `None` if it is not available now. An error is one for consumers.
async fn ask(
    broker: &Rc<Broker>,
    led: &Led,
    operation: &Operation,
) -> Result<Option<StoredState>, Refusal> {
    led.check_leader()?;
    let why = match state_calls::ask(broker, &led.key, operation).await {
        Ok(stored) => return Ok(Some(stored)),
        Err(why) => why,
    };
    let is_fenced = matches!(why.code, ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch);
    if is_fenced || broker.life.stage() >= Stage::Stopping {
        return Err(ErrorCode::NotLeaderOrFollower.into());
    }
    broker.peer_log.line(|left_out| {
        warn!(
            group = ?flowstone_audit::kept(&led.key.group),
            topic = &*led.partition.topic,
            partition = led.key.partition.index,
            left_out,
            "a share group gets no records of this partition, because its share coordinator fails: {why}"
        );
    });
    // Java clients end with an exception after the coordinator's own errors.
    if may_pass(&why) {
        Ok(None)
    } else {
        Err(Refusal::new(ErrorCode::UnknownServerError, why.text()))
    }
}

/// Sends all changes to the share coordinator, one update at a time.
async fn store(broker: &Rc<Broker>, led: &Led, state_epoch: i32) -> Result<Infallible, Refusal> {
    loop {
        let changed = led.changed.notified();
        let Some((version, update)) = led.with(SharePartition::take_update)?.flatten() else {
            changed.await;
            continue;
        };
        let exhausted = led.with(SharePartition::take_exhausted)?.flatten();
        let write =
            Operation::Write { state_epoch, leader_epoch: led.leader_epoch.get().0, update };
        while ask(broker, led, &write).await?.is_none() {
            // Consumers would process records whose acknowledgements cannot be confirmed.
            led.blocked_until.set(led.blocked_until.get().max(version));
        }
        if let Some(Exhausted { records, first_offset, last_offset }) = exhausted {
            add(&broker.shares().exhausted, records as u64);
            broker.shares().exhausted_log.line(|left_out| {
                warn!(
                    group = ?flowstone_audit::kept(&led.key.group),
                    topic = &*led.partition.topic,
                    partition = led.key.partition.index,
                    records,
                    first_offset,
                    last_offset,
                    left_out,
                    "records have reached share.delivery.count.limit, and this share group will not get them again"
                );
            });
        }
        led.stored.set(version);
        led.settled.notify_all();
        led.changed.notify_all();
    }
}

/// Expires locks and wakes fetches, until the share partition is unused or has another leader.
async fn watch(broker: &Rc<Broker>, led: &Led) -> Result<Infallible, Refusal> {
    loop {
        led.check_leader()?;
        let limits = led.delivery.get().limits;
        let expired = led.with(|core| core.expire(now(), &limits))?.unwrap_or(0);
        if expired > 0 {
            add(&broker.shares().expired, expired as u64);
            led.changed.notify_all();
        }
        if led.next_offset()?.is_some() && !led.awaits_store.get() {
            wake_fetches(broker, led);
        }
        let state = led.with(|core| (core.next_expiry(), core.version()))?;
        let (expiry, version) = state.expect("it was loaded");
        if led.users.borrow().is_empty()
            && expiry == Instant::NEVER
            && version == led.stored.get()
            && led.with(|core| core.has_dead_letters())? == Some(false)
        {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let changed = led.changed.notified();
        let is_awaited = led.users.borrow().values().any(Option::is_some);
        let wake =
            || led.partition.await_change(On::HighWatermark, Rc::clone(&led.changed) as Wake);
        let key = is_awaited.then(wake).flatten();
        let _forget = key.map(|key| Forget(led, key));
        deadline(expiry, changed).await;
    }
}

/// Removes a wake-up from the partition, also if the task ends while it waits.
struct Forget<'a>(&'a Led, WaitKey);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.0.partition.forget(self.1);
    }
}

fn wake_fetches(broker: &Rc<Broker>, led: &Led) {
    for (holder, home) in led.users.borrow_mut().iter_mut() {
        let (holder, Some(home)) = (*holder, home.take()) else { continue };
        let wake = move |home: &Rc<Broker>| {
            if let Some(waiting) = home.shares().waiting.borrow().get(&holder) {
                waiting.notify_all();
            }
        };
        if home == broker.index {
            wake(broker);
        } else {
            broker.dispatch(home, wake);
        }
    }
}
