//! Checks the wall clock against the node's last run, and against the clocks of other nodes.
//!
//! Followers adopt the log start of their leader. So one broker that believes a wrong clock deletes the records of all replicas.
//! The others compare theirs with the active controller's, and that one with the brokers'. If its jump lasts, it resigns.
//! This file only gathers evidence. [`guarded_clock`] decides by which time ages are judged.

use super::quorum::BrokerClocks;
use super::stored_clock::StoredClock;
use crate::broker::Broker;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_config::Config;
use flowstone_log::names;
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{
    ClockEvidence, JUMP_MS_MIN, clock_jump, fs, guarded_clock, note_clock_evidence, now, sleep,
    spawn, wall_clock,
};
use flowstone_types::Timestamp;
use flowstone_wire::symptoms::{Kind, Symptom};
use std::cell::Cell;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// A start that is later than this after the last run counts as a jump of the clock.
const DOWNTIME_MS_MAX: i64 = 24 * 3_600_000;
/// In a cluster, a clock needs another node's confirmation if it is further ahead than this: of the last run, or of all other brokers.
const UNCONFIRMED_MS_MAX: i64 = 3_600_000;
/// How often the time is stored. That is often enough for [`UNCONFIRMED_MS_MAX`].
const STORE_EVERY: Duration = Duration::from_mins(10);
/// After one broker has agreed with the active controller's clock, the others cannot contradict it for this long.
const AGREEMENT_LASTS: Duration = Duration::from_mins(1);
/// How often a clock that has jumped is stored, and compared with the active controller's.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// An active controller whose clock has jumped resigns after this time. So it can try several times before it believes the jump.
const RESIGN_AFTER: Duration = Duration::from_mins(10);

fn path(config: &Config) -> PathBuf {
    Path::new(&config.metadata_dir).join(names::CLOCK)
}

/// What the last run has stored. A file that is missing or damaged tells nothing.
async fn read(path: &Path) -> Option<StoredClock> {
    let bytes = fs::read(path).await.ok()?;
    Some(StoredClock::decode(str::from_utf8(&bytes).ok()?)?.at_start(wall_clock()))
}

/// Compares the clock with the time of the last run. The result holds for this shard at once, and [`tell_shards`] passes it on.
pub async fn compare_with_last_run(config: &Config) -> Option<ClockEvidence> {
    check_downtime(config, DOWNTIME_MS_MAX).await
}

/// The same with a lower limit, once it is known that other nodes can confirm the time. This node may become the active controller,
/// and apply retention before it hears from any of them.
pub async fn compare_with_last_run_in_cluster(broker: &Broker) {
    if clock_jump().is_none()
        && let Some(evidence) = check_downtime(&broker.node.config, UNCONFIRMED_MS_MAX).await
    {
        tell_shards(broker, evidence).await;
    }
}

async fn check_downtime(config: &Config, limit_ms: i64) -> Option<ClockEvidence> {
    let path = path(config);
    let last = read(&path).await?.believed;
    let downtime_ms = wall_clock().0.saturating_sub(last.0);
    if downtime_ms <= limit_ms {
        return None;
    }
    info!(
        hours = downtime_ms / 3_600_000,
        "by the system clock, this node has not run for a long time. That counts as a jump until another node confirms the time. \
         To trust the clock at once, stop the node and remove {}",
        path.display()
    );
    note_clock_evidence(ClockEvidence::MayBe(last));
    Some(ClockEvidence::MayBe(last))
}

/// Compares the clock with the controller's, once the own image has this broker's registration. `asked` is the wall clock before the request.
pub async fn compare_with_registration(broker: &Broker, quorum: &MetadataQuorum, asked: Timestamp) {
    let Some((_, appended)) = quorum.last_append_of_other_leader() else { return };
    match lead_over(appended, asked, wall_clock()) {
        Lead::Ahead => tell_shards(broker, ClockEvidence::MayBe(appended)).await,
        Lead::None => tell_shards(broker, ClockEvidence::Confirmed).await,
        Lead::Behind => {}
    }
}

/// Compares the active controller's clock with the `time` in another broker's heartbeat. It does not wait for the other shards.
pub fn compare_with_broker(broker: &Rc<Broker>, time: Timestamp) {
    let BrokerClocks { agreed_at, is_contradicted } = &broker.quorum().broker_clocks;
    let has_agreement = agreed_at.get().is_some_and(|at| now().since(at) < AGREEMENT_LASTS);
    let wall = wall_clock();
    let evidence = match lead_over(time, wall, wall) {
        Lead::None => {
            agreed_at.set(Some(now()));
            is_contradicted.set(false);
            clock_jump().map(|_| ClockEvidence::Confirmed)
        }
        Lead::Ahead if !has_agreement => {
            is_contradicted.set(true);
            let believed_lead_ms = guarded_clock().0.saturating_sub(time.0);
            (believed_lead_ms > UNCONFIRMED_MS_MAX).then_some(ClockEvidence::MayBe(time))
        }
        Lead::Ahead | Lead::Behind => None,
    };
    if let Some(evidence) = evidence {
        let broker = Rc::clone(broker);
        spawn(async move { tell_shards(&broker, evidence).await });
    }
}

/// Gives evidence to all shards.
pub async fn tell_shards(broker: &Broker, evidence: ClockEvidence) {
    let note = move |_| {
        note_clock_evidence(evidence);
        ready(())
    };
    broker.on_all(note).await;
}

/// Stores the time from now on, and compares the clock with the controller's.
pub fn start(broker: &Rc<Broker>, quorum: &MetadataQuorum) {
    let stored = Rc::new(Cell::new(StoredClock::new(guarded_clock())));
    spawn(keep_stored(path(&broker.node.config), Rc::clone(&stored)));
    spawn(keep_comparing(Rc::clone(broker), quorum.clone(), stored));
    spawn(resign_after_jumps(quorum.clone()));
    spawn(warn_of_later_controller(quorum.clone()));
}

/// Stores the time that is believed. With the wall clock, a second start would trust a wrong clock.
async fn keep_stored(path: PathBuf, stored: Rc<Cell<StoredClock>>) {
    if let Some(last_run) = read(&path).await {
        stored.set(last_run);
    }
    let mut elapsed = Duration::ZERO;
    loop {
        stored.update(|it| it.advance(guarded_clock(), wall_clock(), elapsed));
        if let Err(error) = fs::write_atomic(&path, stored.get().encode().into_bytes()).await {
            warn!(%error, "cannot write {}: the next start may misjudge the system clock", path.display());
        }
        elapsed = if clock_jump().is_some() { COMPARE_EVERY } else { STORE_EVERY };
        sleep(elapsed).await;
    }
}

async fn keep_comparing(broker: Rc<Broker>, quorum: MetadataQuorum, stored: Rc<Cell<StoredClock>>) {
    loop {
        let before = quorum.last_append_of_other_leader();
        sleep(COMPARE_EVERY).await;
        let newer = quorum.last_append_of_other_leader().filter(|it| Some(*it) != before);
        let wall = wall_clock();
        let over_controller = newer.map(|(_, appended)| lead_over(appended, wall, wall));
        let over_brokers =
            broker.quorum().broker_clocks.is_contradicted.take().then_some(Lead::Ahead);
        let Some(lead) = over_controller.or(over_brokers).filter(|_| clock_jump().is_some()) else {
            continue;
        };
        match lead {
            Lead::Ahead => {
                stored.update(StoredClock::contradicted);
                tell_shards(&broker, ClockEvidence::Contradicted).await;
            }
            Lead::None => tell_shards(&broker, ClockEvidence::Confirmed).await,
            Lead::Behind => {}
        }
    }
}

/// Lets another voter lead, whose clock then confirms or contradicts the jump.
async fn resign_after_jumps(quorum: MetadataQuorum) {
    let mut unchecked_for = Duration::ZERO;
    loop {
        sleep(COMPARE_EVERY).await;
        let is_unchecked = quorum.is_active() && !quorum.is_stopping() && clock_jump().is_some();
        unchecked_for = if is_unchecked { unchecked_for + COMPARE_EVERY } else { Duration::ZERO };
        if unchecked_for >= RESIGN_AFTER
            && let Some(successor) = quorum.resign_for_any()
        {
            info!(
                "the clock of this active controller has jumped ahead: resigning, to compare it with the clock of voter {successor}"
            );
            unchecked_for = Duration::ZERO;
        }
    }
}

async fn warn_of_later_controller(quorum: MetadataQuorum) {
    let mut was_later = false;
    loop {
        sleep(COMPARE_EVERY).await;
        let lead = controller_lead(&quorum);
        if let Some(lead) = lead.filter(|_| !was_later) {
            warn!(
                minutes = lead.as_secs() / 60,
                "the clock of the active controller is ahead of this node's. Correct the wrong clock: retention deletes new records on a node whose clock is ahead"
            );
        }
        was_later = lead.is_some();
    }
}

/// How far the active controller's clock is ahead of this node's at least, if that is more than a small step.
fn controller_lead(quorum: &MetadataQuorum) -> Option<Duration> {
    let (_, appended) = quorum.last_append_of_other_leader()?;
    let wall = wall_clock();
    let is_behind = lead_over(appended, wall, wall) == Lead::Behind;
    is_behind.then(|| Duration::from_millis(appended.0.abs_diff(wall.0)))
}

/// What `flowstone doctor` says about the clocks, if anything.
pub async fn symptom(broker: &Rc<Broker>) -> Option<Symptom> {
    let (what, by) = if let Some(jump) = clock_jump() {
        ("its clock has jumped ahead", jump)
    } else {
        let ask = |broker: &Rc<Broker>| ready(broker.quorum().replica().and_then(controller_lead));
        ("its clock is behind the active controller's", broker.call(CONTROLLER_SHARD, ask).await?)
    };
    let minutes = by.as_secs() / 60;
    Some(Symptom {
        kind: Kind::WrongClock as i8,
        subject: format!("broker {}", broker.node.id),
        text: format!("{what} by {} h {} min", minutes / 60, minutes % 60),
        ..Symptom::default()
    })
}

/// How this node's clock differs from another node's.
#[derive(PartialEq, Eq, Debug)]
enum Lead {
    Ahead,
    None,
    /// That confirms nothing, because both clocks may be ahead.
    Behind,
}

/// Another node's clock has `shown` a time between `earliest` and `latest` by this node's clock.
const fn lead_over(shown: Timestamp, earliest: Timestamp, latest: Timestamp) -> Lead {
    if earliest.0.saturating_sub(shown.0) > JUMP_MS_MIN {
        Lead::Ahead
    } else if shown.0.saturating_sub(latest.0) > JUMP_MS_MIN {
        Lead::Behind
    } else {
        Lead::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_registration_is_no_difference_of_the_clocks() {
        let minute = |count: i64| Timestamp(count * 60_000);
        let leads = [8, 9, 20, 31, 32].map(|at| lead_over(minute(at), minute(10), minute(30)));
        assert_eq!(leads, [Lead::Ahead, Lead::None, Lead::None, Lead::None, Lead::Behind]);
    }
}
