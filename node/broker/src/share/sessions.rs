//! Opens and closes the share sessions of a connection, and takes their acknowledgements to the partitions.

use super::leader::find;
use flowstone_base::refusal::Refusal;
use flowstone_replicas::traffic::add;
use flowstone_runtime::{deadline, now};
use flowstone_shard::shard::Shard;
use flowstone_shard::share::partitions::InUse;
use flowstone_shard::share::settings::Delivery;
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
    shard: &Rc<Shard>,
    sessions: &mut Sessions,
    key: &SessionKey,
) -> Result<(), Refusal> {
    if sessions.contains(key) {
        return Ok(());
    }
    let admit = |counter: &Rc<Shard>| {
        let (shares, most) = (&counter.shares, counter.node.config.settings.share_sessions_max);
        ready((shares.sessions.get() < most as usize).then(|| {
            shares.sessions.set(shares.sessions.get() + 1);
            add(&shares.opened, 1);
            Holder(shares.opened.get())
        }))
    };
    let holder = shard.call(COUNTING_SHARD, admit).await.ok_or_else(|| {
        let message = "This broker has reached group.share.max.share.sessions.";
        Refusal::new(ErrorCode::ShareSessionLimitReached, message)
    })?;
    sessions.add(key.clone(), holder);
    Ok(())
}

/// Ends a session. Its records are available again.
pub async fn close(shard: &Rc<Shard>, group: &Text, mut session: Session) {
    let count = |counter: &Rc<Shard>| {
        counter.shares.sessions.set(counter.shares.sessions.get() - 1);
        ready(())
    };
    shard.call(COUNTING_SHARD, count).await;
    leave(shard, group, session.holder, session.rotated(), true).await;
}

/// Ends all sessions of a connection.
pub async fn close_all(shard: &Rc<Shard>, sessions: &mut Sessions) {
    while let Some((key, session)) = sessions.pop() {
        close(shard, &key.group, session).await;
    }
}

/// Tells share partitions that a session no longer fetches them. Unless it `releases` its records, it may still acknowledge them.
pub async fn leave(
    shard: &Rc<Shard>,
    group: &Text,
    holder: Holder,
    partitions: Vec<PartitionId>,
    releases: bool,
) {
    let leave = move |owner: &Rc<Shard>, partition, group| {
        if let Some(led) = owner.shares.led.borrow().get(&Key { group, partition }) {
            led.users.borrow_mut().remove(&holder);
            if releases {
                // One that is not loaded has no locks.
                drop(led.with(|core| core.release(holder, &led.delivery.get().limits)));
            }
            led.changed.notify_all();
        }
        ready(())
    };
    shard
        .on_owners(partitions.into_iter().map(|id| (id, Text::clone(group))).collect(), leave)
        .await;
}

/// Applies acknowledgements, and waits until they are stored. The results have the same order.
pub async fn acknowledge(
    shard: &Rc<Shard>,
    group: &Text,
    holder: Holder,
    delivery: Delivery,
    partitions: Vec<(PartitionId, Acknowledgements)>,
) -> Vec<Result<(), Refusal>> {
    let until = now().after(STORE_TIME_MAX);
    let apply = move |owner: &Rc<Shard>, partition, (group, acknowledgements)| {
        let applied = apply(owner, &Key { group, partition }, holder, delivery, &acknowledgements);
        async move {
            let (led, version) = applied?;
            let late = || Err(ErrorCode::CoordinatorNotAvailable.into());
            deadline(until, led.until_stored(version)).await.unwrap_or_else(late)
        }
    };
    let items = partitions.into_iter().map(|(id, it)| (id, (Text::clone(group), it)));
    shard.on_owners(items.collect(), apply).await
}

fn apply(
    shard: &Shard,
    key: &Key,
    holder: Holder,
    delivery: Delivery,
    acknowledgements: &Acknowledgements,
) -> Result<(InUse, Version), Refusal> {
    let led = find(shard, key)?.ok_or_else(|| refusal_of(AckError::NotAcquired))?;
    let applied = led.with(|core| {
        let before = core.start_offset();
        core.acknowledge(holder, acknowledgements, &delivery.limits, now())?;
        for (offsets, kind) in acknowledgements.runs() {
            let count = offsets.end - offsets.start.max(before);
            add(&shard.shares.acknowledged[*kind as usize], count.max(0) as u64);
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
