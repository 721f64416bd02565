//! A few seeds of each layer, so that `cargo test` alone would see a broken core; `make test` plays more.

use flowstone_core_simulator::LAYERS;
use flowstone_core_simulator::run::Stats;
use flowstone_core_simulator::seeds::run;

const SEEDS: u64 = 20;
const EVENTS: u64 = 2_000;

#[test]
fn the_first_seeds_of_each_layer_pass() {
    for layer in &LAYERS {
        let played = run(layer, 0..SEEDS, EVENTS, 2);
        let Stats { events, committed, .. } = played.unwrap_or_else(|failure| {
            panic!("{}: seed {}: {}", layer.name, failure.asked.seed, failure.violation)
        });
        assert!(events >= SEEDS * EVENTS, "{}: {events} events", layer.name);
        assert!(
            committed > 0,
            "{}: a world in which nothing is ever committed shows nothing",
            layer.name
        );
    }
}

/// A broker that stopped in order is heard a moment before its next process registers with its epoch.
#[test]
fn a_process_that_stopped_in_order_lives_no_more() {
    let layer = LAYERS.iter().find(|layer| layer.name == "cluster").unwrap();
    if let Err(failure) = run(layer, 3447..3448, EVENTS, 1) {
        panic!("{}", failure.violation);
    }
}

/// A follower starts its log anew because of a response with batches, and appends none of them.
#[test]
fn a_follower_goes_on_after_it_has_dropped_the_batches_of_a_response() {
    let layer = LAYERS.iter().find(|layer| layer.name == "cluster").unwrap();
    if let Err(failure) = run(layer, 95_000_373..95_000_374, EVENTS, 1) {
        panic!("{}", failure.violation);
    }
}
