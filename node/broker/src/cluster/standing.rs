//! Gives [`Standing`] its evidence, and tells the leaders on all shards its verdict.

use super::health;
use super::membership::{interval, session};
use super::stalls::{cut_off, timing};
use crate::broker::Broker;
use flowstone_partition::stalls::{Evidence, QuorumRole, Standing, Verdict};
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::{Instant, millis};
use std::cell::Cell;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// The least time between two checks of all partitions of a broker that is cut off.
const CUT_OFF_CHECKS_APART: Duration = Duration::from_millis(400);

/// Judges the broker's standing until it leads nothing more. It runs on the shard with the metadata quorum.
pub async fn watch(broker: Rc<Broker>) {
    let node = &broker.node;
    let membership = broker.membership();
    let fetch_wait = millis(node.config.settings.replica_fetch_wait_ms_max);
    let mut standing = Standing::new(session(node), interval(node), fetch_wait);
    let mut publisher = Publisher::default();
    while !membership.may_stop.get() && !membership.is_replaced.get() {
        let changed = membership.standing_changed.notified();
        let judgement = standing.check(&evidence(&broker), now());
        if let Some(ms) = judgement.paused_for.map(|it| it.as_millis()) {
            info!(
                "this broker has not run for {ms} ms: produces wait until a follower or the controller answers"
            );
        }
        publisher.publish(&broker, judgement.verdict, judgement.holds_until);
        deadline(judgement.next_check, changed).await;
    }
    publisher.publish(&broker, publisher.told, Instant::NEVER);
}

fn evidence(broker: &Broker) -> Evidence {
    let membership = broker.membership();
    let quorum = broker.quorum().replica();
    let quorum_role = match quorum {
        Some(quorum) if quorum.is_only_voter() => QuorumRole::OnlyVoter,
        Some(quorum) if quorum.is_active() => QuorumRole::ActiveController,
        _ => QuorumRole::Follower,
    };
    Evidence {
        answered_at: membership.answered.get(),
        has_lost_controller: membership.lost_controller.get(),
        has_lost_neighbours: membership.has_lost_all_neighbours(),
        quorum_role,
        caught_up_at: quorum.and_then(MetadataQuorum::caught_up_at),
        has_old_metadata: health::has_old_metadata(broker),
        is_metadata_disk_full: health::is_metadata_disk_full(broker),
        is_leaving: broker.node.status.is_leaving(),
        ends_stalls: timing::in_force(&broker.view).is_some(),
    }
}

/// Sends one verdict at a time to all shards. The checks do not wait for that, because a check that
/// is late counts as a pause.
#[derive(Default)]
struct Publisher {
    told: Verdict,
    told_at: Instant,
    /// Whether produces may be waiting for the end of a pause.
    has_waiting_produces: bool,
    is_telling: Rc<Cell<bool>>,
}

impl Publisher {
    fn publish(&mut self, broker: &Rc<Broker>, verdict: Verdict, holds_until: Instant) {
        let held_until = broker.node.status.pause.suspect_after(holds_until);
        self.has_waiting_produces |= now() > held_until;
        let has_resumed = self.has_waiting_produces && now() <= holds_until;
        let checks_leaders = verdict.cut_off_timeouts().is_some()
            && now().since(self.told_at) >= CUT_OFF_CHECKS_APART;
        let is_due = verdict != self.told || has_resumed || checks_leaders;
        if !is_due || self.is_telling.replace(true) {
            return;
        }
        if let Some(doubt) = verdict.doubt().filter(|doubt| Some(*doubt) != self.told.doubt()) {
            warn!("{doubt}: partitions whose followers have stopped fetching refuse acks=1");
        }
        self.told = verdict;
        self.told_at = now();
        self.has_waiting_produces &= !has_resumed;
        let broker = Rc::clone(broker);
        let is_telling = Rc::clone(&self.is_telling);
        spawn(async move {
            let tell = move |broker: Rc<Broker>| ready(broker.replicas.follow_verdict(verdict));
            let cut_off_leaders = broker.on_all(tell).await.into_iter().sum();
            cut_off::report(&broker, cut_off_leaders);
            is_telling.set(false);
            broker.membership().standing_changed.notify_all(); // A newer verdict may be waiting.
        });
    }
}
