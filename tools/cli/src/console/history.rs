//! The traffic of topics and partitions over time, from samples of their end offsets and of the brokers' counters.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use flowstone_wire::Uuid;
use flowstone_wire::traffic::{TopicTraffic, Traffic};

use crate::client::{Cluster, Topic};
use crate::commands::partitions::Place;
use crate::commands::produce::now_ms;
use crate::survey;

/// The time between two samples while nobody looks.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// Samples that are closer together would show single batches.
pub const GAP_MIN: Duration = Duration::from_secs(2);
/// The rates that are kept of a topic, and of a partition.
const TOPIC_POINTS_MAX: usize = 360;
const PARTITION_POINTS_MAX: usize = 30;
/// A topic without a sample for this time is forgotten.
const KEPT_MS: i64 = 3_600_000;
/// A rate holds for at most this long. A longer time without a sample is a gap: one sample has failed at least.
pub const HOLD_MS: i64 = 19_000;
/// The user of the samples that the console takes with its own login.
pub const OWN_LOGIN: &str = "";
/// The users that are remembered of a topic. For further users, the past traffic of a deleted topic is lost.
const USERS_MAX: usize = 100;

/// Records or bytes a second, by the time in milliseconds since 1970.
pub type Rates = Vec<(i64, f32)>;

/// What a rate counts. The end offsets give the first. The others need the counters of Flowstone brokers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Measure {
    RecordsIn,
    BytesIn,
    RecordsOut,
    BytesOut,
}

/// The measures that brokers count, each with its counter.
const COUNTED: [(Measure, Counter); 3] = [
    (Measure::BytesIn, |it| it.bytes_in),
    (Measure::RecordsOut, |it| it.offsets_out),
    (Measure::BytesOut, |it| it.bytes_out),
];
type Counter = fn(&TopicTraffic) -> i64;

/// All users share it. A page takes from it only what its user has been allowed to describe.
#[derive(Default)]
pub struct History {
    tracks: Mutex<HashMap<(String, Uuid), Track>>,
    counters: Mutex<Counters>,
}

#[derive(Default)]
struct Track {
    sampled_ms: i64,
    is_internal: bool,
    /// When each user has last been told of the topic.
    seen_ms: BTreeMap<String, i64>,
    rates: BTreeMap<Measure, VecDeque<(i64, f32)>>,
    partitions: BTreeMap<i32, PartitionTrack>,
}

/// The last sample of the brokers' counters.
#[derive(Default)]
struct Counters {
    sampled_ms: i64,
    brokers: BTreeMap<i32, Traffic>,
}

struct PartitionTrack {
    sampled_ms: i64,
    end: i64,
    rates: VecDeque<(i64, f32)>,
}

impl History {
    /// Notes and returns the end offsets of the wanted topics.
    pub fn sample(
        &self,
        cluster: &mut Cluster,
        serving: &[i32],
        user: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> BTreeMap<Place, i64> {
        let ends = survey::offsets(cluster, serving, &is_wanted, survey::END);
        let now = now_ms();
        let mut tracks = self.tracks.lock().expect("no panic");
        for topic in cluster.topics().values().filter(|topic| is_wanted(&topic.name)) {
            let own = ends.range((topic.name.clone(), 0)..=(topic.name.clone(), i32::MAX));
            let track = tracks.entry(key(topic)).or_default();
            track.is_internal = topic.internal;
            track.note_user(now, user);
            track.note(now, own.map(|(place, end)| (place.1, *end)));
        }
        tracks.retain(|_, track| now - track.sampled_ms < KEPT_MS);
        ends
    }

    /// Notes the brokers' counters for the topics that have a sample of their end offsets. Returns whether the brokers tell them
    /// to this user.
    pub fn sample_counters(&self, cluster: &mut Cluster, serving: &[i32]) -> bool {
        let Some(brokers) = survey::traffic(cluster, serving) else { return false };
        let now = now_ms();
        let Some(rates) = self.counters.lock().expect("no panic").note(now, brokers) else {
            return true;
        };
        for ((_, topic_id), track) in self.tracks.lock().expect("no panic").iter_mut() {
            for (measure, _) in COUNTED {
                let rate = rates.get(&(*topic_id, measure)).copied().unwrap_or(0.0);
                push(track.rates.entry(measure).or_default(), (now, rate), TOPIC_POINTS_MAX);
            }
        }
        true
    }

    /// The sum of the topics that are not internal. A topic that `user` no longer sees counts for the time in which it was seen.
    pub fn of_cluster(&self, measure: Measure, user: &str) -> Rates {
        let tracks = self.tracks.lock().expect("no panic");
        let seen = tracks.values().filter(|track| !track.is_internal).filter_map(|track| {
            // The counters are sampled a moment after the offsets.
            let until = track.seen_ms.get(user)? + GAP_MIN.as_millis() as i64;
            Some((track.rates.get(&measure)?, until))
        });
        sum(seen)
    }

    /// One topic.
    pub fn of_topic(&self, measure: Measure, topic: &Topic) -> Rates {
        let tracks = self.tracks.lock().expect("no panic");
        let rates = tracks.get(&key(topic)).and_then(|track| track.rates.get(&measure));
        rates.map_or_default(|rates| rates.iter().copied().collect())
    }

    /// The newest rate of one topic, unless it is out of date.
    pub fn latest(&self, measure: Measure, topic: &Topic) -> Option<f32> {
        let tracks = self.tracks.lock().expect("no panic");
        let (at, rate) = tracks.get(&key(topic))?.rates.get(&measure)?.back()?;
        (now_ms() - at <= HOLD_MS).then_some(*rate)
    }

    /// One partition.
    pub fn of_partition(&self, topic: &Topic, index: i32) -> Rates {
        let tracks = self.tracks.lock().expect("no panic");
        let track = tracks.get(&key(topic)).and_then(|track| track.partitions.get(&index));
        track.map_or_default(|track| track.rates.iter().copied().collect())
    }
}

/// Adds up the rates of topics, each until its last time. The page of one topic adds samples that the other topics lack, so a rate
/// holds until the next one.
fn sum<'a>(topics: impl Iterator<Item = (&'a VecDeque<(i64, f32)>, i64)>) -> Rates {
    // By time: the change of the sum, and whether a sample was taken.
    let mut steps: BTreeMap<i64, (f64, bool)> = BTreeMap::new();
    for (rates, until) in topics {
        for (place, (at, rate)) in rates.iter().enumerate().filter(|(_, (at, _))| *at <= until) {
            let next = rates.get(place + 1).map_or(i64::MAX, |(next, _)| *next);
            let step = steps.entry(*at).or_default();
            *step = (step.0 + f64::from(*rate), true);
            steps.entry(next.min(until.min(at + HOLD_MS) + 1)).or_default().0 -= f64::from(*rate);
        }
    }
    let mut sum = 0.0;
    let sums = steps.into_iter().filter_map(|(at, (change, is_sample))| {
        sum += change;
        is_sample.then_some((at, sum.max(0.0) as f32))
    });
    sums.collect()
}

/// A topic that is created again has another id.
fn key(topic: &Topic) -> (String, Uuid) {
    (topic.name.clone(), topic.id)
}

impl Track {
    fn note_user(&mut self, now: i64, user: &str) {
        self.seen_ms.insert(user.to_owned(), now);
        if self.seen_ms.len() > USERS_MAX {
            let oldest = self.seen_ms.iter().min_by_key(|(_, at)| **at).map(|(it, _)| it.clone());
            self.seen_ms.remove(&oldest.expect("there are users"));
        }
    }

    /// A sample in which no leader has answered adds no rate.
    fn note(&mut self, now: i64, ends: impl Iterator<Item = (i32, i64)>) {
        if now - self.sampled_ms < GAP_MIN.as_millis() as i64 {
            return;
        }
        let mut sum = None;
        for (index, end) in ends {
            let first = PartitionTrack { sampled_ms: now, end, rates: VecDeque::new() };
            let track = self.partitions.entry(index).or_insert(first);
            if track.sampled_ms < now {
                let rate =
                    (end - track.end).max(0) as f32 * 1000.0 / (now - track.sampled_ms) as f32;
                push(&mut track.rates, (now, rate), PARTITION_POINTS_MAX);
                track.sampled_ms = now;
                track.end = end;
                *sum.get_or_insert(0.0) += rate;
            }
        }
        self.sampled_ms = now;
        if let Some(sum) = sum {
            push(self.rates.entry(Measure::RecordsIn).or_default(), (now, sum), TOPIC_POINTS_MAX);
        }
    }
}

impl Counters {
    /// Returns the rates of the topics since the last sample. `None` for the first sample, and for one that comes too early.
    fn note(
        &mut self,
        now: i64,
        brokers: BTreeMap<i32, Traffic>,
    ) -> Option<HashMap<(Uuid, Measure), f32>> {
        let ms = now - self.sampled_ms;
        if ms < GAP_MIN.as_millis() as i64 {
            return None;
        }
        let before = std::mem::replace(self, Self { sampled_ms: now, brokers });
        let mut rates = HashMap::new();
        for (id, traffic) in &self.brokers {
            // The counters of a broker that missed the last sample cover a longer time.
            let Some(earlier) = before.brokers.get(id) else { continue };
            let earlier: HashMap<_, _> =
                earlier.topics.iter().map(|it| (it.topic_id, it)).collect();
            for topic in &traffic.topics {
                for (measure, counter) in COUNTED {
                    let first = earlier.get(&topic.topic_id).map_or(0, |it| counter(it));
                    let growth = counter(topic).saturating_sub(first).max(0);
                    *rates.entry((topic.topic_id, measure)).or_default() +=
                        growth as f32 * 1000.0 / ms as f32;
                }
            }
        }
        (before.sampled_ms > 0).then_some(rates)
    }
}

fn push(rates: &mut VecDeque<(i64, f32)>, point: (i64, f32), points_max: usize) {
    if rates.len() == points_max {
        rates.pop_front();
    }
    rates.push_back(point);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_without_a_leader_makes_no_peak_when_it_returns() {
        let mut track = Track::default();
        track.note(10_000, [(0, 500), (1, 700)].into_iter());
        track.note(10_500, [(0, 900), (1, 900)].into_iter());
        track.note(20_000, [(0, 600)].into_iter());
        track.note(30_000, [(0, 600), (1, 900)].into_iter());
        assert_eq!(track.rates[&Measure::RecordsIn], [(20_000, 10.0), (30_000, 10.0)]);
        (4..500).for_each(|at| track.note(at * 10_000, [(0, 600)].into_iter()));
        assert_eq!(track.rates[&Measure::RecordsIn].len(), 360);
        assert_eq!(track.partitions[&0].rates.len(), 30);
    }

    #[test]
    fn a_sample_without_an_answer_is_no_rate_of_0() {
        let mut track = Track::default();
        track.note(10_000, [(0, 500)].into_iter());
        track.note(20_000, [(0, 600)].into_iter());
        track.note(30_000, [].into_iter());
        assert_eq!(track.rates[&Measure::RecordsIn], [(20_000, 10.0)]);
    }

    #[test]
    fn a_deleted_topic_keeps_its_past_traffic_for_those_who_saw_it() {
        let history = History::default();
        for (name, samples) in [("kept", 4), ("deleted", 3)] {
            let mut track = Track::default();
            for at in 1..=samples {
                track.note_user(at * 10_000, "anna");
                if name == "kept" || at <= 2 {
                    track.note_user(at * 10_000, "bert");
                }
                track.note(at * 10_000, [(0, at * 100)].into_iter());
            }
            history.tracks.lock().unwrap().insert((name.to_owned(), Uuid(1)), track);
        }
        let seen_by = |user| history.of_cluster(Measure::RecordsIn, user);
        assert_eq!(seen_by("anna"), [(20_000, 20.0), (30_000, 20.0), (40_000, 10.0)]);
        assert_eq!(seen_by("bert"), [(20_000, 20.0), (30_000, 10.0), (40_000, 10.0)]);
        assert_eq!(seen_by("carla"), []);
    }

    #[test]
    fn a_broker_that_restarts_or_returns_makes_no_peak() {
        const TOPIC: Uuid = Uuid(7);
        let mut counters = Counters::default();
        let mut rate = |seconds: i64, brokers: &[(i32, i64)]| {
            let traffic = |&(id, bytes_in): &(i32, i64)| {
                let topic = TopicTraffic { topic_id: TOPIC, bytes_in, ..TopicTraffic::default() };
                (id, Traffic { topics: vec![topic], ..Traffic::default() })
            };
            let rates = counters.note(seconds * 1000, brokers.iter().map(traffic).collect())?;
            Some(rates[&(TOPIC, Measure::BytesIn)])
        };
        assert_eq!(rate(10, &[(1, 5000), (2, 9000)]), None);
        assert_eq!(rate(11, &[(1, 5010), (2, 9020)]), None);
        assert_eq!(rate(20, &[(1, 5100), (2, 9200)]), Some(30.0));
        assert_eq!(rate(30, &[(1, 5200)]), Some(10.0));
        assert_eq!(rate(40, &[(1, 5300), (2, 90_000)]), Some(10.0));
        assert_eq!(rate(50, &[(1, 5400), (2, 50)]), Some(10.0));
    }
}
