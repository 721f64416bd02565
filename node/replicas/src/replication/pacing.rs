//! When a follower sends its next fetch to a leader, and how long the fetch waits there.
//!
//! A leader that pipelines answers a waiting fetch as soon as the next one arrives. So the follower
//! can always have a fetch waiting, and still report at once which records have become durable.
//! That takes two fetches for one append. If the leader had to wait for the last records, more
//! records will hardly come during the flush. The follower then flushes first, and one fetch does
//! both jobs.
//!
//! Any other leader, such as Apache Kafka, gets one fetch at a time, and the follower always flushes first.
//!
//! Pure: time is a value.

use flowstone_partition::FETCHES_IN_FLIGHT_MAX;
use flowstone_types::Instant;
use flowstone_wire::pipelining::Pipelining;
use std::time::Duration;

/// A fetch waits at most this long for a flush. A flushed replica also waits at most this long for
/// a leader that does not pipeline.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(5);
/// From this many replicas on, a fetch waits longer at the leader. Without traffic, these fetches
/// are all the work that a broker does.
const MANY_REPLICAS: usize = 256;
/// The wait is extended by at most this much. A leader without a controller treats a follower as
/// gone once it is a second late.
const LONGER_BY_MAX: Duration = Duration::from_millis(500);

/// Counts of the replicas that one connection fetches.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counts {
    /// All replicas.
    pub replicas: usize,
    /// The replicas with records that are not durable yet.
    pub flushing: usize,
    /// The flushing replicas that are left out of the leader's session until their flush ends.
    pub left_out: usize,
}

/// The requests of one session.
#[derive(Default)]
pub struct Pacing {
    /// Whether the leader pipelines. `None` before its first response.
    pipelines: Option<bool>,
    /// Requests whose responses have not been given to the replicas yet.
    in_flight: u8,
    /// Whether a request in flight may get records. The leader sends no records for a request that
    /// has crossed a response with records.
    is_polling: bool,
    /// The next request waits until this time, or until at most this many replicas are flushing.
    pause: Option<(Instant, usize)>,
}

impl Pacing {
    fn pipelines(&self) -> bool {
        self.pipelines == Some(true)
    }

    pub const fn in_flight(&self) -> u8 {
        self.in_flight
    }

    /// When the next request is due. `has_news` says whether the leader must be told something at once.
    pub fn due(&self, counts: Counts, has_news: bool, now: Instant) -> Instant {
        let limit = if self.pipelines() { FETCHES_IN_FLIGHT_MAX } else { 1 };
        match self.pause {
            _ if usize::from(self.in_flight) >= limit => Instant::NEVER,
            _ if has_news && self.pipelines() => now,
            _ if self.is_polling => Instant::NEVER,
            Some((until, flushing)) if counts.flushing > flushing => until,
            Some(_) | None => now,
        }
    }

    /// How long the next request waits for records. `usual` is `replica.fetch.wait.max.ms`, which may be extended up to `limit`.
    pub fn wait(&self, counts: Counts, usual: Duration, limit: Duration) -> Duration {
        match self.pipelines {
            None => Duration::ZERO,
            Some(false) if counts.flushing > 0 => usual.min(FLUSH_WAIT_MAX),
            Some(true) if counts.replicas >= MANY_REPLICAS => {
                (usual + usual.min(LONGER_BY_MAX)).min(limit).max(usual)
            }
            Some(_) => usual,
        }
    }

    /// Notes that a request is sent.
    pub const fn sent(&mut self) {
        assert!(
            (self.in_flight as usize) < FETCHES_IN_FLIGHT_MAX,
            "the fetches in flight are limited"
        );
        self.in_flight = self.in_flight + 1;
        self.is_polling = true;
        self.pause = None;
    }

    /// Notes that the replicas have got a response. `before` has the counts from when the response
    /// arrived.
    pub fn answered(
        &mut self,
        leader: Option<Pipelining>,
        had_records: bool,
        before: Counts,
        now: Instant,
    ) {
        self.pipelines = Some(leader.is_some());
        self.in_flight -= 1;
        self.is_polling &= self.in_flight > 0 && !had_records;
        if had_records && leader.is_none_or(|it| it.has_waited && before.flushing == 0) {
            self.pause = Some((now.after(FLUSH_WAIT_MAX), before.flushing));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(7);
    const IDLE: Counts = Counts { replicas: 9, flushing: 0, left_out: 0 };
    const FLUSHING: Counts = Counts { flushing: 1, ..IDLE };
    const BUSY: Option<Pipelining> = Some(Pipelining { has_waited: false });
    const QUIET: Option<Pipelining> = Some(Pipelining { has_waited: true });

    fn after_records(leader: Option<Pipelining>, before: Counts) -> Pacing {
        let mut pacing = Pacing::default();
        pacing.sent();
        pacing.answered(leader, true, before, NOW);
        pacing
    }

    #[test]
    fn a_follower_flushes_first_unless_records_keep_coming() {
        let later = NOW.after(FLUSH_WAIT_MAX);
        for (leader, before, due) in [
            (BUSY, IDLE, NOW),
            (QUIET, FLUSHING, NOW),
            (QUIET, IDLE, later),
            (None, FLUSHING, later),
        ] {
            let pacing = after_records(leader, before);
            assert_eq!(pacing.due(Counts { flushing: 2, ..IDLE }, false, NOW), due);
            assert_eq!(pacing.due(before, false, NOW), NOW, "they are flushed");
        }
    }

    #[test]
    fn news_does_not_wait_for_a_fetch_if_the_leader_pipelines() {
        for (leader, limit) in [(BUSY, 4), (None, 1)] {
            let mut pacing = after_records(leader, IDLE);
            pacing.sent();
            assert_eq!(pacing.due(IDLE, false, NOW), Instant::NEVER);
            while pacing.due(IDLE, true, NOW) == NOW {
                pacing.sent();
            }
            assert_eq!(pacing.in_flight(), limit);
        }
    }

    #[test]
    fn a_request_that_has_crossed_records_is_no_poll() {
        for (had_records, due) in [(true, NOW), (false, Instant::NEVER)] {
            let mut pacing = after_records(BUSY, IDLE);
            pacing.sent();
            pacing.sent();
            pacing.answered(BUSY, had_records, IDLE, NOW);
            assert_eq!(pacing.due(FLUSHING, false, NOW), due);
        }
    }

    #[test]
    fn many_replicas_are_polled_less_often() {
        let pacing = after_records(BUSY, IDLE);
        let ms = Duration::from_millis;
        for (usual, replicas, limit, wait) in [
            (500, 255, 15_000, 500),
            (500, 256, 15_000, 1_000),
            (2_000, 256, 15_000, 2_500),
            (500, 256, 750, 750),
            (500, 256, 0, 500),
        ] {
            assert_eq!(
                pacing.wait(Counts { replicas, ..FLUSHING }, ms(usual), ms(limit)),
                ms(wait)
            );
        }
        assert_eq!(after_records(None, IDLE).wait(FLUSHING, ms(500), ms(500)), FLUSH_WAIT_MAX);
    }
}
