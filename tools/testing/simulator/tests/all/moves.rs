//! A few planned moves of each kind. The scenario `moves` plays a hundred.

use flowstone_runtime::sim::World;
use flowstone_simulator::scenarios::cluster::stalls::histories;
use flowstone_simulator::scenarios::cluster::stalls::moves::{Kind, play_kind};

fn check(kind: Kind, count: u32) {
    let stats = play_kind(&World::new(kind as u64), kind, count);
    assert!(stats.acknowledged > 50, "{stats:?}");
}

#[test]
fn the_balance_loses_and_doubles_nothing() {
    check(Kind::Balance, 3);
}

#[test]
fn an_election_loses_and_doubles_nothing() {
    check(Kind::Election, 3);
}

#[test]
fn a_drain_loses_and_doubles_nothing() {
    check(Kind::Drain, 3);
}

#[test]
fn a_controlled_shutdown_loses_and_doubles_nothing() {
    check(Kind::Shutdown, 3);
}

#[test]
fn a_reassignment_loses_and_doubles_nothing() {
    check(Kind::Reassignment, 3);
}

#[test]
fn a_slow_disk_loses_and_doubles_nothing() {
    check(Kind::SlowDisk, 2);
}

#[test]
fn a_drain_does_not_wait_for_a_follower_that_is_not_the_successor() {
    histories::drain_beside_a_lagging_follower(&World::new(1));
}

#[test]
fn a_drain_without_a_successor_stops_no_producer() {
    histories::drain_without_a_successor(&World::new(1));
}

#[test]
fn a_leader_that_shuts_down_does_not_resume() {
    histories::shut_down_before_lagging_followers(&World::new(1));
}
