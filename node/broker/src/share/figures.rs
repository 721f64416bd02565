//! The share partitions of a shard, and the share sessions of the broker.

use super::dead_letter_writes::DeadLetterCounts;
use super::partitions::Shares;
use flowstone_share::{AckType, Text};
use std::cell::Cell;
use std::collections::BTreeMap;

/// One shard's figures.
pub struct OfShares {
    /// Share sessions.
    pub sessions: u64,
    /// Share partitions that sessions use.
    pub partitions: u64,
    /// Offsets between the start offsets and the last records that were handed out.
    pub in_flight: u64,
    /// Acknowledged records, by the number of the type.
    pub acknowledged: [u64; AckType::ALL.len()],
    /// Records whose lock has expired.
    pub expired: u64,
    /// Records that were archived at their delivery limit.
    pub exhausted: u64,
    /// Dead letters, by group.
    pub dead_letters: BTreeMap<Text, DeadLetterCounts>,
}

impl OfShares {
    /// The figures now.
    pub fn look(shares: &Shares) -> Self {
        let led = shares.led.borrow();
        let in_flight = led.values().filter_map(|led| led.with(|core| core.in_flight()).ok()?);
        Self {
            sessions: shares.sessions.get() as u64,
            partitions: led.len() as u64,
            in_flight: in_flight.fold(0, |sum: u64, count| sum.saturating_add(count as u64)),
            acknowledged: shares.acknowledged.each_ref().map(Cell::get),
            expired: shares.expired.get(),
            exhausted: shares.exhausted.get(),
            dead_letters: shares.dead_letters.counts.borrow().clone(),
        }
    }
}
