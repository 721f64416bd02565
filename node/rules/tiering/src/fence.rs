//! Whether a broker may change the store. A copy of its cluster has the same ids, so only the store can tell the two apart.
//!
//! One object, the fence, names the broker processes that hold the store. A holder writes it again and again, and names all
//! processes that its metadata has registered. Each write has a new token, which goes to the writer's disk first.
//!
//! Invariants:
//! - A process that the fence does not name waits until a running copy has had the time to write it again.
//! - One broker's proof that the store is newer than the cluster shuts out all brokers, until an operator deletes the fence.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{Instant, NodeId, Offset, Uuid};

/// The store may apply a write long after its process has ended, or may be restored from a copy.
const PROCESSES_MAX: usize = 16;
/// A holder names a new process of its own cluster within so many writes.
const WRITES_MAX: u32 = 3;

/// The content of the fence.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FenceObject {
    /// The token of the last write.
    pub token: Uuid,
    /// The process that has made it.
    pub writer: Uuid,
    /// How often that process writes the fence, at least.
    pub interval: Duration,
    /// A process whose disk is older than the store. It shuts out the cluster in which it is registered.
    pub outdated: Uuid,
    /// How far the writer had applied the metadata log.
    pub offset: Offset,
    /// The process of each broker, and the token of that broker's last write. The token is zero before the first one.
    pub brokers: BTreeMap<NodeId, (Uuid, Uuid)>,
}

impl FenceObject {
    /// No broker has a longer [`Self::interval`].
    pub const INTERVAL_MAX: Duration = Duration::from_secs(30);
    /// No fence has a longer [`Self::answer_time`].
    pub const ANSWER_TIME_MAX: Duration = Duration::from_secs(41);

    /// The first line has the format of the object that Flowstone 0.3.0 keeps for each broker. A line for each broker follows.
    pub fn encode(&self) -> String {
        let Self { token, writer, outdated, offset, .. } = self;
        let ms = self.interval.as_millis();
        let brokers = self.brokers.iter().map(|(id, it)| format!("{id} {} {}\n", it.0, it.1));
        [format!("{token} {writer} {ms} held {outdated} {offset}\n")]
            .into_iter()
            .chain(brokers)
            .collect()
    }

    /// `None` if it is damaged. Later releases may add words to each line.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(bytes).ok()?.lines().map(str::split_whitespace);
        let mut words = lines.next()?;
        let brokers = lines.map(|mut words| {
            let id = NodeId(words.next()?.parse().ok()?);
            Some((id, (words.next()?.parse().ok()?, words.next()?.parse().ok()?)))
        });
        Some(Self {
            token: words.next()?.parse().ok()?,
            writer: words.next()?.parse().ok()?,
            interval: Duration::from_millis(words.next()?.parse::<u16>().ok()?.into()),
            outdated: words.nth(1)?.parse().ok()?,
            offset: Offset(words.next()?.parse().ok()?),
            brokers: brokers.collect::<Option<_>>()?,
        })
    }

    /// If the writer still runs, it writes the fence again within this time.
    pub fn answer_time(&self) -> Duration {
        self.interval + self.interval.min(Duration::from_secs(10)) + Duration::from_millis(500)
    }
}

/// The last token of each of a broker's latest processes, the oldest first. The upper half of a token is random for each
/// process, and the lower half counts its writes.
#[derive(Clone, Default, Debug)]
pub struct Tokens(pub Vec<Uuid>);

impl Tokens {
    /// Whether this disk may have made the token. A new disk replaces a lost one, whose tokens are unknown.
    pub fn knows(&self, token: Uuid) -> bool {
        token.is_zero()
            || self.0.is_empty()
            || self.0.iter().any(|it| is_same_process(*it, token) && token <= *it)
    }

    /// Notes a token that this disk has made, or that the disk which it replaces has made.
    pub fn add(&mut self, token: Uuid) {
        let same = self.0.extract_if(.., |it| is_same_process(*it, token));
        let last = same.fold(token, Uuid::max);
        self.0.push(last);
        self.0.drain(..self.0.len().saturating_sub(PROCESSES_MAX));
    }
}

const fn is_same_process(one: Uuid, other: Uuid) -> bool {
    one.0 >> 64 == other.0 >> 64
}

/// The broker that reads the fence.
pub struct FenceReader<'a> {
    /// Its node id.
    pub id: NodeId,
    /// Its process.
    pub incarnation: Uuid,
    /// Its broker epoch, which is the offset of its registration in the metadata log.
    pub registered_at: Offset,
    /// All processes that its metadata has registered.
    pub cluster: BTreeSet<Uuid>,
    /// What its disk has.
    pub tokens: &'a Tokens,
    /// Whether it has uploaded a segment or applied a change since its last write. A new token outdates all earlier copies.
    pub has_news: bool,
}

/// What a broker may do with the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Access {
    /// It only reads, because another copy of the cluster may run.
    #[default]
    Waiting,
    /// It uploads and deletes.
    Holding,
    /// It only reads, because another copy of the cluster has used the store.
    ShutOut,
}

/// How a broker writes the fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceWrite {
    /// With a new token, and with the processes of its cluster. It holds the store even if that fails: only deletions free a
    /// full store.
    Holders,
    /// Unchanged, but with its own process as [`FenceObject::outdated`].
    Outdated,
}

/// What one process has seen of the fence.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fence {
    /// The result.
    pub access: Access,
    /// When the last read has succeeded. A takeover needs an answer time from then on.
    read_at: Instant,
    /// Since when the reads succeed, and do not name this process.
    read_since: Option<Instant>,
    /// The last token, and when it was first read.
    token: Option<(Uuid, Instant)>,
    /// How often the token has changed since then.
    changes: u32,
}

impl Fence {
    /// The fence could not be read. A running copy may not have reached the store either, or may take it over meanwhile.
    pub fn interrupt(&mut self, now: Instant) {
        self.read_since = None;
        self.token = None;
        self.changes = 0;
        let unread_for = now.since(self.read_at);
        if self.access == Access::Holding && unread_for >= FenceObject::ANSWER_TIME_MAX {
            self.access = Access::Waiting;
        }
    }

    /// Takes what the store has now.
    pub fn observe(
        &mut self,
        found: Option<&FenceObject>,
        me: &FenceReader<'_>,
        now: Instant,
    ) -> Option<FenceWrite> {
        self.read_at = now;
        let Some(found) = found else { return self.hold(true) };
        let has_changed = self.token.take_if(|it| it.0 != found.token).is_some();
        self.changes = self.changes.saturating_add(has_changed.into());
        let unchanged_for = now.since(self.token.get_or_insert((found.token, now)).1);
        let read_for = now.since(*self.read_since.get_or_insert(now));
        let (process, token) = found.brokers.get(&me.id).copied().unwrap_or_default();
        let wait = found.answer_time();
        if process == me.incarnation {
            self.read_since = None;
            self.changes = 0;
            let is_writer = found.writer == me.incarnation;
            return self.hold(is_writer || me.has_news || unchanged_for >= wait);
        }
        // A writer of this cluster has seen the registration by that offset.
        let is_of_copy = found.offset > me.registered_at;
        if self.access == Access::Holding {
            if !is_of_copy && me.cluster.contains(&found.writer) {
                return self.hold(true);
            }
            // A new cluster with the same id has lower offsets.
            self.access = Access::Waiting;
        }
        let is_outdated = !me.tokens.knows(token);
        let is_told = me.cluster.contains(&found.outdated);
        let is_ignored = self.changes >= WRITES_MAX && read_for >= WRITES_MAX * wait;
        if is_of_copy || is_outdated || is_told || is_ignored {
            self.access = Access::ShutOut;
        }
        if self.access == Access::ShutOut {
            let tells = is_outdated && !is_told && unchanged_for >= wait;
            return tells.then_some(FenceWrite::Outdated);
        }
        // The last writer's disk has the best proof. The other brokers leave it the time to tell.
        let turn = if token == found.token { wait } else { 2 * wait };
        if unchanged_for >= turn { self.hold(true) } else { None }
    }

    fn hold(&mut self, writes: bool) -> Option<FenceWrite> {
        self.access = Access::Holding;
        writes.then_some(FenceWrite::Holders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Uuid = Uuid(7);
    const PEER: Uuid = Uuid(8);
    /// The last token on this broker's disk.
    const OWN: Uuid = Uuid((1 << 64) + 5);
    const LATER: Uuid = Uuid(OWN.0 + 1);

    /// An earlier process of this broker has written it, before this one registered. Its answer time is two seconds.
    fn earlier(token: Uuid) -> FenceObject {
        FenceObject {
            token,
            writer: Uuid(1),
            interval: Duration::from_millis(750),
            outdated: Uuid::ZERO,
            offset: Offset(100),
            brokers: [(NodeId(1), (Uuid(1), token))].into(),
        }
    }

    /// The peer has written it, and names this process.
    fn naming_me(token: u128) -> FenceObject {
        let brokers = [(NodeId(1), (ME, LATER))].into();
        FenceObject { writer: PEER, offset: Offset(200), brokers, ..earlier(Uuid(token)) }
    }

    /// Another broker has written it last.
    fn of_other(token: u128) -> FenceObject {
        FenceObject { token: Uuid(token), ..earlier(OWN) }
    }

    /// The fence that stands for one claim of Flowstone 0.3.0.
    fn claim(broker: i32, token: Uuid) -> Option<FenceObject> {
        let line = format!("{token} {} 750 held {} 50\n", Uuid(2), Uuid(3));
        crate::fence_of_claims(&[(format!("flowstone-brokers/{broker}"), line)])
    }

    /// One read each second. Each gives `-`, `h` or `x` for the access, and `w` or `o` for a write.
    fn reads(found: impl IntoIterator<Item = Option<FenceObject>>) -> String {
        let mut fence = Fence::default();
        let tokens = Tokens(vec![OWN]);
        let me = FenceReader {
            id: NodeId(1),
            incarnation: ME,
            registered_at: Offset(100),
            cluster: [ME, PEER].into(),
            tokens: &tokens,
            has_news: false,
        };
        let read = |(found, second): (Option<FenceObject>, u64)| {
            let now = Instant(0).after(Duration::from_secs(second));
            let write = match fence.observe(found.as_ref(), &me, now) {
                None => "",
                Some(FenceWrite::Holders) => "w",
                Some(FenceWrite::Outdated) => "o",
            };
            format!("{}{write}", ["-", "h", "x"][fence.access as usize])
        };
        found.into_iter().zip(0..).map(read).collect::<Vec<_>>().join(" ")
    }

    fn unchanged(found: &FenceObject, count: usize) -> Vec<Option<FenceObject>> {
        vec![Some(found.clone()); count]
    }

    #[test]
    fn a_cluster_that_starts_again_waits_for_a_running_copy() {
        assert_eq!(reads([None]), "hw", "a new store");
        assert_eq!(reads(unchanged(&earlier(OWN), 3)), "- - hw");
        assert_eq!(reads(unchanged(&of_other(9), 5)), "- - - - hw", "without the last writer");
    }

    #[test]
    fn a_running_cluster_lets_a_broker_in_whatever_its_disk_has() {
        assert_eq!(reads([of_other(9), naming_me(10)].map(Some)), "- h");
        assert_eq!(reads([earlier(LATER), naming_me(10)].map(Some)), "x h");
    }

    #[test]
    fn one_holder_writes_and_another_replaces_it() {
        assert_eq!(reads([10, 11, 11, 11].map(naming_me).map(Some)), "h h h hw");
        assert_eq!(reads([Some(FenceObject { writer: ME, ..naming_me(10) })]), "hw");
    }

    #[test]
    fn a_holder_overwrites_only_a_process_of_its_own_cluster() {
        let after_holding = |found: &FenceObject, count| {
            reads(
                [10, 11, 12, 13, 14, 15, 16]
                    .map(naming_me)
                    .map(Some)
                    .into_iter()
                    .chain(unchanged(found, count)),
            )
        };
        let of_peer = FenceObject { writer: PEER, ..of_other(20) };
        let of_copy = FenceObject { offset: Offset(101), ..of_other(20) };
        for (found, count, end) in [
            (of_peer, 1, "h hw"),
            (of_copy, 1, "h x"),
            (earlier(Uuid(9 << 64)), 1, "h x"), // A new cluster with the same id.
            (of_other(20), 5, "h - - - - hw"),  // A late write of a process that has ended.
        ] {
            assert_eq!(after_holding(&found, count), format!("h h h h h h {end}"));
        }
    }

    #[test]
    fn a_holder_that_cannot_read_the_fence_for_long_waits_until_it_can() {
        let mut fence = Fence { access: Access::Holding, ..Fence::default() };
        let accesses = [0, 40, 41].map(|second| {
            fence.interrupt(Instant(0).after(Duration::from_secs(second)));
            fence.access
        });
        assert_eq!(accesses, [Access::Holding, Access::Holding, Access::Waiting]);
    }

    #[test]
    fn one_outdated_disk_shuts_out_the_cluster_until_the_fence_is_deleted() {
        let told_by = |outdated, found| FenceObject { outdated, ..found };
        let mut found = unchanged(&earlier(LATER), 3);
        found.extend([Some(told_by(ME, earlier(LATER))), None]);
        assert_eq!(reads(found), "x x xo x hw");
        assert_eq!(reads(unchanged(&told_by(PEER, of_other(9)), 5)), "x x x x x");
        let of_original = unchanged(&told_by(Uuid(99), earlier(OWN)), 3);
        assert_eq!(reads(of_original), "- - hw", "a clone does not shut out the original");
    }

    #[test]
    fn a_clone_without_a_proof_stays_out_when_the_original_stops() {
        let tokens = [1, 2, 3, 4, 5, 6, 7, 7, 7, 7, 7, 7];
        assert_eq!(reads(tokens.map(of_other).map(Some)), "- - - - - - x x x x x x");
        let tokens = [1, 1, 1, 2, 2, 2, 2, 2];
        assert_eq!(reads(tokens.map(of_other).map(Some)), "- - - - - - - hw", "one late write");
    }

    #[test]
    fn a_claim_of_0_3_0_decides_whether_a_disk_is_outdated() {
        assert_eq!(reads(vec![claim(1, OWN); 3]), "- - hw");
        assert_eq!(reads(vec![claim(1, LATER); 5]), "x x xo xo xo");
    }

    #[test]
    fn a_running_broker_of_0_3_0_keeps_a_clone_out() {
        assert_eq!(reads((1..=7).map(|write| claim(2, Uuid(write)))), "- - - - - - x");
    }

    #[test]
    fn a_disk_knows_the_earlier_tokens_of_its_processes() {
        let mut tokens = Tokens::default();
        assert!(tokens.knows(LATER), "a new disk");
        tokens.add(OWN);
        tokens.add(Uuid(OWN.0 - 1));
        let asked = [Uuid::ZERO, Uuid(OWN.0 - 2), OWN, LATER, Uuid(2 << 64)];
        assert_eq!(asked.map(|it| tokens.knows(it)), [true, true, true, false, false]);
    }

    #[test]
    fn the_fence_and_an_object_of_0_3_0_are_read() {
        let fence = naming_me(10);
        assert_eq!(FenceObject::decode(fence.encode().as_bytes()), Some(fence));
        let released = format!("{OWN} {ME} 10000 waiting {PEER} 42\n");
        let read = FenceObject::decode(released.as_bytes()).unwrap();
        assert_eq!((read.token, read.writer, read.offset), (OWN, ME, Offset(42)));
        assert_eq!(read.answer_time(), Duration::from_millis(20_500));
        assert_eq!(FenceObject::decode(b"a b"), None);
    }
}
