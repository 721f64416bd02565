//! The records that a leader has sent in a follower's session, until the follower acknowledges their responses.
//!
//! Responses are numbered from 1. A request has the number of its response.
//!
//! Pure: no clock, no I/O.

use std::collections::VecDeque;

/// A session ends if it remembers more than this many [`Sent`], besides two for each partition. A
/// follower avoids that: it takes the partitions of a slow disk out of its session.
pub const UNACKNOWLEDGED_MAX: usize = 16_384;

/// The records of one partition in one response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sent {
    pub response: u64,
    /// The partition's slot in the session.
    pub slot: u32,
    /// The offset after the records.
    pub end: i64,
}

/// The responses of one session.
#[derive(Default)]
pub struct Responses {
    /// How many responses were made.
    count: u64,
    /// The last response with records. 0 if there is none.
    last_with_records: u64,
    /// The oldest comes first.
    unacknowledged: VecDeque<Sent>,
}

impl Responses {
    /// The number of the request that is handled now.
    pub const fn current(&self) -> u64 {
        self.count + 1
    }

    /// Notes that the current response has the records of this partition below `end`.
    pub fn add(&mut self, slot: u32, end: i64) {
        self.last_with_records = self.current();
        self.unacknowledged.push_back(Sent { response: self.current(), slot, end });
    }

    /// Notes that the current response is complete.
    pub const fn finish(&mut self) {
        self.count += 1;
    }

    /// Whether one of the last `count` responses had records.
    pub fn had_records_in_last(&self, count: u8) -> bool {
        self.last_with_records > self.count.saturating_sub(count.into())
    }

    /// Takes the next records that are durable, if all but the last `unflushed` responses are.
    pub fn take_acknowledged(&mut self, unflushed: u32) -> Option<Sent> {
        let last = self.count.saturating_sub(unflushed.into());
        self.unacknowledged.pop_front_if(|sent| sent.response <= last)
    }

    /// Whether a session with so many partitions must end.
    pub fn are_too_many(&self, partitions: usize) -> bool {
        self.unacknowledged.len() > UNACKNOWLEDGED_MAX + 2 * partitions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three responses. The second has no records.
    fn three() -> Responses {
        let mut responses = Responses::default();
        for ends in [&[5, 6][..], &[], &[7]] {
            for end in ends {
                responses.add(0, *end);
            }
            responses.finish();
        }
        responses
    }

    #[test]
    fn all_but_the_unflushed_responses_are_acknowledged() {
        for (unflushed, ends) in
            [(9, &[][..]), (3, &[]), (2, &[5, 6]), (1, &[5, 6]), (0, &[5, 6, 7])]
        {
            let mut responses = three();
            let taken = std::iter::from_fn(|| responses.take_acknowledged(unflushed));
            assert_eq!(taken.map(|sent| sent.end).collect::<Vec<_>>(), ends, "{unflushed}");
        }
    }

    #[test]
    fn a_request_has_crossed_records_if_an_unanswered_response_had_some() {
        assert!(!Responses::default().had_records_in_last(3));
        let mut responses = three();
        responses.finish();
        assert_eq!([0, 1, 2].map(|it| responses.had_records_in_last(it)), [false, false, true]);
    }
}
