//! The life of a broker that is recorded: its metadata log, its topics and their configs, its groups' offsets.
//!
//! One client does one thing after the other, and each is answered before the next begins. So at each
//! moment some have happened and at most one may have, and a broker that is started from there must
//! show just that.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_history::RecordId;
use flowstone_metadata::ResourceKind;
use flowstone_runtime::sim::{Control, Image, Moment, World};
use flowstone_runtime::sleep;
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::{DescribeConfigsRequest, MetadataRequest};
use flowstone_wire::string;
use futures_lite::future::or;

use super::{MOMENTS_IN_RECOVERY, Recorded, Seeds, Way};
use crate::client::{
    alteration, commit_request, create_request, delete_request, fetch_request,
    find_coordinator_request, offset_fetch_request, one_record, produce_error, produce_request,
};
use crate::link::Link;
use crate::records::read_all;
use crate::scenarios::broker::{Dev, FIXED, QUICK};
use crate::seeds::Stats;

const MEMORY_BYTES: u64 = 64 << 20;
/// Topics that come and go.
const TOPICS: u64 = 3;
/// Things done between two stops.
const DEEDS: u64 = 25;
/// The config that is set: to this and more, which deletes nothing.
const CONFIG: &str = "retention.ms";
const CONFIG_MIN: u64 = 10_000_000_000;
/// How long a broker may take to be there, and to answer, in virtual time.
const ANSWERS_WITHIN: Duration = Duration::from_mins(5);

/// One thing that a client does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Deed {
    /// Makes a topic of one partition.
    Create(u64),
    Delete(u64),
    /// Appends to it a record that tells this deed's number.
    Produce(u64),
    /// Commits the topic's end for the group of its name.
    Commit(u64),
    /// Sets a config of the topic to a value that tells this deed's number.
    Configure(u64),
}

/// What a client can see.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Shown {
    /// The numbers that a topic's records tell.
    topics: BTreeMap<u64, Vec<u64>>,
    /// What groups have committed, of topics that are there.
    commits: BTreeMap<u64, i64>,
    /// The number that a topic's `retention.ms` tells, where it has one of its own.
    configs: BTreeMap<u64, u64>,
}

impl Shown {
    fn after(deeds: &[Deed]) -> Self {
        let mut shown = Self::default();
        for (number, deed) in (0..).zip(deeds) {
            shown.does(*deed, number);
        }
        shown
    }

    fn does(&mut self, deed: Deed, number: u64) {
        match deed {
            Deed::Create(topic) => {
                self.topics.insert(topic, Vec::new());
            }
            Deed::Delete(topic) => {
                self.topics.remove(&topic);
                self.commits.remove(&topic);
                self.configs.remove(&topic);
            }
            Deed::Configure(topic) => {
                self.configs.insert(topic, number);
            }
            Deed::Produce(topic) => {
                self.topics.get_mut(&topic).expect("it is there").push(number);
            }
            Deed::Commit(topic) => {
                self.commits.insert(topic, self.topics[&topic].len() as i64);
            }
        }
    }
}

/// A life that was recorded. A mark is twice the number of deeds that were answered, and one more while
/// the next is under way.
pub struct Life {
    seeds: Seeds,
    shards: usize,
    deeds: Vec<Deed>,
}

impl Life {
    /// Plays the life of `seed`.
    pub fn play(seed: u64, moments_max: usize, stats: &mut Stats) -> (Self, Vec<Moment>) {
        let world = World::new(seed);
        let broker = Dev::new(&world, MEMORY_BYTES);
        let control = world.control();
        let machine = broker.machine;
        let shards = 1 + (world.random() % 2) as usize;
        world.record_some(machine, moments_max);
        let deeds = world.run(async move {
            let mut deeds = Vec::new();
            for _ in 0..3 {
                let mut asker = Asker::start(&broker, shards);
                for _ in 0..DEEDS {
                    let shown = Shown::after(&deeds);
                    let number = deeds.len() as u64;
                    let deed = draw(&control, &shown);
                    deeds.push(deed);
                    control.mark(machine, 2 * number + 1);
                    asker.does(deed, number, &shown).await;
                    control.mark(machine, 2 * number + 2);
                    sleep(Duration::from_millis(control.random() % 30)).await;
                }
                match control.random() % 3 {
                    0 => {
                        control.terminate(machine);
                        control.ended(machine).await;
                    }
                    1 => control.crash(machine),
                    _ => control.power_loss(machine),
                }
            }
            deeds
        });
        let moments = world.recorded(machine);
        stats.acknowledged += deeds.len() as u64;
        stats.events += world.events();
        (Self { seeds: Seeds::after(seed), shards, deeds }, moments)
    }

    /// Boots from `image`; returns what it shows and the disk that it leaves once it is killed, after
    /// these deeds.
    fn once(&self, image: &Image, more: &[Deed], record: bool) -> (Shown, Image, Vec<Moment>) {
        let world = World::new(self.seeds.next());
        let broker = Dev::new(&world, MEMORY_BYTES);
        let control = world.control();
        let machine = broker.machine;
        world.insert_disk(machine, image);
        if record {
            world.record_some(machine, MOMENTS_IN_RECOVERY);
        }
        world.set_time_limit(world.now().after(ANSWERS_WITHIN));
        let shards = self.shards;
        let done = self.deeds.len() as u64;
        let more = more.to_vec();
        let found = world.run(async move {
            let mut asker = Asker::start(&broker, shards);
            let look = async {
                let before = asker.look().await;
                let mut shown = before.clone();
                for (number, deed) in (done..).zip(more) {
                    asker.does(deed, number, &shown).await;
                    shown.does(deed, number);
                }
                before
            };
            let failure = async {
                control.ended(machine).await;
                panic!("the broker does not start")
            };
            let found = or(look, failure).await;
            control.crash(machine);
            found
        });
        let moments = if record { world.recorded(machine) } else { Vec::new() };
        (found, world.image(machine), moments)
    }
}

impl Recorded for Life {
    fn recover(&self, image: &Image, mark: u64, way: Way) -> Vec<Moment> {
        let done = (mark / 2) as usize;
        let mut may_be = vec![Shown::after(&self.deeds[..done])];
        if mark % 2 == 1 {
            may_be.push(Shown::after(&self.deeds[..=done]));
        }
        let more = if way == Way::GoesOn {
            // As many deeds as there were, and four more.
            vec![
                Deed::Create(TOPICS),
                Deed::Produce(TOPICS),
                Deed::Commit(TOPICS),
                Deed::Configure(TOPICS),
            ]
        } else {
            Vec::new()
        };
        let (shown, left, moments) = self.once(image, &more, way == Way::Recorded);
        assert!(may_be.contains(&shown), "it shows {shown:?}, and should show one of {may_be:?}");
        if way != Way::Recorded {
            let mut expected = shown;
            for (number, deed) in (self.deeds.len() as u64..).zip(more) {
                expected.does(deed, number);
            }
            let questions = left.questions();
            let again = left.answered(&vec![0; questions.len()], None);
            let (again, ..) = self.once(&again, &[], false);
            assert_eq!(again, expected, "a second start shows something else");
        }
        moments
    }
}

fn draw(control: &Control, shown: &Shown) -> Deed {
    let topic = control.random() % TOPICS;
    let Some(records) = shown.topics.get(&topic) else { return Deed::Create(topic) };
    match control.random() % 13 {
        0 => Deed::Delete(topic),
        12 => Deed::Configure(topic),
        1..4 if !records.is_empty() => Deed::Commit(topic),
        _ => Deed::Produce(topic),
    }
}

fn name(topic: u64) -> String {
    format!("topic-{topic}")
}

/// A client who asks until it is answered.
struct Asker {
    link: Link,
}

impl Asker {
    /// Starts the broker.
    fn start(broker: &Dev, shards: usize) -> Self {
        broker.start(shards, &[QUICK, &[FIXED]].concat());
        Self { link: Link::new(&[broker.address].into()) }
    }

    /// Does it, for certain: an answer that leaves it open is asked again.
    async fn does(&mut self, deed: Deed, number: u64, shown: &Shown) {
        let link = &mut self.link;
        match deed {
            Deed::Create(topic) => {
                let request = create_request(&name(topic), 1, 1, &[]);
                link.have_done(5, &request, |it| it.topics[0].error_code).await;
            }
            Deed::Delete(topic) => {
                let request = delete_request(&name(topic));
                link.have_done(5, &request, |it| it.responses[0].error_code).await;
            }
            Deed::Produce(topic) => {
                let value = RecordId { producer: 0, number: number as u32 }.value(3_000);
                let request = produce_request(&name(topic), 0, one_record(&value));
                link.have_done(8, &request, produce_error).await;
            }
            Deed::Commit(topic) => {
                let position = shown.topics[&topic].len() as i64;
                let name = name(topic);
                link.have_done(3, &find_coordinator_request(&name), |it| it.error_code).await;
                let request = commit_request(&name, &name, 0, position);
                link.have_done(7, &request, |it| it.topics[0].partitions[0].error_code).await;
            }
            Deed::Configure(topic) => {
                let value = (CONFIG_MIN + number).to_string();
                let request = alteration((ResourceKind::Topic, &name(topic)), CONFIG, Some(&value));
                link.have_done(1, &request, |it| it.responses[0].error_code).await;
            }
        }
    }

    /// All that there is to see.
    async fn look(&mut self) -> Shown {
        let mut shown = Shown::default();
        let all = MetadataRequest::default().with_topics(None);
        for name in
            self.link.have_done(12, &all, |_| 0).await.topics.into_iter().filter_map(|it| it.name)
        {
            let Some(topic) = name.strip_prefix("topic-").and_then(|it| it.parse().ok()) else {
                continue;
            };
            shown.topics.insert(topic, self.records(&name).await);
            shown.commits.extend(self.committed(&name).await.map(|offset| (topic, offset)));
            shown.configs.extend(self.configured(&name).await.map(|number| (topic, number)));
        }
        shown
    }

    /// The number of the last [`Deed::Configure`].
    async fn configured(&mut self, topic: &str) -> Option<u64> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(ResourceKind::Topic.number())
            .with_resource_name(string(topic))
            .with_configuration_keys(Some(vec![string(CONFIG)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = self.link.have_done(4, &request, |it| it.results[0].error_code).await;
        let value = response.results[0].configs[0].value.as_ref().expect("it has a default");
        value.parse::<u64>().expect("a number").checked_sub(CONFIG_MIN)
    }

    async fn records(&mut self, topic: &str) -> Vec<u64> {
        let mut all = Vec::new();
        loop {
            let request = fetch_request(topic, 0, all.len() as i64);
            let response = self
                .link
                .have_done(11, &request, |it| it.responses[0].partitions[0].error_code)
                .await;
            let answer = &response.responses[0].partitions[0];
            let bytes = answer.records.clone().unwrap_or_default();
            let read = read_all(&bytes, all.len() as i64, |_, given| {
                RecordId::of(given.value).expect("one of ours, whole")
            });
            if read.is_empty() {
                assert_eq!(answer.high_watermark, all.len() as i64, "{topic} is short");
                return all;
            }
            all.extend(read.iter().map(|(_, id)| u64::from(id.number)));
        }
    }

    async fn committed(&mut self, topic: &str) -> Option<i64> {
        self.link.have_done(3, &find_coordinator_request(topic), |it| it.error_code).await;
        let request = offset_fetch_request(topic, topic, 0);
        let response = self.link.have_done(5, &request, |it| it.error_code).await;
        let place = &response.topics[0].partitions[0];
        assert_eq!(place.error_code, 0);
        (place.committed_offset >= 0).then_some(place.committed_offset)
    }
}
