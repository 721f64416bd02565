//! Plays the fixed seeds of a test.

use std::ops::Range;

use flowstone_runtime::sim::World;
use flowstone_simulator::seeds::{Stats, run};

/// Plays these seeds. Panics with the trace of the first one that fails.
pub fn pass(play: fn(&World) -> Stats, seeds: Range<u64>) -> Stats {
    run(play, seeds, 200).unwrap_or_else(|failure| {
        panic!("{}seed {}: {}", failure.trace, failure.seed, failure.message)
    })
}

/// The same for single seeds.
pub fn pass_each(play: fn(&World) -> Stats, seeds: &[u64]) {
    for &seed in seeds {
        pass(play, seed..seed + 1);
    }
}
