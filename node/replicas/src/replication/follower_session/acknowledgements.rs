//! Which responses a follower acknowledges.
//!
//! A leader that pipelines takes for granted that the records of its responses are appended. A replica
//! that does so is *in step*, and is never named again: each request acknowledges the responses whose
//! records are durable. Any other change takes the replica out of step, and so does each append under
//! any other leader.
//!
//! Invariants:
//!
//! - A replica that is out of step is named by the next request if its whole log is durable, and
//!   forgotten otherwise. No acknowledgement counts for its earlier responses then.
//! - A response is acknowledged only once all other replicas have its records durably.

use super::{Append, Asking, Session};
use crate::fetch::sent::UNACKNOWLEDGED_MAX;
use flowstone_partition::FetchPosition;
use flowstone_types::{Offset, PartitionId};
use flowstone_wire::pipelining::Acknowledgement;

/// A request leaves at most this many appends unacknowledged, besides one for each replica. The
/// leader also remembers the next response, and so stays below its own limit.
const APPENDS_MAX: usize = UNACKNOWLEDGED_MAX / 2;

impl Session {
    /// A replica was given the records of the response to `asking`, and stays. `end` is the offset
    /// after the whole batches among them, and `now` the replica's position. Returns whether the
    /// replica is in step. Otherwise [`Self::set`] must follow before the next request.
    pub fn appended(
        &mut self,
        id: PartitionId,
        asking: &Asking,
        end: Option<Offset>,
        now: &FetchPosition,
    ) -> bool {
        let Some(member) = self.replicas.get_mut(&id) else { return false };
        let Some(before) = member.position else { return false };
        // The leader must compare the logs at each earlier epoch that arrives here.
        let has_known_epoch = [before.last_fetched_epoch, Some(before.leader_epoch)]
            .contains(&now.last_fetched_epoch);
        let is_expected =
            end == Some(now.offset) && now.leader_epoch == before.leader_epoch && has_known_epoch;
        if is_expected
            && self.is_acknowledging
            && member.is_in_step
            && member.named_in <= asking.number
        {
            let FetchPosition { offset, last_fetched_epoch, .. } = *now;
            let position = FetchPosition { offset, last_fetched_epoch, ..before };
            member.update(&mut self.counts, Some(position), true);
            self.appends.push_back(Append { response: asking.number, id, end: offset });
        } else {
            member.update(&mut self.counts, Some(before), false);
            member.since = self.sent + 1;
            member.is_awaited = true;
            member.list(id, &mut self.changed);
        }
        member.is_in_step
    }

    /// One slow flush keeps all later responses unacknowledged. If they have too many appends, the
    /// replicas that still flush the oldest ones are taken out of step.
    pub(super) fn leave_out_slow_replicas(&mut self) {
        let newest_excess = self.appends.iter().nth_back(APPENDS_MAX + self.counts.replicas);
        let Some(&Append { response: last, .. }) = newest_excess else { return };
        for append in self.appends.iter().take_while(|it| it.response <= last) {
            if self.is_flushing(append) {
                let member = self.replicas.get_mut(&append.id).expect("it flushes");
                member.update(&mut self.counts, member.position, false);
                member.list(append.id, &mut self.changed);
            }
        }
    }

    /// Whether an acknowledgement would count for these records, and they are not durable yet.
    fn is_flushing(&self, append: &Append) -> bool {
        let member = self.replicas.get(&append.id).filter(|it| it.named_in <= append.response);
        member.and_then(|it| it.position).is_some_and(|it| it.durable < append.end)
    }

    /// What the last request says of earlier responses. It has named or forgotten all replicas that were out of step.
    pub(super) fn acknowledge(&mut self, unanswered: u8) -> Acknowledgement {
        let is_flushing = |append: &&Append| self.is_flushing(append);
        let first_unanswered = self.sent - u64::from(unanswered);
        let first_flushing = self.appends.iter().find(is_flushing).map(|it| it.response);
        let first_unflushed =
            first_flushing.map_or(first_unanswered, |it| it.min(first_unanswered));
        while let Some(append) = self.appends.pop_front_if(|it| it.response < first_unflushed) {
            if let Some(member) = self.replicas.get_mut(&append.id)
                && member.named_in <= append.response
            {
                member.reported = member.reported.max(append.end);
            }
        }
        let mut ahead = Vec::new();
        for id in self.flushed.drain(..) {
            if let Some(member) = self.replicas.get_mut(&id).filter(|it| it.is_in_step)
                && let Some(position) = member.position.filter(|it| it.durable > member.reported)
            {
                member.reported = position.durable;
                ahead.push((id, position.durable));
            }
        }
        let unflushed = u32::try_from(self.sent - first_unflushed).unwrap_or(u32::MAX);
        Acknowledgement { unanswered, unflushed, ahead }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{id, named, opened, position, put, put_flushing};
    use super::*;
    use flowstone_types::{Instant, LeaderEpoch};
    use flowstone_wire::pipelining::Pipelining;
    use std::ops::Range;

    const PIPELINES: Option<Pipelining> = Some(Pipelining { has_waited: false });

    /// Answers with records for these replicas, which append them. None of their records is durable.
    fn give(
        session: &mut Session,
        asking: &Asking,
        leader: Option<Pipelining>,
        replicas: Range<i32>,
        end: i64,
    ) {
        session.answered(asking, 77, leader, Vec::new());
        for index in replicas.clone() {
            session.appended(id(index), asking, Some(Offset(end)), &position(0, end));
        }
        put_flushing(session, replicas, 0, end);
        session.handled(leader, true, session.counts(), Instant(0));
    }

    /// Replicas 0 and 1 have appended the records below 5 of one response, and those below 9 of the next.
    fn flushing() -> Session {
        let mut session = opened();
        for end in [5, 9] {
            let asking = session.ask();
            assert_eq!((asking.named.len(), asking.forgotten.len()), (0, 0));
            give(&mut session, &asking, PIPELINES, 0..2, end);
        }
        session
    }

    /// The responses that a request does not acknowledge, and the replicas that are ahead of them.
    fn unflushed(asking: &Asking) -> (u32, Vec<(i32, i64)>) {
        let ahead = asking.acknowledgement.ahead.iter().map(|(id, end)| (id.index, end.0));
        (asking.acknowledgement.unflushed, ahead.collect())
    }

    #[test]
    fn a_response_is_acknowledged_once_its_records_are_durable() {
        for (durable, responses) in [(0, 2), (5, 1), (9, 0)] {
            let mut session = flushing();
            put_flushing(&mut session, 0..2, durable, 9);
            let asking = session.ask();
            assert_eq!((unflushed(&asking), asking.named), ((responses, vec![]), vec![]));
        }
    }

    #[test]
    fn a_slow_disk_delays_no_other_acknowledgement() {
        let mut session = flushing();
        put_flushing(&mut session, 1..2, 9, 9);
        assert_eq!(unflushed(&session.ask()), (2, vec![(1, 9)]));
        put_flushing(&mut session, 0..1, 5, 9);
        assert_eq!(session.due(Instant(1)), Instant(1));
        assert_eq!(unflushed(&session.ask()), (2, vec![]));
        put_flushing(&mut session, 0..1, 9, 9);
        assert_eq!(unflushed(&session.ask()), (2, vec![]), "two responses have not arrived");
    }

    #[test]
    fn a_replica_whose_flush_hangs_leaves_the_session_before_the_leader_ends_that() {
        let mut session = flushing();
        let mut end = 9;
        let asking = loop {
            put(&mut session, 1..2, end);
            let asking = session.ask();
            assert!((asking.acknowledgement.unflushed as usize) < UNACKNOWLEDGED_MAX);
            if !asking.forgotten.is_empty() {
                break asking;
            }
            end += 1;
            session.answered(&asking, 77, PIPELINES, Vec::new());
            session.appended(id(1), &asking, Some(Offset(end)), &position(end - 1, end));
            session.handled(PIPELINES, true, session.counts(), Instant(0));
        };
        assert_eq!((unflushed(&asking), asking.forgotten), ((0, vec![]), vec![id(0)]));
        put(&mut session, 0..1, 9);
        assert_eq!(named(&session.ask()).2, [0]);
    }

    #[test]
    fn a_replica_that_is_out_of_step_is_forgotten_until_it_has_flushed() {
        let other_start = FetchPosition { log_start: Offset(1), ..position(1, 9) };
        let other_epoch = FetchPosition { leader_epoch: LeaderEpoch(1), ..position(0, 9) };
        for changed in [None, Some(position(0, 5)), Some(other_start), Some(other_epoch)] {
            let mut session = flushing();
            session.set(id(0), changed);
            put_flushing(&mut session, 1..2, 9, 9);
            let asking = session.ask();
            assert_eq!((unflushed(&asking), asking.forgotten), ((0, vec![]), vec![id(0)]));
            put(&mut session, 0..1, 9);
            assert_eq!(named(&session.ask()).2, [0]);
        }
    }

    #[test]
    fn a_replica_that_has_not_appended_as_the_leader_expects_is_named() {
        let earlier_epoch =
            FetchPosition { last_fetched_epoch: Some(LeaderEpoch(-5)), ..position(5, 5) };
        for (end, now) in [
            (Some(5), position(0, 0)),
            (Some(5), position(3, 3)),
            (None, position(0, 0)),
            (Some(5), earlier_epoch),
        ] {
            let mut session = opened();
            let asking = session.ask();
            session.answered(&asking, 77, PIPELINES, Vec::new());
            assert!(!session.appended(id(0), &asking, end.map(Offset), &now));
            session.set(id(0), Some(now));
            assert_eq!(session.ask().named, [(id(0), now)]);
        }
    }

    /// The leader returns to the position of the later request, and so forgets the response.
    #[test]
    fn a_request_that_has_crossed_a_response_takes_its_replicas_out_of_step() {
        let mut session = opened();
        let crossed = session.ask();
        session.set(id(0), None);
        session.set(id(1), Some(FetchPosition { high_watermark: Offset(1), ..position(0, 0) }));
        assert_eq!(named(&session.ask()).2, [1]);
        give(&mut session, &crossed, PIPELINES, 1..3, 5);
        assert_eq!(session.ask().forgotten, [id(1)]);
    }

    #[test]
    fn no_request_names_a_replica_that_flushes() {
        let mut session = opened();
        let asking = session.ask();
        give(&mut session, &asking, None, 0..1, 5);
        let asking = session.ask();
        assert_eq!((asking.named, asking.forgotten), (vec![], vec![id(0)]));

        let mut session = flushing();
        session.reset();
        let asking = session.ask();
        assert_eq!((unflushed(&asking), named(&asking)), ((0, vec![]), (77, 0, (2..10).collect())));
        session.handled(PIPELINES, false, session.counts(), Instant(0));
        (2..10).for_each(|index| session.set(id(index), None));
        assert_eq!(session.due(Instant(1)), Instant::NEVER, "its session would be empty");
    }
}
