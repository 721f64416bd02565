//! Keyed records through one broker, with the misses of the processor's caches.
//!
//! A batch of one record costs more time in waiting for memory than in instructions.

use anyhow::Result;

use crate::daemon::{Daemon, Events};
use crate::load::{COUNTED_REQUESTS, Load, Shape};

/// The number of partitions in the lines `keyed-wide`. One request may make 10,000 metadata records, and one of them is the topic's.
pub const WIDE_PARTITIONS: usize = 9_999;

/// The counts for one record: its produce, and the fetch that it wakes.
pub fn count(daemon: &mut Daemon, shape: Shape) -> Result<Events> {
    let mut load = Load::new(daemon, shape)?;
    daemon.start_counting()?;
    load.repeat(COUNTED_REQUESTS)?; // Fills the simulated caches.
    let all = daemon.count(|| load.repeat(COUNTED_REQUESTS))?;
    let each = |count: u64| count / (COUNTED_REQUESTS * shape.records) as u64;
    let events = Events {
        instructions: each(all.instructions),
        code_misses: each(all.code_misses),
        data_misses: each(all.data_misses),
        second_level_misses: each(all.second_level_misses),
    };
    let Events { instructions, code_misses, data_misses, second_level_misses } = events;
    println!(
        "# {instructions} instructions; misses of the first-level caches: {code_misses} for code, {data_misses} for data; of the second-level cache: {second_level_misses}"
    );
    Ok(events)
}

/// See [`Load::nanos`].
pub fn nanos(daemon: &mut Daemon, shape: Shape) -> Result<u64> {
    Load::new(daemon, shape)?.nanos(daemon)
}
