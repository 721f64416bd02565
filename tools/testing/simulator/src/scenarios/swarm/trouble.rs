//! What a cluster promises while it has one small trouble at most. These bounds are far below Apache Kafka's timeouts.
//!
//! - A planned move of a leader makes a producer wait briefly, and stores no record that its producer would send again.
//! - The partitions of a killed broker get other leaders soon.
//! - No other broker is fenced, and no leader changes without a cause.

use std::time::Duration;

use flowstone_runtime::{now, random_u64, sleep, spawn};
use flowstone_types::Instant;

use super::faults::set_lagging;
use super::ledger::{Acks, TopicPartition};
use super::run::{Run, TICK};

/// How long a follower gets no records when a move begins, at most, with the row `lagging-followers`.
const LAG_MS_MAX: u64 = 700;
/// How long a move may take.
const MOVE_MAX: Duration = Duration::from_secs(30);
/// Other replicas lead this soon after a kill.
const REPLACED_WITHIN: Duration = Duration::from_millis(1_100);
/// The same if another controller may have to be elected first.
const REPLACED_WITH_CONTROLLER_WITHIN: Duration = Duration::from_secs(5);
/// The messages that this takes, one after the other.
const MESSAGES: u32 = 10;

/// What has happened to the cluster lately, beside planned moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Trouble {
    #[default]
    None,
    SlowFollowers,
    /// One disk has stalled briefly.
    SlowDisk,
    /// This node has got a controlled shutdown.
    Shutdown(i32),
    /// This node was killed at this time.
    Kill(i32, Instant),
    /// Any other fault, or several of these.
    Other,
}

impl Run {
    pub fn note_trouble(&self, new: Trouble) {
        let is_alone = match (self.trouble.get(), new) {
            (Trouble::None, Trouble::SlowDisk | Trouble::Kill(..)) => !self.moves_leaders.get(),
            (Trouble::None, _) | (Trouble::SlowFollowers, Trouble::SlowFollowers) => true,
            _ => false,
        };
        self.trouble.set(if is_alone { new } else { Trouble::Other });
    }

    /// The cluster is calm. What follows from a fault may take a session to show.
    pub fn forget_trouble(&self) {
        if matches!(self.trouble.get(), Trouble::Shutdown(_))
            || now().since(self.disturbed_at.get()) > self.history.session()
        {
            self.trouble.take();
        }
    }

    /// Whether the cluster is calm, and has never had a fault. Each planned move must succeed then.
    pub fn is_untouched(&self) -> bool {
        self.faults.last_at() == Instant(0)
            && self.trouble.get() == Trouble::None
            && self.calm_at.get() > self.disturbed_at.get()
    }

    /// The operator is about to ask for other leaders. Records are on their way when the leaders hear of that.
    pub async fn begin_move(&self) {
        if matches!(self.trouble.get(), Trouble::SlowDisk | Trouble::Kill(..)) {
            self.trouble.set(Trouble::Other);
        }
        self.disturbed_at.set(now());
        self.moves_leaders.set(true);
        self.clients.hurry(Duration::ZERO);
        if self.has("lagging-followers") {
            let machines: Vec<_> = self.site().brokers().map(|it| it.machine).collect();
            for follower in machines.clone() {
                let control = self.control.clone();
                let machines = machines.clone();
                let lag = Duration::from_millis(random_u64() % LAG_MS_MAX);
                self.clients.hurry(lag);
                set_lagging(&control, &machines, follower, true);
                spawn(async move {
                    sleep(lag).await;
                    set_lagging(&control, &machines, follower, false);
                });
            }
            sleep(TICK / 2).await;
        }
    }

    /// Returns once a partition has another leader than this broker.
    pub async fn until_moved(&self, partition: TopicPartition, from: i32) {
        let began = now();
        while self.site().leader(partition).is_none_or(|it| it == from) {
            assert!(
                now().since(began) < MOVE_MAX,
                "Live: a planned move does not end: {partition}"
            );
            self.disturbed_at.set(now());
            sleep(TICK).await;
        }
    }

    /// How long a producer may wait now, if only planned moves can be the cause.
    pub fn wait_max(&self, acks: Acks) -> Option<Duration> {
        let seconds = match self.trouble.get() {
            _ if self.site().members.len() == 1 => return None,
            Trouble::None if self.moves_leaders.get() => 2,
            // A leader may have stopped for a successor whose link then slows down.
            Trouble::SlowFollowers if acks == Acks::One => 3,
            // That node may be the active controller.
            Trouble::SlowDisk | Trouble::Shutdown(_) => 7,
            _ => return None,
        };
        Some(Duration::from_secs(seconds))
    }

    /// Whether nothing has happened that may cost a broker its session or its partitions.
    pub fn is_unharmed(&self, broker: i32) -> bool {
        match self.trouble.get() {
            Trouble::None => true,
            Trouble::Shutdown(node) => node != broker,
            _ => false,
        }
    }

    /// Judges how soon a killed broker is replaced.
    pub fn judge_kill(&self) {
        let (Trouble::Kill(node, at), site) = (self.trouble.get(), self.site()) else { return };
        let is_voter = site.voters().any(|it| it.id == node);
        let limit = if is_voter { REPLACED_WITH_CONTROLLER_WITHIN } else { REPLACED_WITHIN };
        let limit = limit + self.latency.get() * MESSAGES;
        if site.members.len() > 1 && now().since(at) > limit && !site.runs(node) {
            for partition in self.partitions() {
                assert!(
                    site.leader(partition).is_some_and(|it| it != node),
                    "Live: a killed broker is not replaced: {partition} after {limit:?}"
                );
            }
        }
    }
}
