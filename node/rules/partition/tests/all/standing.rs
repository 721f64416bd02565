//! Whether a broker may still lead: its doubts, and the pauses of its process.

use std::time::Duration;

use flowstone_partition::stalls::{
    Doubt, Evidence, FetchTimeouts, Judgement, QuorumRole, Standing, Verdict,
};
use flowstone_types::Instant;

const SESSION: Duration = Duration::from_secs(9);
const FETCH_TIMEOUT: Duration = Duration::from_millis(1_500);
const CUT_OFF: Verdict =
    Verdict::CutOff(FetchTimeouts { of_all: FETCH_TIMEOUT, of_one: Duration::from_secs(7) });

const fn at(ms: u64) -> Instant {
    Instant(ms * 1_000_000)
}

const fn doubtful(cause: Doubt) -> Verdict {
    Verdict::Doubtful { cause, fetch_timeout: FETCH_TIMEOUT }
}

/// A broker with Kafka's default times, whose checks come when they are due.
struct Broker {
    standing: Standing,
    evidence: Evidence,
    last: Judgement,
}

impl Broker {
    fn new() -> Self {
        let mut standing =
            Standing::new(SESSION, Duration::from_secs(2), Duration::from_millis(500));
        let evidence = Evidence { ends_stalls: true, ..Evidence::default() };
        let last = standing.check(&evidence, at(0));
        Self { standing, evidence, last }
    }

    fn check(&mut self, ms: u64) -> Verdict {
        self.last = self.standing.check(&self.evidence, at(ms));
        self.last.verdict
    }

    fn run_until(&mut self, ms: u64) -> Verdict {
        while self.last.next_check <= at(ms) {
            self.last = self.standing.check(&self.evidence, self.last.next_check);
            assert_eq!(self.last.paused_for, None);
        }
        self.last.verdict
    }

    /// A heartbeat is answered, and new metadata arrives.
    fn hear_controller(&mut self, ms: u64) {
        self.evidence.answered_at = at(ms);
        self.evidence.caught_up_at = Some(at(ms));
    }

    fn is_trusted_at(&self, ms: u64) -> bool {
        at(ms) <= self.last.holds_until
    }
}

#[test]
fn a_broker_is_cut_off_after_one_session_and_until_it_has_new_metadata() {
    let mut broker = Broker::new();
    broker.hear_controller(130);
    assert_eq!(broker.run_until(9_129), Verdict::Sure);
    assert_eq!(broker.run_until(9_130), CUT_OFF);
    broker.evidence.answered_at = at(9_200);
    assert_eq!(broker.run_until(10_000), CUT_OFF);
    broker.hear_controller(10_000);
    assert_eq!(broker.run_until(10_200), Verdict::Sure);
}

#[test]
fn with_only_kafkas_timeouts_no_client_is_sent_away() {
    let mut broker = Broker::new();
    broker.evidence.ends_stalls = false;
    assert_eq!(broker.run_until(20_000), doubtful(Doubt::NoController));
}

#[test]
fn only_the_loss_of_the_controller_and_of_all_neighbours_refuses_at_once() {
    let refusal = Verdict::Doubtful { cause: Doubt::NoConnections, fetch_timeout: Duration::ZERO };
    for (has_lost_controller, has_lost_neighbours, quorum_role, verdict) in [
        (true, false, QuorumRole::Follower, Verdict::Sure),
        (false, true, QuorumRole::Follower, Verdict::Sure),
        (false, true, QuorumRole::OnlyVoter, Verdict::Sure),
        (true, true, QuorumRole::Follower, refusal),
        (false, true, QuorumRole::ActiveController, refusal),
    ] {
        let mut broker = Broker::new();
        broker.evidence =
            Evidence { has_lost_controller, has_lost_neighbours, quorum_role, ..broker.evidence };
        assert_eq!(broker.check(1), verdict, "{:?}", broker.evidence);
    }
}

#[test]
fn the_first_doubt_counts_and_each_outlasts_its_cause() {
    let mut broker = Broker::new();
    broker.evidence.is_leaving = true;
    broker.evidence.has_old_metadata = true;
    assert_eq!(broker.check(1), doubtful(Doubt::OldMetadata));
    broker.evidence.is_metadata_disk_full = true;
    assert_eq!(broker.check(2), doubtful(Doubt::MetadataDiskFull));
    broker.evidence.is_metadata_disk_full = false;
    broker.evidence.has_old_metadata = false;
    broker.hear_controller(2);
    assert_eq!(broker.check(3), doubtful(Doubt::MetadataDiskFull));
    broker.hear_controller(3);
    assert_eq!(broker.check(4), Verdict::Leaving { fetch_timeout: FETCH_TIMEOUT });
}

#[test]
fn after_a_pause_the_verdict_holds_again_with_the_second_metadata_response() {
    let mut broker = Broker::new();
    assert!(broker.is_trusted_at(1_500) && !broker.is_trusted_at(1_501));
    broker.check(3_000);
    assert_eq!(broker.last.paused_for, Some(Duration::from_millis(2_500)));
    broker.hear_controller(3_001);
    broker.run_until(3_500);
    assert!(!broker.is_trusted_at(3_500));
    broker.hear_controller(3_501);
    broker.run_until(3_600);
    assert!(broker.is_trusted_at(3_600));
}

#[test]
fn an_active_controller_that_was_paused_waits_until_old_fetches_no_longer_count() {
    let mut broker = Broker::new();
    broker.evidence.quorum_role = QuorumRole::ActiveController;
    broker.evidence.caught_up_at = Some(Instant::NEVER);
    broker.check(3_000);
    broker.run_until(5_400);
    assert!(!broker.is_trusted_at(5_400));
    broker.run_until(5_500);
    assert!(broker.is_trusted_at(5_500));
}

#[test]
fn the_only_voter_needs_no_wait_after_a_pause() {
    let mut broker = Broker::new();
    broker.evidence.quorum_role = QuorumRole::OnlyVoter;
    broker.check(3_000);
    assert!(broker.last.paused_for.is_some() && broker.is_trusted_at(3_000));
}

#[test]
fn a_second_pause_begins_the_wait_again() {
    let mut broker = Broker::new();
    broker.check(3_000);
    broker.hear_controller(3_001);
    broker.run_until(3_100);
    broker.hear_controller(4_999);
    broker.check(5_000);
    assert!(!broker.is_trusted_at(5_000));
}

#[test]
fn a_broker_that_was_paused_is_not_cut_off_for_one_session() {
    let mut broker = Broker::new();
    assert_eq!(broker.check(60_000), doubtful(Doubt::NoController));
    assert_eq!(broker.run_until(71_400), doubtful(Doubt::NoController));
    assert_eq!(broker.run_until(71_700), CUT_OFF);
}
