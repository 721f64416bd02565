//! Whether a broker may change the store. A copy of its cluster has the same ids, so only the store can tell the two apart.
//!
//! Each broker keeps an object in the store, and writes it again and again with a later token. The token goes to the broker's
//! disk first. So a token that the disk lacks shows that the disk is a copy, and older than the store.
//!
//! Invariant: a broker that starts changes nothing until a running copy has had the time to write its objects again. It then
//! needs a broker of its own cluster that holds the store, or no other broker's object that may be of another copy. A store
//! that refuses the object for that long may be full, and only deletions can free it. The broker then does without the write.
//!
//! Only a broker's own disk shows that its object is of another copy, so it tells the others in a second object. A broker that
//! writes neither cannot reach the store. After [`SILENCE_MAX`], it counts as stopped.

use alloc::format;
use alloc::string::String;
use core::time::Duration;
use flowstone_types::{Instant, Uuid};

/// The upper half of a token is random for each process, and the lower half counts its writes.
const COUNT_BITS: u32 = 64;
/// How long an active broker that writes nothing keeps the others from the store. It is longer than a call with its retries.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// The token before the first one of a process.
pub const fn first_token(random: u64) -> Uuid {
    Uuid((random as u128) << COUNT_BITS)
}

/// Whether one process has made both tokens.
pub const fn is_same_process(one: Uuid, other: Uuid) -> bool {
    one.0 >> COUNT_BITS == other.0 >> COUNT_BITS
}

/// The content of a broker's object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClaimObject {
    /// It grows with each write.
    pub token: Uuid,
    /// The process that has written it.
    pub incarnation: Uuid,
    /// How often that process writes it, at least.
    pub poll_interval: Duration,
    /// Whether that process may change the store.
    pub is_held: bool,
    /// The sum of the incarnations that its metadata has registered. No other copy of the cluster has the same sum.
    pub members: Uuid,
    /// Its broker epoch.
    pub epoch: i64,
}

impl ClaimObject {
    /// No broker has a longer [`Self::poll_interval`].
    pub const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
    /// No broker has a longer [`Self::answer_time`].
    pub const ANSWER_TIME_MAX: Duration = answer_time(Self::POLL_INTERVAL_MAX);

    /// One line.
    pub fn encode(&self) -> String {
        let Self { token, incarnation, members, epoch, .. } = self;
        let stage = if self.is_held { "held" } else { "waiting" };
        let ms = self.poll_interval.as_millis();
        format!("{token} {incarnation} {ms} {stage} {members} {epoch}\n")
    }

    /// `None` if it is damaged. Later releases may add words.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(bytes).ok()?.split_whitespace();
        Some(Self {
            token: words.next()?.parse().ok()?,
            incarnation: words.next()?.parse().ok()?,
            poll_interval: Duration::from_millis(words.next()?.parse::<u16>().ok()?.into()),
            is_held: words.next()? == "held",
            members: words.next()?.parse().ok()?,
            epoch: words.next()?.parse().ok()?,
        })
    }

    /// If the process still runs, it writes the object again within this time.
    pub const fn answer_time(&self) -> Duration {
        answer_time(self.poll_interval)
    }

    /// What this object of another broker shows to a broker whose metadata has these `members`. `first` is the token that the
    /// object had when this process first read it.
    pub fn shows(&self, members: Uuid, registration: Option<Registration>, first: Uuid) -> Others {
        if self.members == members {
            return if self.is_held { Others::Holding } else { Others::Quiet };
        }
        let is_of_copy = (self.is_held && self.token != first)
            || registration.is_some_and(|it| it.is_outdated || self.epoch > it.epoch);
        match registration.and_then(|it| it.active_for) {
            _ if is_of_copy => Others::Objecting,
            Some(time) if time < SILENCE_MAX => Others::Silent,
            Some(_) | None => Others::Quiet,
        }
    }
}

/// A broker has two turns to answer.
const fn answer_time(poll_interval: Duration) -> Duration {
    poll_interval.saturating_mul(2).saturating_add(Duration::from_millis(500))
}

/// What is known of another broker that the metadata has.
#[derive(Clone, Copy, Debug)]
pub struct Registration {
    /// Its broker epoch.
    pub epoch: i64,
    /// If it is unfenced: the time since this process has first seen that.
    pub active_for: Option<Duration>,
    /// Whether its registered process has written that its disk is older than the store.
    pub is_outdated: bool,
}

/// What the objects of the other brokers show. The greatest one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Others {
    /// There is none.
    Absent,
    /// Its broker waits too, or has stopped.
    Quiet,
    /// Its broker runs, and has yet to tell whether it has written the object.
    Silent,
    /// Another copy of the cluster may have written it.
    Objecting,
    /// A running broker of this very cluster holds the store.
    Holding,
}

/// Whose token the object has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writer {
    /// The object is missing.
    Nobody,
    /// The last write of this process.
    This,
    /// An earlier write from this disk, or from the lost disk that it replaces.
    Earlier,
    /// Another copy of this broker.
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    New,
    /// The object is being written. The wait begins once it is read back.
    Writing,
    Waiting(Instant),
    Held,
    /// Another copy has the store.
    Lost,
}

/// The claim of one process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Claim {
    stage: Stage,
    has_held: bool,
    /// Since when the object of another broker keeps this one from the store.
    objected_since: Option<Instant>,
    /// Since when the store refuses the object, while no other copy has written it.
    refused_since: Option<Instant>,
    is_store_full: bool,
}

impl Claim {
    /// Whether the broker has waited for a running copy, and has found none.
    pub fn is_held(&self) -> bool {
        self.stage == Stage::Held
    }

    /// Whether the broker may change the store although it cannot write its object.
    pub const fn is_store_full(&self) -> bool {
        self.is_store_full
    }

    /// Whether the broker has written its object, and waits.
    pub const fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting(_))
    }

    /// Whether [`Self::observe`] needs the objects of the other brokers.
    pub fn asks_others(&self, now: Instant) -> bool {
        !self.has_held && !matches!(self.stage, Stage::Waiting(until) if now < until)
    }

    /// Takes the result of the write that [`Self::observe`] has asked for.
    pub fn note_write(&mut self, is_stored: bool, now: Instant, wait: Duration) {
        self.refused_since = (!is_stored).then(|| self.refused_since.unwrap_or(now));
        self.is_store_full = self.refused_since.is_some_and(|since| now >= since.after(wait));
    }

    /// Whether the broker has left the store to another copy.
    pub fn is_lost(&self) -> bool {
        self.stage == Stage::Lost
    }

    /// Whether the store may be newer than this cluster. Brokers that start together need some time to agree.
    pub fn is_shut_out(&self, now: Instant, wait: Duration) -> bool {
        self.is_lost() || self.objected_since.is_some_and(|since| now >= since.after(wait))
    }

    /// Whether another copy has written the object since this process first held it.
    pub fn is_contested(&self) -> bool {
        self.has_held && !self.is_held()
    }

    /// Takes what the store has now. Returns whether to write the object.
    pub fn observe(
        &mut self,
        writer: Writer,
        others: Others,
        now: Instant,
        wait: Duration,
    ) -> bool {
        if writer == Writer::Other {
            (self.refused_since, self.is_store_full) = (None, false);
        }
        let before = self.stage;
        let is_objected = others == Others::Objecting && !self.has_held;
        let must_wait = is_objected || (others == Others::Silent && !self.has_held);
        self.stage = match (before, writer) {
            (Stage::Held, Writer::Nobody | Writer::This | Writer::Earlier) => Stage::Held,
            (Stage::New, Writer::Nobody) if matches!(others, Others::Absent | Others::Holding) => {
                Stage::Held
            }
            // The original of a clone may have no broker with this id.
            (Stage::New | Stage::Lost, Writer::Nobody) if must_wait => before,
            (Stage::Waiting(until), Writer::This) if now >= until && !must_wait => Stage::Held,
            (Stage::Waiting(_), Writer::This) => before,
            (_, Writer::This) => Stage::Waiting(now.after(wait)),
            // A restored disk may rejoin a cluster that has kept the store.
            (_, Writer::Other) if !self.has_held && others != Others::Holding => Stage::Lost,
            (_, Writer::Nobody | Writer::Earlier | Writer::Other) => Stage::Writing,
        };
        self.objected_since =
            (is_objected && self.stage == before).then(|| self.objected_since.unwrap_or(now));
        self.has_held |= self.is_held();
        matches!(self.stage, Stage::Writing | Stage::Held)
    }
}

#[cfg(test)]
mod tests {
    use super::Others::{Absent, Holding, Objecting, Quiet, Silent};
    use super::Writer::{Earlier, Nobody, Other, This};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const OBJECT: ClaimObject = ClaimObject {
        token: Uuid(u128::MAX),
        incarnation: Uuid(7),
        poll_interval: Duration::from_secs(10),
        is_held: true,
        members: Uuid(9),
        epoch: 5,
    };

    /// One observation each second, and a wait of two. Each step gives `w` for a write, `h` if the claim is then held, and `x`
    /// if the broker is shut out.
    fn steps(writers: &[Writer], others: Others) -> String {
        let mut claim = Claim::default();
        let step = |(writer, at): (&Writer, u32)| {
            let now = Instant(0).after(SECOND * at);
            let writes = claim.observe(*writer, others, now, SECOND * 2);
            match (writes, claim.is_held(), claim.is_shut_out(now, SECOND * 2)) {
                (_, true, _) => "h",
                (true, ..) => "w",
                (.., true) => "x",
                _ => "-",
            }
        };
        writers.iter().zip(0..).map(step).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_broker_that_starts_again_waits_for_a_running_copy() {
        assert_eq!(steps(&[Nobody, This], Absent), "h h");
        assert_eq!(steps(&[Nobody, This, This, This], Quiet), "w - - h");
        assert_eq!(steps(&[Earlier, This, This, This, This], Absent), "w - - h h");
        assert_eq!(steps(&[Earlier, This, Other, Other, Other], Absent), "w - x x x");
    }

    #[test]
    fn a_running_broker_takes_its_object_back() {
        assert_eq!(steps(&[Nobody, Other, This, This, This], Absent), "h w - - h");
        assert_eq!(steps(&[Nobody, Nobody, Earlier], Absent), "h h h");
    }

    #[test]
    fn an_outdated_copy_needs_the_operator_or_its_cluster() {
        assert_eq!(steps(&[Other, Other, Nobody, This, This, This], Quiet), "x x w - - h");
        assert_eq!(steps(&[Other, This, This, This], Holding), "w - - h");
    }

    #[test]
    fn the_object_of_another_copy_keeps_each_broker_from_the_store() {
        assert_eq!(steps(&[Earlier, This, This, This, This, This], Objecting), "w - - - x x");
        assert_eq!(steps(&[Nobody, Nobody, Nobody], Objecting), "- - x");
    }

    #[test]
    fn only_an_object_with_the_same_members_speaks_for_this_cluster() {
        let registered =
            |epoch, is_outdated| Some(Registration { epoch, active_for: None, is_outdated });
        let of_copy = |registration, first| OBJECT.shows(Uuid(1), registration, first);
        assert_eq!(OBJECT.shows(OBJECT.members, registered(5, true), Uuid(0)), Holding);
        assert_eq!(of_copy(registered(5, false), OBJECT.token), Quiet, "it has stopped");
        assert_eq!(of_copy(None, OBJECT.token), Quiet, "it was unregistered");
        assert_eq!(of_copy(None, Uuid(0)), Objecting, "it runs in another cluster");
        assert_eq!(of_copy(registered(4, false), OBJECT.token), Objecting, "it has run there");
        assert_eq!(of_copy(registered(9, true), OBJECT.token), Objecting, "it is shut out");
    }

    #[test]
    fn a_broker_that_cannot_reach_the_store_delays_the_others_and_shuts_nobody_out() {
        let shown = |time, is_outdated| {
            let registration = Registration { epoch: 9, active_for: Some(time), is_outdated };
            OBJECT.shows(Uuid(1), Some(registration), OBJECT.token)
        };
        assert_eq!([SECOND, SILENCE_MAX].map(|time| shown(time, false)), [Silent, Quiet]);
        assert_eq!([SECOND, SILENCE_MAX].map(|time| shown(time, true)), [Objecting; 2]);
        assert_eq!(steps(&[Earlier, This, This, This, This, This], Silent), "w - - - - -");
        assert_eq!(steps(&[Nobody, Nobody, Nobody], Silent), "- - -");
    }

    #[test]
    fn a_full_store_can_be_freed_unless_another_copy_has_written() {
        let (mut claim, mut at) = (Claim::default(), Instant(0));
        let mut refuse = |writer| {
            at = at.after(SECOND);
            if claim.observe(writer, Absent, at, SECOND * 2) {
                claim.note_write(false, at, SECOND * 2);
            }
            claim.is_store_full()
        };
        let freed = [Earlier, Earlier, Earlier, Earlier, Other, Other].map(&mut refuse);
        assert_eq!(freed, [false, false, true, true, false, false]);
    }

    #[test]
    fn the_object_goes_there_and_back() {
        assert_eq!(ClaimObject::decode(OBJECT.encode().as_bytes()), Some(OBJECT));
        assert_eq!(ClaimObject::decode(b"a b"), None);
    }
}
