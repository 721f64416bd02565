//! Whether records are found by their time, as consumers that start at a time look for them.

use std::thread::sleep;
use std::time::Instant;

use anyhow::bail;
use flowstone_types::Timestamp;

use super::read::Found;
use super::{AGAIN_AFTER, Link, SETTLE_MAX, Shared, To};
use crate::client::{EARLIEST, offset_for_time};
use crate::stage::Random;

/// Times that are looked up in each partition.
const LOOKUPS: usize = 10;

/// Looks up the times of some records of `log`, which is the whole partition behind what retention has taken.
pub(super) fn check(shared: &Shared, partition: i32, log: &[Found]) -> anyhow::Result<()> {
    let mut link = Link::new(shared);
    let mut random = Random::new(log.len() as u64);
    let until = Instant::now() + SETTLE_MAX;
    for _ in 0..LOOKUPS.min(log.len()) {
        let Timestamp(time) = random.pick(log).time;
        if time < 0 {
            continue; // It has none.
        }
        let right = log.iter().find(|found| found.time.0 >= time).map(|found| found.offset);
        let right = right.expect("the record itself is one");
        loop {
            let topic = &shared.plan.topic;
            match link.with(To::Leader(partition), |client| {
                offset_for_time(client, topic, partition, time)
            }) {
                Some(Ok(found)) if found == right => break,
                Some(Ok(found)) => {
                    // Retention may have taken the right one since the log was read. What it had taken before may be back
                    // after a power loss, with such a time.
                    let start = link.with(To::Leader(partition), |client| {
                        offset_for_time(client, topic, partition, EARLIEST)
                    });
                    let is_back = |start| start <= found && found < log[0].offset;
                    if matches!(start, Some(Ok(start)) if start > right || is_back(start)) {
                        break;
                    }
                    let place = shared.place(partition);
                    bail!("{place}: the first record of time {time} is at {right}, found {found}");
                }
                answer if Instant::now() > until => {
                    bail!(
                        "{}: time {time} cannot be looked up: {answer:?}",
                        shared.place(partition)
                    )
                }
                _ => sleep(AGAIN_AFTER),
            }
        }
    }
    Ok(())
}
