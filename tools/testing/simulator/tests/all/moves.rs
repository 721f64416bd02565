//! Planned moves of a leader whose followers lag for long. `swarm.rs` has the ordinary moves.

use flowstone_runtime::sim::World;
use flowstone_simulator::scenarios::cluster::stalls::histories;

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
