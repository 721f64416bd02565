//! The life of a broker that is recorded: its metadata log, its topics and their configs, its groups' offsets.
//!
//! One client does one thing after the other, and each is answered before the next begins. So at each
//! moment some have happened and at most one may have, and a broker that is started from there must
//! show just that.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_history::RecordId;
use flowstone_runtime::sim::{Control, Image, Moment, World};
use flowstone_runtime::sleep;
use flowstone_wire::messages::describe_configs_request::DescribeConfigsResource;
use flowstone_wire::messages::{DescribeConfigsRequest, MetadataRequest};
use flowstone_wire::{ErrorCode, string};

use super::{MOMENTS_IN_RECOVERY, Recorded, Seeds, Way};
use crate::client::{
    alteration, commit_request, create_request, delete_request, fetch_request,
    find_coordinator_request, offset_fetch_request, one_record, produce_request,
};
use crate::link::Link;
use crate::records::read_all;
use crate::scenarios::broker::start;
use crate::seeds::Stats;
use crate::workload::code;
use flowstone_metadata::ResourceKind;

const PORT: u16 = 9092;
const MEMORY_BYTES: u64 = 64 << 20;
/// Topics that come and go.
const TOPICS: u64 = 3;
/// Things done between two stops.
const DEEDS: u64 = 25;
/// The config that is set: to this and more, which deletes nothing.
const CONFIG: &str = "retention.ms";
const CONFIG_MIN: u64 = 10_000_000_000;
/// A topic, where configs are asked for.
const TOPIC_RESOURCE: i8 = 2;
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
        let (control, machine, other) =
            (world.control(), world.machine("broker"), world.machine("client"));
        let address = SocketAddr::new(world.address(machine), PORT);
        let shards = 1 + (world.random() % 2) as usize;
        let deeds: Rc<RefCell<Vec<Deed>>> = Rc::default();
        let done = deeds.clone();
        world.record_some(machine, moments_max);
        world.run(async move {
            for _ in 0..3 {
                start(&control, machine, shards, MEMORY_BYTES);
                let (deeds, all, over) = (done.clone(), control.clone(), Rc::new(Cell::new(false)));
                let told = over.clone();
                control.spawn_on(other, async move {
                    let mut asker = Asker { link: Link::new(&[address].into()) };
                    for _ in 0..DEEDS {
                        let shown = Shown::after(&deeds.borrow());
                        let deed = draw(&all, &shown);
                        let number = deeds.borrow().len() as u64;
                        deeds.borrow_mut().push(deed);
                        all.mark(machine, 2 * number + 1);
                        asker.does(deed, number, &shown).await;
                        all.mark(machine, 2 * number + 2);
                        sleep(Duration::from_millis(all.random() % 30)).await;
                    }
                    told.set(true);
                });
                while !over.get() {
                    sleep(Duration::from_millis(5)).await;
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
        });
        let moments = world.recorded(machine);
        let deeds = deeds.take();
        stats.acknowledged += deeds.len() as u64;
        stats.events += world.events();
        (Self { seeds: Seeds::after(seed), shards, deeds }, moments)
    }

    /// Boots from `image`; returns what it shows and the disk that it leaves once it is killed, after
    /// these deeds.
    fn once(&self, image: &Image, more: &[Deed], record: bool) -> (Shown, Image, Vec<Moment>) {
        let world = World::new(self.seeds.next());
        let (control, machine, other) =
            (world.control(), world.machine("broker"), world.machine("client"));
        let address = SocketAddr::new(world.address(machine), PORT);
        world.insert_disk(machine, image);
        if record {
            world.record_some(machine, MOMENTS_IN_RECOVERY);
        }
        world.set_time_limit(world.now().after(ANSWERS_WITHIN));
        let place: Rc<RefCell<Option<Shown>>> = Rc::default();
        let (found, shards, more) = (place.clone(), self.shards, more.to_vec());
        let done = self.deeds.len() as u64;
        world.run(async move {
            start(&control, machine, shards, MEMORY_BYTES);
            let told = place.clone();
            control.spawn_on(other, async move {
                let mut asker = Asker { link: Link::new(&[address].into()) };
                let before = asker.look().await;
                let mut shown = before.clone();
                for (number, deed) in (done..).zip(more) {
                    asker.does(deed, number, &shown).await;
                    shown.does(deed, number);
                }
                *told.borrow_mut() = Some(before);
            });
            while place.borrow().is_none() {
                assert!(control.is_running(machine), "the broker does not start");
                sleep(Duration::from_millis(5)).await;
            }
            control.crash(machine);
        });
        let moments = if record { world.recorded(machine) } else { Vec::new() };
        (found.take().expect("it was there"), world.image(machine), moments)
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
    /// Does it, for certain: an answer that leaves it open is asked again.
    async fn does(&mut self, deed: Deed, number: u64, shown: &Shown) {
        loop {
            let answer = match deed {
                Deed::Create(topic) => self.create(topic).await,
                Deed::Delete(topic) => self.delete(topic).await,
                Deed::Produce(topic) => self.produce(topic, number).await,
                Deed::Commit(topic) => self.commit(topic, shown.topics[&topic].len()).await,
                Deed::Configure(topic) => self.configure(topic, number).await,
            };
            match answer {
                Some(ErrorCode::None) => return,
                // The broker is not there yet, or not that far.
                None => {}
                Some(code) => assert!(
                    code.is_retriable() || code == ErrorCode::UnknownTopicOrPartition,
                    "{deed:?}: {code:?}"
                ),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn create(&mut self, topic: u64) -> Option<ErrorCode> {
        let request = create_request(&name(topic), 1, 1, &[]);
        Some(code(self.link.ask(5, &request).await?.topics[0].error_code))
    }

    async fn delete(&mut self, topic: u64) -> Option<ErrorCode> {
        Some(code(self.link.ask(5, &delete_request(&name(topic))).await?.responses[0].error_code))
    }

    async fn produce(&mut self, topic: u64, number: u64) -> Option<ErrorCode> {
        let id = RecordId { producer: 0, number: number as u32 };
        let request = produce_request(&name(topic), 0, one_record(&id.value(3_000)));
        let response = self.link.ask(8, &request).await?;
        Some(code(response.responses[0].partition_responses[0].error_code))
    }

    async fn commit(&mut self, topic: u64, position: usize) -> Option<ErrorCode> {
        let request = commit_request(&name(topic), &name(topic), 0, position as i64);
        let response = self.link.ask(7, &request).await?;
        let code = code(response.topics[0].partitions[0].error_code);
        if code != ErrorCode::None {
            self.link.ask(3, &find_coordinator_request(&name(topic))).await;
        }
        Some(code)
    }

    async fn configure(&mut self, topic: u64, number: u64) -> Option<ErrorCode> {
        let value = (CONFIG_MIN + number).to_string();
        let request = alteration((ResourceKind::Topic, &name(topic)), CONFIG, Some(&value));
        Some(code(self.link.ask(1, &request).await?.responses[0].error_code))
    }

    /// What [`Asker::configure`] did last.
    async fn configured(&mut self, topic: u64) -> Option<u64> {
        let mut of_topic = DescribeConfigsResource::default();
        (of_topic.resource_type, of_topic.resource_name) = (TOPIC_RESOURCE, string(name(topic)));
        of_topic.configuration_keys = Some(vec![string(CONFIG)]);
        let mut request = DescribeConfigsRequest::default();
        request.resources = vec![of_topic];
        loop {
            if let Some(response) = self.link.ask(4, &request).await
                && let result = &response.results[0]
                && code(result.error_code) == ErrorCode::None
            {
                let value = result.configs[0].value.as_ref().expect("it has a default");
                let value: u64 = value.parse().expect("a number");
                return value.checked_sub(CONFIG_MIN);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// All that there is to see.
    async fn look(&mut self) -> Shown {
        let mut shown = Shown::default();
        let topics = self.topics().await;
        for topic in topics {
            let records = self.records(topic).await;
            shown.topics.insert(topic, records);
            let committed = self.committed(topic).await;
            shown.commits.extend((committed >= 0).then_some((topic, committed)));
            shown.configs.extend(self.configured(topic).await.map(|number| (topic, number)));
        }
        shown
    }

    async fn topics(&mut self) -> BTreeSet<u64> {
        let request = MetadataRequest::default().with_topics(None);
        loop {
            if let Some(response) = self.link.ask(12, &request).await {
                let names = response.topics.iter().filter_map(|topic| topic.name.as_ref());
                let numbers = names.filter_map(|name| name.strip_prefix("topic-")?.parse().ok());
                return numbers.collect();
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn records(&mut self, topic: u64) -> Vec<u64> {
        let mut all = Vec::new();
        loop {
            let request = fetch_request(&name(topic), 0, all.len() as i64);
            if let Some(response) = self.link.ask(11, &request).await
                && let Some(answer) = response.responses.first().map(|topic| &topic.partitions[0])
            {
                if code(answer.error_code) == ErrorCode::None {
                    let bytes = answer.records.clone().unwrap_or_default();
                    let read = read_all(&bytes, all.len() as i64, |_, given| {
                        RecordId::of(given.value).expect("one of ours, whole")
                    });
                    if read.is_empty() {
                        assert_eq!(answer.high_watermark, all.len() as i64, "{topic} is short");
                        return all;
                    }
                    all.extend(read.iter().map(|(_, id)| u64::from(id.number)));
                    continue;
                }
                assert!(code(answer.error_code).is_retriable(), "{:?}", code(answer.error_code));
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn committed(&mut self, topic: u64) -> i64 {
        let request = offset_fetch_request(&name(topic), &name(topic), 0);
        for _ in 0..200 {
            if let Some(response) = self.link.ask(5, &request).await {
                match code(response.error_code) {
                    ErrorCode::None => {
                        let place = &response.topics[0].partitions[0];
                        assert_eq!(place.error_code, 0);
                        return place.committed_offset;
                    }
                    code => assert!(code.is_retriable(), "offsets of {topic}: {code:?}"),
                }
                self.link.ask(3, &find_coordinator_request(&name(topic))).await;
            }
            sleep(Duration::from_millis(10)).await;
        }
        panic!("no coordinator for {topic}");
    }
}
