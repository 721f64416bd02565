//! The replicas that one connection to a leader fetches, and its fetch session (KIP-227).
//!
//! A replica stays until it is removed. A request names only the replicas whose position the leader does not know, and a response
//! only those that have news. Nothing here looks at the others, unless the leader keeps no session.
//!
//! `acknowledgements.rs` says when a replica is *in step*, so that no request names it.
//!
//! Invariant: an answer counts only if the leader has read at the replica's present position.
//!
//! Pure: it knows no connection, and time is a value.

mod acknowledgements;

use super::pacing::{Counts, Pacing};
use flowstone_partition::FetchPosition;
use flowstone_types::{Instant, Offset, PartitionId};
use flowstone_wire::fetch::LeaderAnswer;
use flowstone_wire::pipelining::{Acknowledgement, Pipelining};
use flowstone_wire::tombstones::ExpiredBelow;
use foldhash::fast::FixedState;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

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
    counts: Counts,
    /// The replicas that the next request names or forgets.
    changed: Vec<PartitionId>,
    /// The replicas in step whose durable end has risen since the last request.
    flushed: Vec<PartitionId>,
    /// The appends that are not acknowledged, the oldest first. [`Self::leave_out_slow_replicas`] limits them.
    appends: VecDeque<Append>,
    /// Whether the leader must hear of a replica at once.
    has_news: bool,
    /// Whether the leader takes acknowledgements.
    is_acknowledging: bool,
    /// The number of the last request.
    sent: u64,
    pacing: Pacing,
}

#[derive(Default)]
struct Member {
    /// `None` once it was removed.
    position: Option<FetchPosition>,
    /// The high watermark and the log start offset of the last answer. `None` if that answer was an
    /// error, or has not come.
    told: Option<(Offset, Offset)>,
    /// The removed tombstones of the last answer.
    expired: Option<ExpiredBelow>,
    /// The first request that reads at this position. A full request begins with the replicas that have waited longest.
    since: u64,
    /// The last request that has named or forgotten it.
    named_in: u64,
    /// The durable end that the leader knows.
    reported: Offset,
    /// Whether the leader's session has this position.
    is_in_step: bool,
    /// Whether it is in `changed`.
    is_changed: bool,
    /// Whether it has had no answer at this position.
    is_awaited: bool,
}

/// The records of one response in the log of a replica.
#[derive(Clone, Copy)]
struct Append {
    /// The number of the request.
    response: u64,
    id: PartitionId,
    /// The offset after the records.
    end: Offset,
}

/// What a request says.
#[derive(Debug, Default, PartialEq)]
pub struct Asking {
    /// Counts the requests of all sessions on this connection.
    pub number: u64,
    /// The follower's acknowledgement of the earlier responses.
    pub acknowledgement: Acknowledgement,
    /// The session id.
    pub id: i32,
    /// The session epoch.
    pub epoch: i32,
    /// The replicas that are new in the session, or have another position. None of them is waiting
    /// for a flush.
    pub named: Vec<(PartitionId, FetchPosition)>,
    /// The replicas that leave the session.
    pub forgotten: Vec<PartitionId>,
}

/// The answer for a replica. `None` if the leader should have answered, but has not.
pub type Answer = (PartitionId, Option<LeaderAnswer>);

impl Asking {
    /// Whether the request builds on earlier requests.
    pub fn is_incremental(&self) -> bool {
        self.epoch > OPENS
    }
}

impl Session {
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// The position at which a replica is fetched. `None` if the replica is not fetched, or if
    /// `asking` has asked for other records.
    pub fn position(&self, id: PartitionId, asking: &Asking) -> Option<FetchPosition> {
        self.replicas.get(&id).filter(|member| member.since <= asking.number)?.position
    }

    /// Fetches a replica at this position from now on, or no longer.
    pub fn set(&mut self, id: PartitionId, position: Option<FetchPosition>) {
        if position.is_none() && !self.replicas.contains_key(&id) {
            return;
        }
        let member = self.replicas.entry(id).or_default();
        let before = member.position;
        if before == position {
            return;
        }
        let both = before.zip(position);
        if let Some((before, position)) = both.filter(|(before, now)| only_flushes(before, now))
            && self.is_acknowledging
            && member.is_in_step
        {
            member.update(&mut self.counts, Some(position), true);
            if position.durable > before.durable && before.durable == member.reported {
                self.flushed.push(id);
                self.has_news = true;
            }
            return;
        }
        member.update(&mut self.counts, position, false);
        if let Some(position) = position {
            let news = |it: FetchPosition| (it.leader_epoch, it.durable, it.log_start);
            self.has_news |= !position.is_flushing() && before.map(news) != Some(news(position));
            if before.is_none_or(|before| !position.reads_as(&before)) {
                member.since = self.sent + 1;
                member.is_awaited = true;
            }
        }
        member.list(id, &mut self.changed);
    }

    /// As [`Self::reset`], but also removes all replicas, and returns them.
    pub fn remove_all(&mut self) -> Vec<(PartitionId, FetchPosition)> {
        let all = self.all();
        *self = Self { id: self.id, sent: self.sent, ..Self::default() };
        all
    }

    /// When the next request is due, unless a replica changes or a response comes.
    pub fn due(&self, now: Instant) -> Instant {
        let Counts { replicas, left_out, .. } = self.counts;
        if replicas > left_out {
            return self.pacing.due(self.counts, self.has_news, now);
        }
        let closes = replicas == 0 && self.epoch > OPENS && self.pacing.in_flight() == 0;
        if closes { now } else { Instant::NEVER }
    }

    /// See [`Pacing::wait`].
    pub fn wait(&self, usual: Duration, limit: Duration) -> Duration {
        self.pacing.wait(self.counts, usual, limit)
    }

    /// The next request. Without replicas, it lets the leader free the session.
    pub fn ask(&mut self) -> Asking {
        self.sent += 1;
        self.has_news = false;
        let number = self.sent;
        let unanswered = self.pacing.in_flight();
        let mut asking = Asking { number, id: self.id, epoch: self.epoch, ..Asking::default() };
        if self.counts.replicas == 0 {
            *self = Self { sent: number, ..Self::default() }; // Nothing waits for the response.
            return Asking { epoch: CLOSES, ..asking };
        }
        self.pacing.sent();
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        if !asking.is_incremental() {
            self.list_all();
        }
        self.leave_out_slow_replicas();
        asking.named = Vec::with_capacity(self.changed.len());
        for id in self.changed.drain(..) {
            let member = self.replicas.get_mut(&id).expect("it stays until it is forgotten here");
            member.is_changed = false;
            member.named_in = number;
            let named = member.position.filter(|position| !position.is_flushing());
            member.update(&mut self.counts, member.position, named.is_some());
            match named {
                Some(position) => {
                    member.reported = position.durable;
                    asking.named.push((id, position));
                }
                None if asking.is_incremental() => asking.forgotten.push(id),
                None => {}
            }
            if member.position.is_none() {
                self.replicas.remove(&id);
            }
        }
        asking.forgotten.sort_unstable();
        asking.acknowledgement = self.acknowledge(unanswered);
        asking
    }

    /// Makes a full request name all replicas.
    fn list_all(&mut self) {
        self.changed.clear();
        self.changed.extend(self.replicas.keys());
        self.changed.sort_unstable_by_key(|id| (self.replicas[id].since, *id));
        for member in self.replicas.values_mut() {
            member.told = None;
            member.is_awaited = true;
        }
    }

    /// How many responses must be handled before that to `asking`. `None` if its session has ended.
    pub fn responses_before(&self, asking: &Asking) -> Option<u64> {
        asking.number.checked_sub(self.sent + 1 - u64::from(self.pacing.in_flight()))
    }

    /// The leader has answered `asking` with this session id. Returns its answers, and one for each replica that has a new position
    /// and is left out: no records, and the watermarks as before. [`Self::handled`] follows.
    pub fn answered(
        &mut self,
        asking: &Asking,
        session_id: i32,
        leader: Option<Pipelining>,
        answers: Vec<(PartitionId, LeaderAnswer)>,
    ) -> Vec<Answer> {
        self.id = session_id;
        self.is_acknowledging = leader.is_some();
        if session_id == NO_SESSION {
            self.epoch = OPENS;
        }
        let note = |(id, answer): (PartitionId, LeaderAnswer)| {
            let member = self.replicas.get_mut(&id)?;
            member.told =
                (answer.error_code == 0).then_some((answer.high_watermark, answer.log_start));
            member.expired = answer.expired;
            member.is_awaited &= member.since > asking.number;
            Some((id, Some(answer)))
        };
        let mut all: Vec<Answer> = answers.into_iter().filter_map(note).collect();
        for (id, _) in &asking.named {
            if let Some(member) = self.replicas.get_mut(id)
                && member.since <= asking.number
                && std::mem::take(&mut member.is_awaited)
            {
                all.push((*id, member.unchanged()));
            }
        }
        all
    }

    /// See [`Pacing::answered`].
    pub fn handled(
        &mut self,
        leader: Option<Pipelining>,
        had_records: bool,
        before: Counts,
        now: Instant,
    ) {
        self.pacing.answered(leader, had_records, before, now);
    }

    /// Notes that a request has failed, so the state of the leader's session is unknown. The next
    /// request replaces the session.
    pub fn reset(&mut self) {
        self.epoch = OPENS;
        self.pacing = Pacing::default();
        self.is_acknowledging = false;
        self.appends.clear();
        self.flushed.clear();
        for member in self.replicas.values_mut() {
            member.update(&mut self.counts, member.position, false);
        }
    }

    fn all(&self) -> Vec<(PartitionId, FetchPosition)> {
        let fetched =
            |(id, member): (&PartitionId, &Member)| Some((member.since, *id, member.position?));
        let mut all: Vec<_> = self.replicas.iter().filter_map(fetched).collect();
        all.sort_unstable_by_key(|(since, id, _)| (*since, *id));
        all.into_iter().map(|(_, id, position)| (id, position)).collect()
    }
}

/// Whether a replica's log has at most become more durable.
fn only_flushes(before: &FetchPosition, now: &FetchPosition) -> bool {
    now.reads_as(before) && now.log_start == before.log_start && now.durable >= before.durable
}

impl Member {
    /// Sets the fields that `counts` depends on.
    fn update(&mut self, counts: &mut Counts, position: Option<FetchPosition>, is_in_step: bool) {
        if let Some(before) = self.position {
            counts.replicas -= 1;
            counts.flushing -= usize::from(before.is_flushing());
            counts.left_out -= usize::from(before.is_flushing() && !self.is_in_step);
        }
        if let Some(position) = position {
            counts.replicas += 1;
            counts.flushing += usize::from(position.is_flushing());
            counts.left_out += usize::from(position.is_flushing() && !is_in_step);
        }
        self.position = position;
        self.is_in_step = is_in_step;
    }

    /// Makes the next request name or forget this replica.
    fn list(&mut self, id: PartitionId, changed: &mut Vec<PartitionId>) {
        if !std::mem::replace(&mut self.is_changed, true) {
            changed.push(id);
        }
    }

    /// The answer that a response implies by leaving this replica out.
    fn unchanged(&self) -> Option<LeaderAnswer> {
        let (high_watermark, log_start) = self.told?;
        let answer = LeaderAnswer::without_records(high_watermark, log_start);
        Some(LeaderAnswer { expired: self.expired, ..answer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::{LeaderEpoch, NodeId, Uuid};
    use std::ops::Range;

    pub fn id(index: i32) -> PartitionId {
        PartitionId { topic: Uuid(7), index }
    }

    pub fn put(session: &mut Session, replicas: Range<i32>, offset: i64) {
        put_flushing(session, replicas, offset, offset);
    }

    pub fn put_flushing(session: &mut Session, replicas: Range<i32>, durable: i64, offset: i64) {
        replicas.for_each(|index| session.set(id(index), Some(position(durable, offset))));
    }

    pub fn position(durable: i64, offset: i64) -> FetchPosition {
        FetchPosition {
            leader: NodeId(1),
            leader_epoch: LeaderEpoch(0),
            offset: Offset(offset),
            durable: Offset(durable),
            last_fetched_epoch: None,
            log_start: Offset::ZERO,
            high_watermark: Offset::ZERO,
        }
    }

    /// Asks, and answers with this session id for these replicas.
    fn exchange(
        session: &mut Session,
        session_id: i32,
        replicas: Range<i32>,
        error_code: i16,
    ) -> (Asking, Vec<Answer>) {
        let answer =
            LeaderAnswer { error_code, ..LeaderAnswer::without_records(Offset(3), Offset(1)) };
        let asking = session.ask();
        let answers = replicas.map(|index| (id(index), answer.clone())).collect();
        let answers = session.answered(&asking, session_id, None, answers);
        session.handled(None, false, session.counts(), Instant(0));
        (asking, answers)
    }

    pub fn named(asking: &Asking) -> (i32, i32, Vec<i32>) {
        (asking.id, asking.epoch, asking.named.iter().map(|(id, _)| id.index).collect())
    }

    pub fn opened() -> Session {
        let mut session = Session::default();
        put(&mut session, 0..10, 0);
        assert_eq!(named(&exchange(&mut session, 77, 0..10, 0).0), (0, 0, (0..10).collect()));
        session
    }

    #[test]
    fn a_request_names_only_what_has_changed() {
        let mut session = opened();
        put(&mut session, 0..10, 0);
        let quiet = (Asking { number: 2, id: 77, epoch: 1, ..Asking::default() }, Vec::new());
        assert_eq!(exchange(&mut session, 77, 0..0, 0), quiet);
        put(&mut session, 4..5, 5);
        put(&mut session, 10..11, 0);
        (0..2).for_each(|index| session.set(id(index), None));
        let (asking, _) = exchange(&mut session, 77, 10..11, 0);
        assert_eq!(named(&asking), (77, 2, vec![4, 10]));
        assert_eq!((asking.forgotten, session.counts().replicas), (vec![id(0), id(1)], 9));
        put(&mut session, 1..2, 0);
        assert_eq!(named(&session.ask()), (77, 3, vec![1]), "it comes back");
    }

    #[test]
    fn what_is_named_and_left_out_is_as_before_unless_that_was_an_error() {
        let mut session = opened();
        exchange(&mut session, 77, 0..1, 6);
        put(&mut session, 0..2, 5);
        put(&mut session, 10..11, 0);
        let (_, mut answers) = exchange(&mut session, 77, 0..0, 0);
        let same = answers.remove(1).1.unwrap();
        assert_eq!((same.high_watermark.0, same.log_start.0, same.error_code), (3, 1, 0));
        assert_eq!((same.diverging, same.records.len()), (None, 0));
        assert_eq!(answers, [(id(0), None), (id(10), None)]);
    }

    #[test]
    fn after_a_failure_a_full_request_replaces_the_session() {
        let mut session = opened();
        session.ask();
        session.reset();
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
        put(&mut session, 0..1, 5);
        assert_eq!(named(&session.ask()), (0, 0, (1..10).chain([0]).collect()));
    }

    #[test]
    fn a_session_without_replicas_is_closed_once() {
        let mut session = opened();
        (0..10).for_each(|index| session.set(id(index), None));
        assert_eq!(session.due(Instant(1)), Instant(1));
        assert_eq!(named(&session.ask()), (77, CLOSES, vec![]));
        assert_eq!(session.due(Instant(1)), Instant::NEVER);
    }

    #[test]
    fn the_epoch_wraps_to_one() {
        let mut session = opened();
        session.epoch = i32::MAX;
        exchange(&mut session, 77, 0..0, 0);
        assert_eq!(named(&session.ask()), (77, 1, vec![]));
    }

    #[test]
    fn an_answer_counts_only_for_the_position_of_its_request() {
        let mut session = opened();
        let early = session.ask();
        put(&mut session, 0..1, 5);
        let late = session.ask();
        assert_eq!([&early, &late].map(|it| session.position(id(0), it).is_some()), [false, true]);
        assert_eq!([&early, &late].map(|it| session.responses_before(it)), [Some(0), Some(1)]);
        session.reset();
        assert_eq!(session.responses_before(&late), None);
    }
}
