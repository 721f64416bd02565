//! The replicas that one connection to a leader fetches, and its fetch session (KIP-227).
//!
//! A replica stays until it is removed. A request names only the replicas that are new or have another position, and a response
//! only those that have news. Nothing here looks at the others, unless the leader keeps no session.
//!
//! Pure: it knows neither connections nor time.

use flowstone_partition::FetchPosition;
use flowstone_raft::messages::FetchedPartition;
use flowstone_types::PartitionId;
use flowstone_wire::tombstones::ExpiredBelow;
use foldhash::fast::FixedState;
use std::collections::HashMap;

/// A long poll for fewer replicas opens no session. It would gain little, and Apache Kafka has room for 1,000 sessions.
const REPLICAS_MIN: usize = 8;
/// The id of no session.
const NO_SESSION: i32 = 0;
/// The epoch of a full request that opens a session.
const OPENS: i32 = 0;
/// The epoch of a full request without a session.
const CLOSES: i32 = -1;

/// The replicas of one connection, and what the leader remembers of them.
#[derive(Default)]
pub struct Session {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    replicas: HashMap<PartitionId, Member, FixedState>,
    /// How many of them are fetched.
    count: usize,
    /// The replicas that the next request names or forgets.
    changed: Vec<PartitionId>,
    next_turn: u64,
}

#[derive(Default)]
struct Member {
    /// `None` once it was removed.
    position: Option<FetchPosition>,
    /// The high watermark and the log start offset of the last answer. `None` if that was an error, or has not come.
    told: Option<(i64, i64)>,
    /// The removed tombstones of the last answer.
    expired: Option<ExpiredBelow>,
    /// A full request begins with the replicas that have waited longest.
    turn: u64,
    /// Whether it is in `changed`.
    is_changed: bool,
    /// Whether the last request has named it, and no answer has come.
    is_awaited: bool,
}

/// What a request says.
#[derive(Debug, Default, PartialEq)]
pub struct Asking {
    /// The session id.
    pub id: i32,
    /// The session epoch.
    pub epoch: i32,
    /// The replicas that are new in the session, or have another position.
    pub named: Vec<(PartitionId, FetchPosition)>,
    /// The replicas that leave the session.
    pub forgotten: Vec<PartitionId>,
}

/// The answer for a replica. `None` if the leader owes one.
pub type Answer = (PartitionId, Option<FetchedPartition>);

impl Asking {
    /// Whether it builds on earlier requests.
    pub fn is_incremental(&self) -> bool {
        self.epoch > OPENS
    }
}

impl Session {
    /// How many replicas are fetched.
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Where a replica is fetched. `None` if it is not.
    pub fn position(&self, id: PartitionId) -> Option<FetchPosition> {
        self.replicas.get(&id)?.position
    }

    /// Fetches a replica at this position from now on.
    pub fn put(&mut self, id: PartitionId, position: FetchPosition) {
        let member = self.replicas.entry(id).or_default();
        match member.position.replace(position) {
            Some(before) if before == position => return,
            Some(_) => {}
            None => {
                member.turn = self.next_turn;
                (self.next_turn, self.count) = (self.next_turn + 1, self.count + 1);
            }
        }
        if !std::mem::replace(&mut member.is_changed, true) {
            self.changed.push(id);
        }
    }

    /// No longer fetches a replica.
    pub fn remove(&mut self, id: PartitionId) {
        let Some(member) = self.replicas.get_mut(&id) else { return };
        self.count -= usize::from(member.position.take().is_some());
        if !std::mem::replace(&mut member.is_changed, true) {
            self.changed.push(id);
        }
    }

    /// Removes all replicas, and returns them.
    pub fn remove_all(&mut self) -> Vec<(PartitionId, FetchPosition)> {
        let all = self.all();
        for (id, _) in &all {
            self.remove(*id);
        }
        all
    }

    /// The next request. [`Self::answered`] or [`Self::failed`] follows. A short poll always opens a session, because it may be
    /// repeated a hundred times a second.
    pub fn ask(&mut self, is_short: bool) -> Asking {
        let mut asking = Asking { id: self.id, epoch: self.epoch, ..Asking::default() };
        for id in self.changed.drain(..) {
            let member = self.replicas.get_mut(&id).expect("it stays until it is forgotten here");
            (member.is_changed, member.is_awaited) = (false, true);
            if let Some(position) = member.position {
                asking.named.push((id, position));
            } else {
                self.replicas.remove(&id);
                asking.forgotten.push(id);
            }
        }
        if asking.is_incremental() {
            asking.forgotten.sort_unstable();
            return asking;
        }
        for member in self.replicas.values_mut() {
            (member.told, member.is_awaited) = (None, true);
        }
        let epoch = if self.count < REPLICAS_MIN && !is_short { CLOSES } else { OPENS };
        Asking { id: self.id, epoch, named: self.all(), forgotten: Vec::new() }
    }

    /// The leader has answered `asking` with this session id. Returns its answers, and one for each replica that was named and is
    /// left out: no records, and the watermarks as before.
    pub fn answered(
        &mut self,
        asking: &Asking,
        session_id: i32,
        answers: impl Iterator<Item = (PartitionId, FetchedPartition)>,
    ) -> Vec<Answer> {
        self.id = session_id;
        self.epoch =
            if session_id == NO_SESSION { OPENS } else { self.epoch.checked_add(1).unwrap_or(1) };
        let mut all = Vec::new();
        for (id, answer) in answers {
            let Some(member) = self.replicas.get_mut(&id) else { continue };
            let watermarks = (answer.high_watermark, answer.log_start_offset);
            (member.told, member.is_awaited) =
                ((answer.error_code == 0).then_some(watermarks), false);
            member.expired = ExpiredBelow::of(&answer.unknown_tags);
            all.push((id, Some(answer)));
        }
        for (id, _) in &asking.named {
            if let Some(member) = self.replicas.get(id).filter(|member| member.is_awaited) {
                let unchanged = member.told.map(|(high_watermark, log_start_offset)| {
                    let mut answer =
                        FetchedPartition { high_watermark, log_start_offset, ..Default::default() };
                    if let Some(expired) = member.expired {
                        expired.add_to(&mut answer.unknown_tags);
                    }
                    answer
                });
                all.push((*id, unchanged));
            }
        }
        all
    }

    /// The request has failed, so nobody knows what the leader remembers. The next one replaces the session.
    pub const fn failed(&mut self) {
        self.epoch = OPENS;
    }

    /// The request that ends the session. `None` if the leader keeps none.
    pub fn close(self) -> Option<Asking> {
        (self.id != NO_SESSION).then(|| Asking { id: self.id, epoch: CLOSES, ..Asking::default() })
    }

    fn all(&self) -> Vec<(PartitionId, FetchPosition)> {
        let fetched =
            |(id, member): (&PartitionId, &Member)| Some((member.turn, *id, member.position?));
        let mut all: Vec<_> = self.replicas.iter().filter_map(fetched).collect();
        all.sort_unstable_by_key(|(turn, ..)| *turn);
        all.into_iter().map(|(_, id, position)| (id, position)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::{LeaderEpoch, NodeId, Offset, Uuid};
    use std::ops::Range;

    fn id(index: i32) -> PartitionId {
        PartitionId { topic: Uuid(7), index }
    }

    fn put(session: &mut Session, replicas: Range<i32>, offset: i64) {
        let position = FetchPosition {
            leader: NodeId(1),
            leader_epoch: LeaderEpoch(0),
            offset: Offset(offset),
            last_fetched_epoch: None,
            log_start: Offset::ZERO,
            high_watermark: Offset::ZERO,
        };
        replicas.for_each(|index| session.put(id(index), position));
    }

    /// Asks, and answers with this session id for these replicas.
    fn exchange(
        session: &mut Session,
        session_id: i32,
        replicas: Range<i32>,
        error_code: i16,
    ) -> (Asking, Vec<Answer>) {
        let mut answer = FetchedPartition::default();
        (answer.high_watermark, answer.log_start_offset, answer.error_code) = (3, 1, error_code);
        let asking = session.ask(false);
        let answers = replicas.map(|index| (id(index), answer.clone()));
        let answers = session.answered(&asking, session_id, answers);
        (asking, answers)
    }

    fn named(asking: &Asking) -> (i32, i32, Vec<i32>) {
        (asking.id, asking.epoch, asking.named.iter().map(|(id, _)| id.index).collect())
    }

    fn opened() -> Session {
        let mut session = Session::default();
        put(&mut session, 0..10, 0);
        assert_eq!(named(&exchange(&mut session, 77, 0..10, 0).0), (0, 0, (0..10).collect()));
        session
    }

    #[test]
    fn a_request_names_only_what_has_changed() {
        let mut session = opened();
        put(&mut session, 0..10, 0);
        let quiet = (Asking { id: 77, epoch: 1, ..Asking::default() }, Vec::new());
        assert_eq!(exchange(&mut session, 77, 0..0, 0), quiet);
        put(&mut session, 4..5, 5);
        put(&mut session, 10..11, 0);
        (0..2).for_each(|index| session.remove(id(index)));
        let (asking, _) = exchange(&mut session, 77, 10..11, 0);
        assert_eq!(named(&asking), (77, 2, vec![4, 10]));
        assert_eq!((asking.forgotten, session.count()), (vec![id(0), id(1)], 9));
        put(&mut session, 1..2, 0);
        assert_eq!(named(&session.ask(false)), (77, 3, vec![1]), "it comes back");
    }

    #[test]
    fn what_is_named_and_left_out_is_as_before_unless_that_was_an_error() {
        let mut session = opened();
        exchange(&mut session, 77, 0..1, 6);
        put(&mut session, 0..2, 5);
        put(&mut session, 10..11, 0);
        let (_, mut answers) = exchange(&mut session, 77, 0..0, 0);
        let same = answers.remove(1).1.unwrap();
        assert_eq!((same.high_watermark, same.log_start_offset, same.error_code), (3, 1, 0));
        assert_eq!((same.diverging_epoch.epoch, same.records.unwrap_or_default().len()), (-1, 0));
        assert_eq!(answers, [(id(0), None), (id(10), None)]);
    }

    #[test]
    fn after_a_failure_a_full_request_replaces_the_session() {
        let mut session = opened();
        session.ask(false);
        session.failed();
        let (asking, answers) = exchange(&mut session, 78, 1..10, 0);
        assert_eq!(named(&asking), (77, 0, (0..10).collect()));
        assert_eq!(answers.last(), Some(&(id(0), None)));
    }

    #[test]
    fn a_leader_without_room_gets_full_requests_that_begin_with_those_who_waited() {
        let mut session = Session::default();
        put(&mut session, 0..10, 0);
        assert_eq!(
            named(&exchange(&mut session, NO_SESSION, 0..10, 0).0),
            (0, 0, (0..10).collect())
        );
        session.remove(id(0));
        put(&mut session, 0..1, 5);
        assert_eq!(named(&session.ask(false)), (0, 0, (1..10).chain([0]).collect()));
    }

    #[test]
    fn a_small_request_keeps_a_session_and_opens_none() {
        let mut session = opened();
        assert_eq!(session.remove_all().len(), 10);
        put(&mut session, 0..2, 0);
        assert_eq!(session.ask(false).forgotten.len(), 8);
        session.failed();
        assert_eq!(named(&exchange(&mut session, NO_SESSION, 0..2, 0).0), (77, -1, vec![0, 1]));
        assert_eq!(named(&session.ask(false)), (0, -1, vec![0, 1]));
    }

    #[test]
    fn the_epoch_wraps_to_one() {
        let mut session = opened();
        session.epoch = i32::MAX;
        exchange(&mut session, 77, 0..0, 0);
        assert_eq!(named(&session.ask(false)), (77, 1, vec![]));
    }

    #[test]
    fn a_short_poll_opens_a_session_for_one_replica() {
        let mut session = Session::default();
        put(&mut session, 0..1, 0);
        assert_eq!((session.ask(false).epoch, session.ask(true).epoch), (CLOSES, OPENS));
    }
}
