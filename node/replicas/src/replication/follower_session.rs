//! The fetch session (KIP-227) of one connection to a leader, as the follower keeps it.
//!
//! The fetcher always says all replicas that it fetches, and gets an answer for each. On the wire, a request names only the
//! replicas whose position has changed, and a response only those that have news.
//!
//! Pure: it knows neither connections nor time.

use flowstone_raft::messages::{FetchPartition, FetchedPartition};
use flowstone_types::PartitionId;
use foldhash::fast::FixedState;
use std::collections::HashMap;

/// A request for fewer replicas opens no session. It would gain little, and Apache Kafka has room for 1,000 sessions.
const REPLICAS_MIN: usize = 8;
/// The id of no session.
const NO_SESSION: i32 = 0;
/// The epoch of a full request that opens a session.
const OPENS: i32 = 0;
/// The epoch of a full request without a session.
const CLOSES: i32 = -1;

/// What the leader remembers of the requests on one connection.
#[derive(Default)]
pub struct Session {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    replicas: HashMap<PartitionId, Remembered, FixedState>,
}

struct Remembered {
    wanted: FetchPartition,
    /// The high watermark and the log start offset of the last answer. `None` if that was an error, or has not come.
    told: Option<(i64, i64)>,
    /// The epoch of the last request that it was in.
    epoch: i32,
}

/// What a request says.
#[derive(Debug, Default, PartialEq)]
pub struct Asking {
    /// The session id.
    pub id: i32,
    /// The session epoch.
    pub epoch: i32,
    /// The replicas that are new in the session, or have another position.
    pub named: Vec<(PartitionId, FetchPartition)>,
    /// The replicas that leave the session.
    pub forgotten: Vec<PartitionId>,
}

impl Asking {
    /// Whether it builds on earlier requests.
    pub fn is_incremental(&self) -> bool {
        self.epoch > OPENS
    }
}

impl Session {
    /// The request that fetches exactly these replicas. [`Self::answered`] or [`Self::failed`] follows.
    pub fn ask(
        &mut self,
        all: impl ExactSizeIterator<Item = (PartitionId, FetchPartition)>,
    ) -> Asking {
        let (count, epoch) = (all.len(), self.epoch);
        if epoch == OPENS && count < REPLICAS_MIN {
            let id = std::mem::take(self).id;
            return Asking { id, epoch: CLOSES, named: all.collect(), forgotten: Vec::new() };
        }
        let mut asking = Asking { id: self.id, epoch, ..Asking::default() };
        for (id, wanted) in all {
            match self.replicas.get_mut(&id) {
                Some(known) if known.wanted == wanted => {
                    known.epoch = epoch;
                    continue;
                }
                Some(known) => (known.wanted, known.epoch) = (wanted.clone(), epoch),
                None => {
                    let new = Remembered { wanted: wanted.clone(), told: None, epoch };
                    self.replicas.insert(id, new);
                }
            }
            asking.named.push((id, wanted));
        }
        if self.replicas.len() > count {
            let left = self.replicas.extract_if(|_, known| known.epoch != epoch);
            asking.forgotten = left.map(|(id, _)| id).collect();
            asking.forgotten.sort_unstable();
        }
        asking
    }

    /// The leader has answered with this session id, and for these replicas.
    pub fn answered<'a>(
        &mut self,
        session_id: i32,
        answers: impl Iterator<Item = (&'a PartitionId, &'a FetchedPartition)>,
    ) {
        if session_id == NO_SESSION {
            *self = Self::default();
            return;
        }
        (self.id, self.epoch) = (session_id, self.epoch.checked_add(1).unwrap_or(1));
        for (id, answer) in answers {
            if let Some(known) = self.replicas.get_mut(id) {
                let watermarks = (answer.high_watermark, answer.log_start_offset);
                known.told = (answer.error_code == 0).then_some(watermarks);
            }
        }
    }

    /// The answer that a response stands for where it leaves a replica out: no records, and the watermarks as before.
    pub fn unchanged(&self, id: PartitionId) -> Option<FetchedPartition> {
        let (high_watermark, log_start_offset) = self.replicas.get(&id)?.told?;
        Some(FetchedPartition { high_watermark, log_start_offset, ..FetchedPartition::default() })
    }

    /// The request has failed, so nobody knows what the leader remembers. The next one replaces the session.
    pub fn failed(&mut self) {
        *self = Self { id: self.id, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::Uuid;
    use std::ops::Range;

    fn id(index: i32) -> PartitionId {
        PartitionId { topic: Uuid(7), index }
    }

    /// Asks for these replicas. The one at `moved` is at offset 5, the others at 0.
    fn ask(session: &mut Session, replicas: Range<i32>, moved: i32) -> Asking {
        session.ask(replicas.map(|partition| {
            let fetch_offset = if partition == moved { 5 } else { 0 };
            (id(partition), FetchPartition { partition, fetch_offset, ..FetchPartition::default() })
        }))
    }

    fn answer(session: &mut Session, session_id: i32, replicas: Range<i32>, error_code: i16) {
        let mut answer = FetchedPartition::default();
        (answer.high_watermark, answer.log_start_offset, answer.error_code) = (3, 1, error_code);
        let ids: Vec<_> = replicas.map(id).collect();
        session.answered(session_id, ids.iter().map(|id| (id, &answer)));
    }

    fn named(asking: &Asking) -> (i32, i32, Vec<i32>) {
        (asking.id, asking.epoch, asking.named.iter().map(|(id, _)| id.index).collect())
    }

    fn opened() -> Session {
        let mut session = Session::default();
        assert_eq!(named(&ask(&mut session, 0..10, -1)), (0, 0, (0..10).collect()));
        answer(&mut session, 77, 0..10, 0);
        session
    }

    #[test]
    fn a_request_names_only_what_has_changed() {
        let mut session = opened();
        assert_eq!(ask(&mut session, 0..10, -1), Asking { id: 77, epoch: 1, ..Asking::default() });
        answer(&mut session, 77, 0..0, 0);
        let asking = ask(&mut session, 2..11, 4);
        assert_eq!(named(&asking), (77, 2, vec![4, 10]));
        assert_eq!(asking.forgotten, [id(0), id(1)]);
        answer(&mut session, 77, 10..11, 0);
        assert_eq!(named(&ask(&mut session, 1..11, 4)), (77, 3, vec![1]), "it comes back");
    }

    #[test]
    fn what_is_left_out_is_as_before_unless_that_was_an_error() {
        let mut session = opened();
        ask(&mut session, 0..11, -1);
        answer(&mut session, 77, 0..1, 6);
        let same = session.unchanged(id(1)).unwrap();
        assert_eq!((same.high_watermark, same.log_start_offset, same.error_code), (3, 1, 0));
        assert_eq!((same.diverging_epoch.epoch, same.records.unwrap_or_default().len()), (-1, 0));
        assert_eq!((session.unchanged(id(0)), session.unchanged(id(10))), (None, None));
    }

    #[test]
    fn after_a_failure_a_full_request_replaces_the_session() {
        let mut session = opened();
        ask(&mut session, 0..10, 4);
        session.failed();
        assert_eq!(named(&ask(&mut session, 0..10, 4)), (77, 0, (0..10).collect()));
        assert_eq!(session.unchanged(id(1)), None);
    }

    #[test]
    fn a_leader_without_room_gets_full_requests() {
        let mut session = Session::default();
        for _ in 0..2 {
            assert_eq!(named(&ask(&mut session, 0..10, -1)), (0, 0, (0..10).collect()));
            answer(&mut session, NO_SESSION, 0..10, 0);
        }
    }

    #[test]
    fn a_small_request_keeps_a_session_and_opens_none() {
        let mut session = opened();
        assert_eq!(ask(&mut session, 0..2, -1).forgotten.len(), 8);
        session.failed();
        assert_eq!(named(&ask(&mut session, 0..2, -1)), (77, -1, vec![0, 1]));
        answer(&mut session, NO_SESSION, 0..2, 0);
        assert_eq!(named(&ask(&mut session, 0..2, -1)), (0, -1, vec![0, 1]));
    }

    #[test]
    fn the_epoch_wraps_to_one() {
        let mut session = opened();
        session.epoch = i32::MAX;
        ask(&mut session, 0..10, -1);
        answer(&mut session, 77, 0..0, 0);
        assert_eq!(named(&ask(&mut session, 0..10, -1)), (77, 1, vec![]));
    }
}
