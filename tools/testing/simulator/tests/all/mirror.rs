//! A short seed of the scenario `mirror` in each mode.

use flowstone_runtime::sim::World;
use flowstone_simulator::scenarios::transactions::mirrored::{play_short_copy, play_short_exact};
use flowstone_simulator::seeds::Stats;

use crate::seeds::pass;

fn passes(play: fn(&World) -> Stats, seed: u64) {
    let stats = pass(play, seed..seed + 1);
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
