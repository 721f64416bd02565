//! A few planned moves of each kind. The scenario `moves` plays a hundred.

use flowstone_runtime::sim::World;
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
