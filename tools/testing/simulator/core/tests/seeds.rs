//! A few seeds, so that `cargo test` alone would see a broken quorum; `make test` plays more.

use flowstone_core_simulator::run::Stats;
use flowstone_core_simulator::seeds::run;

const SEEDS: u64 = 20;
const EVENTS: u64 = 2_000;

#[test]
fn the_first_seeds_pass() {
    let Stats { events, committed, .. } = run(0..SEEDS, EVENTS, 2)
        .unwrap_or_else(|failure| panic!("seed {}: {}", failure.asked.seed, failure.violation));
    assert!(events >= SEEDS * EVENTS, "{events} events");
    assert!(committed > 0, "a world in which nothing is ever committed shows nothing");
}
