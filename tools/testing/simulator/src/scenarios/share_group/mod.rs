//! A share group reads the topic of the scenario `transactions`, with `read_committed`, under that scenario's faults.
//!
//! Its consumers accept, reject and release records, let locks expire, and lose their connections. `ledger.rs` has the rules.

mod consumer;
mod dead_letters;
mod ledger;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_metadata::ResourceKind;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::sleep;

use super::transactions::brokers::{Brokers, PARTITIONS, TOPIC};
use crate::client::alteration;
use crate::seeds::Stats;
use crate::share_requests::offsets_request;
use consumer::Consumer;
use ledger::{DELIVERIES_MAX, Ledger};

const GROUP: &str = "shared";
/// More than there are partitions, so that some consumers share one.
const CONSUMERS: usize = 5;
const LOCK: Duration = Duration::from_secs(1);

/// Plays it.
pub fn play(world: &World) -> Stats {
    super::transactions::play_beside(world, Some(Rc::default()))
}

/// What the consumers share.
#[derive(Default)]
pub(super) struct ShareGroup {
    ledger: RefCell<Ledger>,
    has_dead_letter_topic: Cell<bool>,
    is_over: Cell<bool>,
}

impl ShareGroup {
    /// Lines of `server.properties`. The log of the share coordinators is pruned all the time.
    pub fn properties(control: &Control) -> String {
        let lock_ms = LOCK.as_millis();
        let updates = control.random() % 20;
        format!(
            "group.share.delivery.count.limit={DELIVERIES_MAX}\n\
             group.share.min.record.lock.duration.ms={lock_ms}\n\
             group.share.record.lock.duration.ms={lock_ms}\n\
             share.coordinator.snapshot.update.records.per.snapshot={updates}\n\
             share.coordinator.state.topic.num.partitions=3\n\
             share.coordinator.state.topic.prune.interval.ms=700\n\
             share.coordinator.write.timeout.ms=500\n"
        )
    }

    /// Sets the group's configs and starts its consumers. The topic is created later, so each of its leaders has the configs.
    pub async fn begin(self: &Rc<Self>, control: &Control, on: MachineId, to: &Rc<[SocketAddr]>) {
        let mut configs = vec![
            ("share.auto.offset.reset", "earliest"),
            ("share.isolation.level", "read_committed"),
        ];
        let mut brokers = Brokers::new(Rc::clone(to));
        if !control.random().is_multiple_of(4) {
            configs.extend(dead_letters::prepare(&mut brokers).await);
            self.has_dead_letter_topic.set(true);
        }
        let set = |(key, value)| alteration((ResourceKind::Group, GROUP), key, Some(value));
        let mut request = set(configs[0]);
        request.resources[0].configs =
            configs.into_iter().flat_map(|it| set(it).resources.remove(0).configs).collect();
        let altered = brokers.ask((1, 0), &request, |it| it.responses[0].error_code).await;
        altered.expect("the configs are valid");
        for number in 0..CONSUMERS {
            control.spawn_on(on, Consumer::new(Rc::clone(self), Rc::clone(to), number).run());
        }
    }

    /// Waits until the group has no lag. `committed` has the transaction of each committed record, by partition.
    pub async fn judge(&self, connect: impl Fn() -> Brokers, committed: &[Vec<usize>]) {
        let mut brokers = connect();
        let request = offsets_request(GROUP, TOPIC, PARTITIONS);
        loop {
            let described = brokers.ask((1, 0), &request, |it| it.groups[0].error_code).await;
            let described = described.expect("the group is described");
            if described.groups[0].topics[0].partitions.iter().all(|it| it.lag == 0) {
                break;
            }
            sleep(Duration::from_millis(500)).await;
        }
        self.is_over.set(true);
        self.ledger.borrow().judge(committed);
        if self.has_dead_letter_topic.get() {
            let letters = dead_letters::read(connect).await;
            self.ledger.borrow().judge_dead_letters(&letters);
        }
    }
}
