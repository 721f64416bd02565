//! Opens and closes the share sessions of a connection, and takes their acknowledgements to the partitions.

use super::leader::find;
use super::partitions::InUse;
use super::settings::Delivery;
use crate::broker::Broker;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::traffic::add;
use flowstone_runtime::{deadline, now};
use flowstone_share::{
    AckError, Acknowledgements, Holder, Key, Session, SessionKey, Sessions, Text, Version,
};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

/// The shard that counts the sessions of this broker.
const COUNTING_SHARD: usize = 0;
/// How long acknowledgements wait for the share coordinator. They may still be stored later.
const STORE_TIME_MAX: Duration = Duration::from_secs(10);

/// Adds a session, unless the connection has it.
pub async fn open(
    broker: &Rc<Broker>,
    sessions: &mut Sessions,
    key: &SessionKey,
) -> Result<(), Refusal> {
    if sessions.contains(key) {
        return Ok(());
    }
    let admit = |counter: &Rc<Broker>| {
        let shares = counter.shares();
        let most = counter.node.config.settings.share_sessions_max;
        ready((shares.sessions.get() < most as usize).then(|| {
            shares.sessions.set(shares.sessions.get() + 1);
            add(&shares.opened, 1);
            Holder(shares.opened.get())
        }))
    };
    let holder = broker.call(COUNTING_SHARD, admit).await.ok_or_else(|| {
        let message = "This broker has reached group.share.max.share.sessions.";
        Refusal::new(ErrorCode::ShareSessionLimitReached, message)
    })?;
    sessions.add(key.clone(), holder);
    Ok(())
}

/// Ends a session. Its records are available again.
pub async fn close(broker: &Rc<Broker>, group: &Text, mut session: Session) {
    let count = |counter: &Rc<Broker>| {
        counter.shares().sessions.set(counter.shares().sessions.get() - 1);
        ready(())
    };
    broker.call(COUNTING_SHARD, count).await;
    leave(broker, group, session.holder, session.rotated(), true).await;
}

/// Ends all sessions of a connection.
pub async fn close_all(broker: &Rc<Broker>, sessions: &mut Sessions) {
    while let Some((key, session)) = sessions.pop() {
        close(broker, &key.group, session).await;
    }
}

/// Tells share partitions that a session no longer fetches them. Unless it `releases` its records, it may still acknowledge them.
pub async fn leave(
    broker: &Rc<Broker>,
    group: &Text,
    holder: Holder,
    partitions: Vec<PartitionId>,
    releases: bool,
) {
    let leave = move |owner: &Rc<Broker>, partition, group| {
        if let Some(led) = owner.shares().led.borrow().get(&Key { group, partition }) {
            led.users.borrow_mut().remove(&holder);
            if releases {
                // One that is not loaded has no locks.
                drop(led.with(|core| core.release(holder, &led.delivery.get().limits)));
            }
            led.changed.notify_all();
        }
        ready(())
    };
    broker
        .on_owners(partitions.into_iter().map(|id| (id, Text::clone(group))).collect(), leave)
        .await;
}

/// Applies acknowledgements, and waits until they are stored. The results have the same order.
pub async fn acknowledge(
    broker: &Rc<Broker>,
    group: &Text,
    holder: Holder,
    delivery: Delivery,
    partitions: Vec<(PartitionId, Acknowledgements)>,
) -> Vec<Result<(), Refusal>> {
    let until = now().after(STORE_TIME_MAX);
    let apply = move |owner: &Rc<Broker>, partition, (group, acknowledgements)| {
        let applied = apply(owner, &Key { group, partition }, holder, delivery, &acknowledgements);
        async move {
            let (led, version) = applied?;
            let late = || Err(ErrorCode::CoordinatorNotAvailable.into());
            deadline(until, led.until_stored(version)).await.unwrap_or_else(late)
        }
    };
    let items = partitions.into_iter().map(|(id, it)| (id, (Text::clone(group), it)));
    broker.on_owners(items.collect(), apply).await
}

fn apply(
    broker: &Broker,
    key: &Key,
    holder: Holder,
    delivery: Delivery,
    acknowledgements: &Acknowledgements,
) -> Result<(InUse, Version), Refusal> {
    let led = find(broker, key)?.ok_or_else(|| refusal_of(AckError::NotAcquired))?;
    let applied = led.with(|core| {
        let before = core.start_offset();
        core.acknowledge(holder, acknowledgements, &delivery.limits, now())?;
        for (offsets, kind) in acknowledgements.runs() {
            let count = offsets.end - offsets.start.max(before);
            add(&broker.shares().acknowledged[*kind as usize], count.max(0) as u64);
        }
        Ok(core.version())
    });
    let version = applied?.unwrap_or(Err(AckError::NotAcquired)).map_err(refusal_of)?;
    led.changed.notify_all();
    Ok((InUse::new(led), version))
}

/// Kafka's error for acknowledgements that are refused.
pub fn refusal_of(error: AckError) -> Refusal {
    let code = match error {
        AckError::Malformed | AckError::NotDelivered => ErrorCode::InvalidRequest,
        AckError::NotAcquired | AckError::RenewalDisabled => ErrorCode::InvalidRecordState,
    };
    Refusal::new(code, error.to_string())
}
