//! Whether this broker may still lead the partitions that its metadata gives it.
//!
//! Other brokers may take over its partitions, and this broker would not know. So [`Standing`] takes
//! all evidence for that, and gives one [`Verdict`] for all leaders of the broker.
//!
//! Invariants:
//! - A doubt outlasts its cause until the broker has new metadata. Only new metadata shows whether
//!   the broker was fenced meanwhile.
//! - What has arrived during a pause of the process is old, and what has not arrived is no evidence
//!   against other nodes. So a broker that was paused is not cut off for one session.

use core::time::Duration;

use flowstone_types::Instant;

use super::FetchTimeouts;

/// The time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same during a doubt.
const DOUBT_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The same after a pause, while produces wait.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A check that is later than this shows a pause, as by SIGSTOP or a frozen virtual machine.
const CHECK_LATE_MAX: Duration = Duration::from_secs(1);
/// A healthy follower's next fetch comes at most this much later than `replica.fetch.wait.max.ms`.
const FOLLOWER_LATE_MAX: Duration = Duration::from_secs(1);
/// After a pause, the first metadata response may have been under way for long. The request for the
/// second one was sent after it.
const RESPONSES_AFTER_PAUSE: u8 = 2;

/// What the broker sees at one check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence {
    /// When a controller has last answered a heartbeat.
    pub answered_at: Instant,
    /// Whether the connection for heartbeats has ended, or an answer is late.
    pub has_lost_controller: bool,
    /// Whether it had a connection to a neighbouring broker, and has none now.
    pub has_lost_neighbours: bool,
    /// The role of this node in the metadata quorum.
    pub quorum_role: QuorumRole,
    /// When the newest metadata response arrived, if all shards have applied what it had committed.
    pub caught_up_at: Option<Instant>,
    /// Whether no metadata has arrived for a session in which the active controller has worked.
    pub has_old_metadata: bool,
    /// Whether the metadata log waits for disk space.
    pub is_metadata_disk_full: bool,
    /// Whether the controlled shutdown has begun.
    pub is_leaving: bool,
    /// Whether stalls end before Kafka's timeouts (`flowstone.silence.ms`).
    pub ends_stalls: bool,
}

/// The role of a node in the metadata quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum QuorumRole {
    /// It gets its metadata from another node.
    #[default]
    Follower,
    /// It is the active controller. It cannot tell whether the other voters elect another one.
    ActiveController,
    /// No other node can change the metadata.
    OnlyVoter,
}

/// What the leaders of a broker may assume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verdict {
    /// The broker would learn of a successor.
    #[default]
    Sure,
    /// The controller is moving the broker's leaderships, for a controlled shutdown.
    Leaving {
        /// See [`Verdict::fetch_timeout`].
        fetch_timeout: Duration,
    },
    /// The broker may have a successor.
    Doubtful {
        /// Why it may.
        cause: Doubt,
        /// See [`Verdict::fetch_timeout`].
        fetch_timeout: Duration,
    },
    /// No controller has answered for a session. A leader whose followers do not fetch within these
    /// timeouts also sends its clients away.
    CutOff(FetchTimeouts),
}

/// A reason to doubt the leaderships of a broker. If several apply, the first one counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Doubt {
    /// The controller may have fenced the broker.
    #[error("no controller has answered for broker.session.timeout.ms")]
    NoController,
    /// The other nodes may take the broker for killed, and fence it at once.
    #[error("this broker has lost its connections to the controller and to other brokers")]
    NoConnections,
    /// The broker asks to be fenced.
    #[error(
        "the disk of the metadata log is full, so this broker asks to be fenced until there is space"
    )]
    MetadataDiskFull,
    /// The broker would not hear of an election.
    #[error("this broker has old metadata, and would not learn of a successor")]
    OldMetadata,
}

const DOUBTS: [Doubt; 4] =
    [Doubt::NoController, Doubt::NoConnections, Doubt::MetadataDiskFull, Doubt::OldMetadata];

impl Verdict {
    /// How long followers may take for their next fetch before their leader refuses `acks=1`.
    /// `None` if the leader needs no fetch to know that it leads.
    #[inline]
    pub const fn fetch_timeout(self) -> Option<Duration> {
        match self {
            Self::Sure => None,
            Self::Leaving { fetch_timeout } | Self::Doubtful { fetch_timeout, .. } => {
                Some(fetch_timeout)
            }
            Self::CutOff(timeouts) => Some(timeouts.of_all),
        }
    }

    /// Why the broker may have a successor.
    pub const fn doubt(self) -> Option<Doubt> {
        match self {
            Self::Sure | Self::Leaving { .. } => None,
            Self::Doubtful { cause, .. } => Some(cause),
            Self::CutOff(_) => Some(Doubt::NoController),
        }
    }

    /// The timeouts by which each leader finds out whether it is cut off.
    pub const fn cut_off_timeouts(self) -> Option<FetchTimeouts> {
        match self {
            Self::CutOff(timeouts) => Some(timeouts),
            Self::Sure | Self::Leaving { .. } | Self::Doubtful { .. } => None,
        }
    }
}

/// The result of one check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Judgement {
    /// What the leaders may assume.
    pub verdict: Verdict,
    /// The verdict holds until this time. It is a deadline, because after a pause, a shard may handle
    /// requests before the next check. It stays in the past until the broker has new metadata.
    pub holds_until: Instant,
    /// When the next check is due, unless the evidence changes before.
    pub next_check: Instant,
    /// For how long the process has not run, if this check has found a pause.
    pub paused_for: Option<Duration>,
}

/// The wait for new metadata after a pause.
#[derive(Clone, Copy, Debug)]
struct AfterPause {
    /// Only a metadata response after this time counts.
    since: Instant,
    responses_left: u8,
    /// By then, the fetches that have waited through the pause no longer count, so the doubts decide.
    until: Instant,
}

/// What one broker knows about its right to lead.
#[derive(Debug)]
pub struct Standing {
    session: Duration,
    timeouts: FetchTimeouts,
    /// When each of [`DOUBTS`] last had its cause. `None` once the broker has newer metadata.
    seen_at: [Option<Instant>; DOUBTS.len()],
    after_pause: Option<AfterPause>,
    /// The last check that was part of a pause.
    paused_at: Option<Instant>,
    next_check: Instant,
    holds_until: Instant,
}

impl Standing {
    /// The standing of a broker that has just registered. The times are `broker.session.timeout.ms`,
    /// `broker.heartbeat.interval.ms` and `replica.fetch.wait.max.ms`.
    pub fn new(session: Duration, heartbeat_interval: Duration, fetch_wait: Duration) -> Self {
        let of_all = fetch_wait + FOLLOWER_LATE_MAX;
        // If a network partition has blocked the controller's answers for a whole session, it has
        // blocked the followers' fetches for at least this long.
        let of_one = session.saturating_sub(heartbeat_interval).max(of_all);
        Self {
            session,
            timeouts: FetchTimeouts { of_all, of_one },
            seen_at: [None; DOUBTS.len()],
            after_pause: None,
            paused_at: None,
            next_check: Instant::NEVER,
            holds_until: Instant::NEVER,
        }
    }

    /// Judges the evidence. Call it at [`Judgement::next_check`], and when a connection has changed.
    pub fn check(&mut self, evidence: &Evidence, now: Instant) -> Judgement {
        let late = now.since(self.next_check);
        let paused_for = (late > CHECK_LATE_MAX).then_some(late);
        self.follow_pause(paused_for.is_some(), evidence, now);
        self.follow_doubts(evidence, now);
        let verdict = self.verdict(evidence, now);
        self.next_check = now.after(match verdict {
            _ if self.after_pause.is_some() => PAUSE_CHECK_INTERVAL,
            Verdict::Sure => self.session_left(evidence, now).min(CHECK_INTERVAL),
            _ => DOUBT_CHECK_INTERVAL,
        });
        if self.after_pause.is_none() {
            self.holds_until = self.next_check.after(CHECK_LATE_MAX);
        }
        let Self { holds_until, next_check, .. } = *self;
        Judgement { verdict, holds_until, next_check, paused_for }
    }

    fn follow_pause(&mut self, has_paused: bool, evidence: &Evidence, now: Instant) {
        if has_paused {
            let until = now.after(self.timeouts.of_all + CHECK_LATE_MAX);
            self.after_pause =
                Some(AfterPause { since: now, responses_left: RESPONSES_AFTER_PAUSE, until });
        }
        let Some(wait) = &mut self.after_pause else { return };
        self.paused_at = Some(now);
        match evidence.quorum_role {
            QuorumRole::OnlyVoter => wait.responses_left = 0,
            // Its own metadata does not show whether the other voters have elected another controller.
            QuorumRole::ActiveController => {
                *wait = AfterPause { since: now, responses_left: RESPONSES_AFTER_PAUSE, ..*wait };
            }
            QuorumRole::Follower if evidence.caught_up_at > Some(wait.since) => {
                *wait = AfterPause { since: now, responses_left: wait.responses_left - 1, ..*wait };
            }
            QuorumRole::Follower => {}
        }
        if wait.responses_left == 0 || now >= wait.until {
            self.after_pause = None;
        }
    }

    fn follow_doubts(&mut self, evidence: &Evidence, now: Instant) {
        for (at, doubt) in DOUBTS.into_iter().enumerate() {
            if self.has_cause(doubt, evidence, now) {
                self.seen_at[at] = Some(now);
            } else if evidence.caught_up_at > self.seen_at[at] {
                self.seen_at[at] = None;
            }
        }
    }

    fn has_cause(&self, doubt: Doubt, evidence: &Evidence, now: Instant) -> bool {
        match doubt {
            Doubt::NoController => self.session_left(evidence, now).is_zero(),
            Doubt::NoConnections => {
                let is_controller = evidence.quorum_role == QuorumRole::ActiveController;
                evidence.has_lost_neighbours && (evidence.has_lost_controller || is_controller)
            }
            Doubt::MetadataDiskFull => evidence.is_metadata_disk_full,
            Doubt::OldMetadata => evidence.has_old_metadata,
        }
    }

    fn session_left(&self, evidence: &Evidence, now: Instant) -> Duration {
        self.session.saturating_sub(now.since(evidence.answered_at))
    }

    fn verdict(&self, evidence: &Evidence, now: Instant) -> Verdict {
        let fetch_timeout = self.timeouts.of_all;
        let was_paused = self.paused_at.is_some_and(|at| now.since(at) < self.session);
        let doubt = DOUBTS.into_iter().zip(self.seen_at).find(|(_, seen_at)| seen_at.is_some());
        match doubt.map(|(doubt, _)| doubt) {
            Some(Doubt::NoController) if evidence.ends_stalls && !was_paused => {
                Verdict::CutOff(self.timeouts)
            }
            // The successor may lead before any follower's fetch is late.
            Some(cause @ Doubt::NoConnections) => {
                Verdict::Doubtful { cause, fetch_timeout: Duration::ZERO }
            }
            Some(cause) => Verdict::Doubtful { cause, fetch_timeout },
            None if evidence.is_leaving => Verdict::Leaving { fetch_timeout },
            None => Verdict::Sure,
        }
    }
}
