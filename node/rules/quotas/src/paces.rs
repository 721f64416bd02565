//! Who shares which quota.
//!
//! Invariant: clients cannot make this grow without limit, whatever client ids they invent. Each user and address may use a part
//! of the room, and its further client ids share one measure. If there is no room at all, all further clients of a rate do.

use crate::pace::{Pace, Totals};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;
use flowstone_controller::client_quota;
use flowstone_metadata::{Image, QuotaEntity};
use flowstone_types::Instant;

/// Maximum number of quotas that are measured one by one: one for each user, client id, or both, as the quota says.
pub const CLIENTS_MAX: usize = 10_000;
/// The client ids of one user and address may take one part in this many of the free room: 1,112 in an empty table.
const FREE_ROOM_SHARE: usize = 8;
/// Clients with longer names are not measured one by one. A client id may have 32 KiB.
const NAMES_BYTES_MAX: usize = 1024;
/// The maximum of ThrottleTimeMs.
const THROTTLE_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// What a quota is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// Bytes of Produce requests.
    Produce,
    /// Bytes of records in Fetch responses.
    Fetch,
    /// The time that this broker works on requests, in nanoseconds.
    Request,
    /// New connections of an address.
    Connection,
}

impl Kind {
    /// Those of users and client ids.
    const OF_CLIENTS: [Self; 3] = [Self::Produce, Self::Fetch, Self::Request];

    /// The name in Kafka's metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Produce => "Produce",
            Self::Fetch => "Fetch",
            Self::Request => "Request",
            Self::Connection => "Connection",
        }
    }

    /// The key of the quota.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::Connection => "connection_creation_rate",
        }
    }

    /// Units a second, for a quota with this value.
    fn units_per_second(self, value: f64) -> f64 {
        match self {
            Self::Produce | Self::Fetch | Self::Connection => value,
            // 100 is the whole time of one shard, as it is that of one thread in Kafka.
            Self::Request => value / 100.0 * 1e9,
        }
    }

    /// As in Kafka, a client that takes too much time, or connects too often, is throttled for one sample at most.
    const fn throttle_max(self, window: Window) -> Duration {
        match self {
            Self::Produce | Self::Fetch => THROTTLE_MAX,
            Self::Request | Self::Connection => window.size,
        }
    }
}

/// `quota.window.num` and `quota.window.size.seconds`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    /// The number of samples, the current one included.
    pub samples: u32,
    /// The length of a sample.
    pub size: Duration,
}

impl Window {
    fn whole(self) -> Duration {
        self.size * self.samples
    }

    /// How long a quota that is not used adds up.
    pub fn burst(self) -> Duration {
        self.size * self.samples.saturating_sub(1)
    }
}

/// A quota that applies to a client.
#[derive(Clone, PartialEq, Debug)]
pub struct Quota {
    /// What it is for.
    pub kind: Kind,
    /// The clients that share it: those of a user, those with a client id, or only this user's client.
    pub sharers: QuotaEntity,
    /// Units a second.
    pub rate: f64,
}

/// The quotas of a client, by Kafka's precedence.
pub fn quotas_of(image: &Image, user: &str, client_id: &str) -> Vec<Quota> {
    if image.client_quotas.is_empty() {
        return Vec::new();
    }
    let quota = |kind: Kind| {
        let (sharers, value) = client_quota(image, user, client_id, kind.key())?;
        Some(Quota { kind, sharers, rate: kind.units_per_second(value) })
    };
    Kind::OF_CLIENTS.into_iter().filter_map(quota).collect()
}

/// Who shares a measure.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Sharers {
    /// These clients.
    Clients(QuotaEntity),
    /// The further client ids of this creator with this rate.
    OthersOf(Creator, u64),
    /// All those with this rate for whom there is no room.
    Others(u64),
}

/// The user and the address of the connection that has first used a client id.
pub type Creator = (Arc<str>, IpAddr);

#[derive(Debug)]
struct Known {
    creator: Option<Creator>,
    pace: Arc<Pace>,
    /// The state of the cluster's quotas that has its rate.
    state: u64,
    /// The totals at the last two turns.
    marks: [(Instant, Totals); 2],
}

/// What the clients that share a quota use now.
#[derive(Clone, PartialEq, Debug)]
pub struct Figures {
    /// What the quota is for.
    pub kind: Kind,
    /// Their user; empty if the quota is for all users of a client id.
    pub user: String,
    /// Their client id; empty if the quota is for all clients of a user.
    pub client_id: String,
    /// What they use, in the unit of the quota.
    pub rate: f64,
    /// For how long they are throttled at a time, in milliseconds. 0 if they are not.
    pub throttle_ms: f64,
}

impl Figures {
    /// Bytes a second, if the quota is for bytes.
    pub fn byte_rate(&self) -> Option<f64> {
        matches!(self.kind, Kind::Produce | Kind::Fetch).then_some(self.rate)
    }

    /// Percent of one shard's time, if the quota is for time.
    pub fn request_time(&self) -> Option<f64> {
        (self.kind == Kind::Request).then_some(self.rate)
    }
}

/// The measures of all quotas that clients of this broker use.
#[derive(Debug)]
pub struct Paces {
    window: Window,
    all: BTreeMap<(Kind, Sharers), Known>,
    /// How many measures of `all` each creator has.
    created: BTreeMap<Creator, usize>,
    turned: Instant,
}

impl Paces {
    /// None yet.
    pub const fn new(window: Window) -> Self {
        Self { window, all: BTreeMap::new(), created: BTreeMap::new(), turned: Instant(0) }
    }

    /// A measure of new connections that no quota of the cluster is for. Its rate has to be set.
    pub fn of_connections(&self) -> Pace {
        self.new_pace(Kind::Connection, f64::INFINITY)
    }

    fn new_pace(&self, kind: Kind, rate: f64) -> Pace {
        Pace::new(rate, self.window.burst(), kind.throttle_max(self.window))
    }

    /// The measure of a quota. `state` grows with each change of the cluster's quotas: shards may ask while some of them
    /// do not know the last change yet.
    pub fn share(&mut self, quota: Quota, state: u64, now: Instant) -> Arc<Pace> {
        self.share_as(None, quota, state, now)
    }

    /// The same for a connection, whose client chooses its client id.
    pub fn share_as(
        &mut self,
        creator: Option<Creator>,
        quota: Quota,
        state: u64,
        now: Instant,
    ) -> Arc<Pace> {
        let Quota { kind, sharers, rate } = quota;
        let creator = creator.filter(|_| sharers.iter().any(|(of, _)| of == "client-id"));
        let key = (kind, self.place(kind, sharers, rate, creator.as_ref()));
        let pace = self.new_pace(kind, rate);
        let marks = [(now, Totals::default()); 2];
        let new = || {
            if let Some(creator) = &creator {
                *self.created.entry(creator.clone()).or_default() += 1;
            }
            Known { creator, pace: Arc::new(pace), state, marks }
        };
        let known = self.all.entry(key).or_insert_with(new);
        if known.state <= state {
            known.state = state;
            known.pace.set_rate(rate);
        }
        Arc::clone(&known.pace)
    }

    /// How many quotas are measured.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether none is measured.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Forgets the measures that nobody uses any more, and what was used before the last window. The shell calls this about
    /// once a second.
    pub fn tick(&mut self, now: Instant) {
        if now.since(self.turned) < self.window.whole() {
            return;
        }
        self.turned = now;
        self.all.retain(|_, it| {
            let totals = it.pace.totals();
            // A client that connects anew does not wait. What it uses would add up for ever, and others would wait for it.
            it.pace.forgive_all_but(totals.units - it.marks[1].1.units, now);
            // Without a connection that has it, and with nothing used, it can begin anew.
            let is_used = Arc::strong_count(&it.pace) > 1 || !it.pace.is_whole(now);
            let is_kept = is_used || totals != it.marks[1].1;
            it.marks = [it.marks[1], (now, totals)];
            is_kept
        });
        self.created.clear();
        for creator in self.all.values().filter_map(|it| it.creator.clone()) {
            *self.created.entry(creator).or_default() += 1;
        }
    }

    /// What clients use now: the average of the last one to two windows. Addresses are left out.
    pub fn figures(&self, now: Instant) -> Vec<Figures> {
        let figures = |((kind, sharers), known): (&(Kind, Sharers), &Known)| {
            let Sharers::Clients(sharers) = sharers else { return None };
            if *kind == Kind::Connection {
                return None;
            }
            let name = |of: &str| sharers.iter().find(|(kind, _)| kind == of)?.1.clone();
            let [(since, before), _] = known.marks;
            let totals = known.pace.totals();
            let seconds = now.since(since).max(self.window.whole()).as_secs_f64();
            let throttles = (totals.throttles - before.throttles).max(1) as f64;
            Some(Figures {
                kind: *kind,
                user: name("user").unwrap_or_default(),
                client_id: name("client-id").unwrap_or_default(),
                rate: (totals.units - before.units) as f64 / seconds / kind.units_per_second(1.0),
                throttle_ms: (totals.throttled_ms - before.throttled_ms) as f64 / throttles,
            })
        };
        self.all.iter().filter_map(figures).collect()
    }

    fn place(
        &self,
        kind: Kind,
        sharers: QuotaEntity,
        rate: f64,
        creator: Option<&Creator>,
    ) -> Sharers {
        let names = sharers.iter().filter_map(|(_, name)| name.as_ref().map(String::len));
        let is_long = names.sum::<usize>() > NAMES_BYTES_MAX;
        let own = (kind, Sharers::Clients(sharers));
        if self.all.contains_key(&own) {
            return own.1;
        }
        let free = CLIENTS_MAX.saturating_sub(self.all.len());
        let created = creator.and_then(|creator| self.created.get(creator)).copied().unwrap_or(0);
        if created * FREE_ROOM_SHARE < free && !is_long {
            return own.1;
        }
        let of_creator = creator.map(|it| (kind, Sharers::OthersOf(it.clone(), rate.to_bits())));
        let of_creator = of_creator.filter(|key| free > 0 || self.all.contains_key(key));
        of_creator.map_or(Sharers::Others(rate.to_bits()), |(_, sharers)| sharers)
    }
}
