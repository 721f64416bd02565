//! A short seed of the scenario `mirror` in each mode.

use flowstone_runtime::sim::World;
use flowstone_simulator::scenarios::transactions::mirrored::{play_short_copy, play_short_exact};
use flowstone_simulator::seeds::{Scenario, Stats, run};

fn passes(play: fn(&World) -> Stats, seed: u64) {
    let stats = run(&Scenario { name: "mirror", about: "", play }, seed..seed + 1, 200);
    let stats = stats.unwrap_or_else(|failure| panic!("{}{}", failure.trace, failure.message));
    assert!(stats.acknowledged > 0, "{stats:?}");
}

#[test]
fn exact_gives_the_same_offsets() {
    passes(play_short_exact, 1);
}

#[test]
fn copy_gives_each_record_once() {
    passes(play_short_copy, 1);
}
