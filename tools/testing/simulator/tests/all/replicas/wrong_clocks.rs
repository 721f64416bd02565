//! Nodes that start with a clock that is ahead, by mistake or because they were off for long.

use std::path::Path;
use std::time::Duration;

use super::cluster::Cluster;
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_simulator::client::list_offsets_request;
use flowstone_simulator::scenarios::cluster::{EAGER_CLEANER, Member, ONE_REPLICA, SHORT_SESSIONS};
use flowstone_wire::ErrorCode;
use flowstone_wire::symptoms::Kind;

const HOUR_MS: i64 = 3_600_000;
/// Longer than the default retention.
const MONTH_MS: i64 = 30 * 24 * HOUR_MS;
/// A mistake with the time zone.
const ZONE_MS: i64 = 9 * HOUR_MS;
/// Many checks of retention.
const SETTLED: Duration = Duration::from_secs(15);

impl Cluster {
    pub async fn log_start(&self) -> i64 {
        let request = list_offsets_request("t", 0, -2);
        let listed = self.have_done(1, &request, |it| it.topics[0].partitions[0].error_code);
        listed.await.topics[0].partitions[0].offset
    }

    /// The same from this broker, which must be the leader.
    async fn log_start_at(&self, broker: i32) -> i64 {
        self.ask(broker, 1, &list_offsets_request("t", 0, -2)).await.topics[0].partitions[0].offset
    }

    /// What a broker tells `doctor` about its clock.
    async fn clock_symptom(&self, broker: i32) -> Option<String> {
        let mut all = self.symptoms(broker).await.all.into_iter();
        all.find(|it| it.kind == Kind::WrongClock as i8).map(|it| it.text)
    }

    /// Stops the nodes, sets their clocks ahead, and starts them again.
    async fn restart_ahead(&self, members: &[Member], ms: i64) {
        for member in members.iter().rev() {
            member.stop(&self.control).await;
            self.control.set_wall_clock_skew(member.machine, ms);
        }
        for member in members {
            member.boot(&self.control);
        }
        sleep(SETTLED).await;
    }
}

#[test]
fn a_broker_that_starts_with_a_wrong_clock_deletes_nothing_while_the_controller_disagrees() {
    for ahead_ms in [MONTH_MS, 5 * HOUR_MS] {
        Cluster::with(async move |cluster| {
            assert!(cluster.configure(2, "retention.ms", &HOUR_MS.to_string()).await);
            cluster.restart_ahead(&cluster.members[3..4], ahead_ms).await;
            cluster.place("t", &[4, 5, 6]).await;
            sleep(SETTLED).await;
            assert_eq!(cluster.log_start().await, 0, "{ahead_ms} ms ahead");
        });
    }
}

#[test]
fn brokers_that_were_off_for_a_month_believe_their_clocks_at_once() {
    Cluster::with(async |cluster| {
        cluster.restart_ahead(&cluster.members, MONTH_MS).await;
        assert_eq!(cluster.log_start().await, 1);
        assert_eq!(cluster.clock_symptom(4).await, None);
    });
}

#[test]
fn an_active_controller_with_a_wrong_clock_is_reported_and_deletes_nothing() {
    Cluster::combined(&["metadata.max.idle.interval.ms=5000\n"], async |cluster| {
        let active = cluster.controller().await.unwrap();
        let other = active % 6 + 1;
        cluster.place("t", &[active, other]).await;
        cluster.control.set_wall_clock_skew(cluster.node(active).machine, MONTH_MS);
        sleep(SETTLED).await;
        assert!(
            cluster.clock_symptom(other).await.unwrap().contains("behind the active controller's")
        );
        sleep(Duration::from_mins(62)).await;
        assert_eq!(cluster.led().await.0, active);
        assert_eq!(cluster.log_start_at(active).await, 0);
        assert!(cluster.clock_symptom(active).await.unwrap().contains("jumped ahead"));
        assert_eq!(cluster.clock_symptom(other).await, None);
    });
}

#[test]
fn an_active_controller_resigns_only_for_a_jump_and_believes_it_if_its_successor_agrees() {
    Cluster::combined(&["metadata.max.idle.interval.ms=5000\n"], async |cluster| {
        let active = cluster.controller().await.unwrap();
        sleep(Duration::from_mins(11)).await;
        assert_eq!(cluster.controller().await, Some(active));
        for member in &cluster.members {
            cluster.control.set_wall_clock_skew(member.machine, MONTH_MS);
        }
        sleep(Duration::from_mins(11)).await;
        for member in &cluster.members {
            assert_eq!(cluster.clock_symptom(member.id).await, None);
        }
    });
}

#[test]
fn an_active_controller_that_starts_hours_ahead_before_the_other_brokers_deletes_nothing() {
    Cluster::with_one_voter(&["metadata.max.idle.interval.ms=0\n"], async |cluster| {
        let (voter, others) = cluster.members.split_at(1);
        assert!(cluster.configure(2, "retention.ms", &(5 * HOUR_MS).to_string()).await);
        cluster.place("t", &[1, 2, 3]).await;
        for other in others {
            other.stop(&cluster.control).await;
        }
        cluster.restart_ahead(voter, ZONE_MS).await;
        for other in others {
            other.boot(&cluster.control);
        }
        sleep(SETTLED).await;
        assert_eq!(cluster.log_start_at(1).await, 0);
        sleep(Duration::from_mins(62)).await;
        assert_eq!(cluster.log_start_at(1).await, 0, "the brokers contradict it");
        cluster.restart_ahead(voter, ZONE_MS).await;
        cluster.place("t", &[1, 2, 3]).await;
        sleep(SETTLED).await;
        assert_eq!(cluster.log_start_at(1).await, 0, "also after another start");
        assert!(cluster.clock_symptom(1).await.unwrap().contains("jumped ahead"));
    });
}

#[test]
fn an_active_controller_without_a_stored_time_learns_from_the_brokers_that_it_is_ahead() {
    Cluster::with_one_voter(&[SHORT_SESSIONS], async |cluster| {
        let (control, voter) = (&cluster.control, cluster.node(1));
        assert!(cluster.configure(2, "retention.ms", &HOUR_MS.to_string()).await);
        voter.stop(control).await;
        voter.on_disk(control, fs::remove_file(Path::new("/data/flowstone-clock"))).await;
        control.set_wall_clock_skew(voter.machine, ZONE_MS);
        voter.boot(control);
        sleep(SETTLED).await;
        cluster.place("t", &[1, 2, 3]).await;
        sleep(SETTLED).await;
        assert_eq!(cluster.log_start_at(1).await, 0);
    });
}

#[test]
fn an_active_controller_believes_its_clock_at_once_if_a_broker_agrees() {
    Cluster::with_one_voter(&[SHORT_SESSIONS], async |cluster| {
        assert!(cluster.configure(2, "retention.ms", &HOUR_MS.to_string()).await);
        cluster.place("t", &[1]).await;
        cluster.restart_ahead(&cluster.members, ZONE_MS).await;
        assert_eq!(cluster.log_start_at(1).await, 1, "the cluster was off for a night");
        assert_eq!(cluster.clock_symptom(1).await, None);
        cluster.control.set_wall_clock_skew(cluster.node(2).machine, 0);
        for _ in 0..100 {
            sleep(Duration::from_millis(70)).await;
            assert_eq!(cluster.clock_symptom(1).await, None, "one broker is behind");
        }
    });
}

#[test]
fn a_single_node_believes_a_start_after_a_month_one_hour_later() {
    Cluster::alone(
        &[SHORT_SESSIONS, ONE_REPLICA, "metadata.max.idle.interval.ms=0\n"],
        async |cluster| {
            for _ in 0..2 {
                cluster.restart_ahead(&cluster.members, MONTH_MS).await;
                assert_eq!(cluster.log_start().await, 0);
            }
            sleep(Duration::from_hours(1)).await;
            assert_eq!(cluster.log_start().await, 1);
        },
    );
}

#[test]
fn a_single_node_believes_a_start_within_a_day_at_once() {
    Cluster::alone(&[SHORT_SESSIONS, ONE_REPLICA], async |cluster| {
        assert!(cluster.configure(2, "retention.ms", &HOUR_MS.to_string()).await);
        cluster.restart_ahead(&cluster.members, 20 * HOUR_MS).await;
        assert_eq!(cluster.log_start().await, 1);
    });
}

#[test]
fn a_delete_horizon_counts_from_the_system_clock_while_a_jump_is_not_believed() {
    Cluster::alone(&[SHORT_SESSIONS, ONE_REPLICA, EAGER_CLEANER], async |cluster| {
        let stored = cluster.produce_record(cluster.addresses[0], Some(b"key"), None, -1).await;
        assert_eq!(stored, Some(ErrorCode::None));
        cluster.restart_ahead(&cluster.members, MONTH_MS).await;
        assert!(cluster.configure(2, "cleanup.policy", "compact").await);
        sleep(SETTLED).await;
        let records = cluster.fetch("t").await.records.unwrap();
        let mut batches = flowstone_batch::batches(&records);
        let horizon = batches.find_map(|batch| batch.unwrap().1.delete_horizon()).unwrap();
        let hours_left = (horizon.0 - MONTH_MS - wall_clock().0) / HOUR_MS;
        assert_eq!(hours_left, 23);
    });
}

#[test]
fn a_single_node_with_short_runs_believes_its_clock_after_an_hour_in_all() {
    let properties = [SHORT_SESSIONS, ONE_REPLICA, "metadata.max.idle.interval.ms=0\n"];
    Cluster::alone(&properties, async |cluster| {
        for _ in 0..2 {
            cluster.restart_ahead(&cluster.members, MONTH_MS).await;
            sleep(Duration::from_mins(31)).await;
            assert_eq!(cluster.log_start().await, 0);
        }
        cluster.restart_ahead(&cluster.members, MONTH_MS).await;
        assert_eq!(cluster.log_start().await, 1);
    });
}
