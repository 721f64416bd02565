//! The file that records which tombstones were removed from a log. It has the form of Kafka's
//! checkpoints, with one entry of two numbers.

use alloc::format;
use alloc::string::String;
use flowstone_types::{NodeId, Offset, TombstoneState};

use crate::checkpoint::Lines;

/// The text of the file. -1 stands for `None`.
pub fn encode(state: TombstoneState) -> String {
    let expired_below = state.expired_below.map_or(-1, |offset| offset.0);
    format!("0\n1\n{expired_below} {}\n", state.copying_from.map_or(-1, |node| node.0))
}

/// `None` if the file is damaged.
pub fn decode(text: &str) -> Option<TombstoneState> {
    let (offset, node) = Lines::open(text).ok()?.next()?.ok()?.split_once(' ')?;
    let offset = offset.parse().ok()?;
    let node = node.parse().ok()?;
    Some(TombstoneState {
        expired_below: (offset >= 0).then_some(Offset(offset)),
        copying_from: (node >= 0).then_some(NodeId(node)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_an_offset_and_a_leader() {
        let copy = TombstoneState { expired_below: Some(Offset(0)), copying_from: Some(NodeId(7)) };
        for (state, text) in [(copy, "0\n1\n0 7\n"), (TombstoneState::default(), "0\n1\n-1 -1\n")] {
            assert_eq!(encode(state), text);
            assert_eq!(decode(text), Some(state));
            assert_eq!(decode(&text[..5]), None);
        }
    }
}
