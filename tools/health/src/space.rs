//! The space on disks.

use crate::finding::{Finding, State};

/// A full disk refuses writes; a quarter left is time to act.
pub fn judge_space(dir: &str, total: u64, free: u64) -> Finding {
    const CHECK: &str = "free space";
    let free_percent = (free.saturating_mul(100) / total.max(1)).min(100);
    let found = format!("{dir}: {} % full, {} free", 100 - free_percent, bytes_text(free as f64));
    let (state, advice) = match free_percent {
        0..5 => (
            State::Wrong,
            "Producers are refused once the disk is full. Shorten the retention, or add a disk.",
        ),
        5..25 => {
            (State::Warning, "Less than a quarter is left. Shorten the retention, or add a disk.")
        }
        _ => (State::Good, ""),
    };
    Finding::new(CHECK, state, found, advice)
}

/// Bytes in words: three digits and a unit of 1,000s, as disks and networks are sold.
pub fn bytes_text(bytes: f64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let mut value = bytes;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && value < 99.95);
    format!("{value:.digits$} {}", UNITS[unit])
}
