//! Makes a failing run smaller: leaves out what it does not need to fail in the same way.
//!
//! Works on the plan's entries by number (delta debugging), so it knows no scenario. The order is: half
//! of the entries, a quarter, ... single ones, until nothing more can go; then good weather.

use crate::plan::Keep;
use crate::run::{Asked, Outcome, Violation};

/// Most runs that are tried: some seconds' worth.
const TRIES_MAX: usize = 3_000;

/// The smallest run found that breaks the same rule as `asked`, which broke `violation` after
/// `planned` entries of its plan.
pub fn shrink(
    play: fn(&Asked) -> Outcome,
    asked: &Asked,
    planned: u32,
    violation: &Violation,
) -> Asked {
    let mut tries = 0;
    let mut fails = |candidate: &Asked| {
        tries += 1;
        let outcome = play(candidate);
        let same = outcome.violation.is_some_and(|found| found.rule == violation.rule);
        (same && tries <= TRIES_MAX).then_some(outcome.planned)
    };
    let with =
        |entries: &[u32], calm| Asked { keep: Keep::only(entries.to_vec()), calm, ..asked.clone() };
    let mut best = asked.clone();
    for calm in [asked.calm, true] {
        let mut entries =
            best.keep.entries().map_or_else(|| (0..planned).collect(), <[u32]>::to_vec);
        if fails(&with(&entries, calm)).is_none() {
            continue; // It needs the bad weather.
        }
        let mut piece = entries.len().div_ceil(2);
        while piece > 0 {
            let mut at = 0;
            let mut smaller = false;
            while at < entries.len() {
                let mut fewer = entries.clone();
                fewer.drain(at..(at + piece).min(entries.len()));
                if let Some(planned) = fails(&with(&fewer, calm)) {
                    fewer.retain(|number| *number < planned);
                    entries = fewer;
                    smaller = true;
                } else {
                    at += piece;
                }
            }
            // Single entries are tried until none can go: what one needed may be gone now.
            piece = if piece == 1 { usize::from(smaller) } else { piece.div_ceil(2) };
        }
        best = with(&entries, calm);
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails where 3 and 17 both happen; at 20, in another way, where 5 does not.
    fn toy(asked: &Asked) -> Outcome {
        let (planned, violation) = match [3, 17, 5].map(|number| asked.keep.keeps(number)) {
            [true, true, _] => (18, Some(violation("two"))),
            [.., false] => (21, Some(violation("other"))),
            _ => (30, None),
        };
        Outcome { planned, violation, ..Outcome::default() }
    }

    fn violation(rule: &str) -> Violation {
        Violation { rule: rule.to_owned(), text: String::new() }
    }

    #[test]
    fn what_a_failure_does_not_need_goes() {
        let small = shrink(toy, &Asked::whole(0, 0), 18, &violation("two"));
        assert_eq!(small.keep.entries(), Some(&[3, 17][..]));
        assert!(small.calm, "the weather did not matter");
    }
}
