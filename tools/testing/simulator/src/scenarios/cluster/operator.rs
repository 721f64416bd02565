//! Changes a cluster while it has faults: moves replicas, elects leaders, adds and removes brokers and voters.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

use flowstone_runtime::random_u64;
use flowstone_runtime::sim::Control;
use flowstone_types::NodeId;
use flowstone_wire::ErrorCode;
use flowstone_wire::client::Request;
use flowstone_wire::messages::{BrokerId, ElectLeadersRequest, UnregisterBrokerRequest};

use super::member::{Member, addresses};
use super::witness::Witness;
use crate::client::reassignment;
use crate::link::Link;
use crate::workload::{code, pause};

/// The pause between two changes, at most.
const PAUSE_MS_MAX: u64 = 1_500;
/// The pause before a request is sent again, at most.
const RETRY_MS_MAX: u64 = 400;
/// The time limit in requests.
pub(super) const TIMEOUT_MS: i32 = 2_000;
/// Brokers and voters are removed only while there are more than these.
const NODES_MIN: usize = 3;

/// The operator of a cluster.
pub struct Operator {
    control: Control,
    members: Rc<[Member]>,
    pub servers: Rc<[SocketAddr]>,
    /// The nodes that are meant to run.
    in_service: RefCell<BTreeSet<i32>>,
    /// The nodes that were taken out of service for good.
    retired: RefCell<BTreeSet<i32>>,
    /// The voters. Empty if they cannot change.
    voters: RefCell<BTreeSet<i32>>,
    is_wanted: Cell<bool>,
    is_busy: Cell<bool>,
}

impl Operator {
    /// The operator of a cluster whose spares do not run yet.
    pub fn new(control: Control, members: Rc<[Member]>, has_dynamic_voters: bool) -> Rc<Self> {
        let first = || members.iter().filter(|member| !member.is_spare);
        let voters = first().filter(|member| has_dynamic_voters && member.is_controller());
        Rc::new(Self {
            servers: addresses(&control, &members),
            in_service: RefCell::new(first().map(|member| member.id).collect()),
            retired: RefCell::default(),
            voters: RefCell::new(voters.map(|member| member.id).collect()),
            is_wanted: Cell::new(true),
            is_busy: Cell::new(false),
            control,
            members,
        })
    }

    /// The nodes that are meant to run.
    pub fn in_service(&self) -> Vec<&Member> {
        let in_service = self.in_service.borrow();
        self.members.iter().filter(|member| in_service.contains(&member.id)).collect()
    }

    /// What watches all nodes.
    pub(super) fn witness(&self) -> &Witness {
        self.members[0].witness()
    }

    /// Formats all nodes, and starts those that are meant to run.
    pub async fn start(&self) {
        for member in self.members.iter() {
            member.format(&self.control).await;
        }
        self.members.iter().for_each(|member| self.boot(member));
    }

    /// Starts a node that is meant to run and does not.
    pub fn boot(&self, member: &Member) {
        if self.in_service.borrow().contains(&member.id) && !self.control.is_running(member.machine)
        {
            member.boot(&self.control);
        }
    }

    /// Makes one change after the other, until it is stopped.
    pub async fn run(self: Rc<Self>) {
        self.is_busy.set(true);
        let mut link = Link::new(&self.servers);
        while self.is_wanted.get() {
            pause(PAUSE_MS_MAX).await;
            match random_u64() % 10 {
                0..3 => self.reassign(&mut link).await,
                3 => self.cancel(&mut link).await,
                4 => self.elect_preferred(&mut link).await,
                5 | 6 => _ = self.start_spare(Member::is_broker),
                7 => self.remove_broker(&mut link).await,
                8 => self.add_voter(&mut link).await,
                _ => self.remove_voter(&mut link).await,
            }
        }
        self.is_busy.set(false);
    }

    /// Returns once the change under way is done.
    pub async fn stop(&self) {
        self.is_wanted.set(false);
        while self.is_busy.get() {
            pause(RETRY_MS_MAX).await;
        }
    }

    /// Moves the replicas away that a late request has put on a retired broker.
    pub async fn tidy(&self) {
        let retired = self.retired.borrow().clone();
        for broker in retired {
            self.drain(&mut Link::new(&self.servers), broker).await;
        }
    }

    fn brokers(&self) -> Vec<i32> {
        self.in_service().iter().filter(|it| it.is_broker()).map(|it| it.id).collect()
    }

    /// The partitions of the newest image, with their replicas.
    fn partitions(&self) -> Vec<(String, i32, Vec<NodeId>)> {
        let (image, _) = self.witness().image();
        let mut all = Vec::new();
        for topic in image.topics.iter() {
            let partitions = topic.partitions();
            all.extend(partitions.map(|(n, it)| (topic.name.to_string(), n, it.replicas.to_vec())));
        }
        all
    }

    /// Moves a partition to two, three or four brokers.
    pub(crate) async fn reassign(&self, link: &mut Link) {
        let Some((topic, index, _)) = any(self.partitions()) else { return };
        let count = any(vec![2, 3, 3, 3, 4]).expect("there are some");
        self.assign(link, &topic, index, Some(some(self.brokers(), count))).await;
    }

    async fn cancel(&self, link: &mut Link) {
        for (topic, index, _) in self.partitions() {
            self.assign(link, &topic, index, None).await;
        }
    }

    async fn assign(&self, link: &mut Link, topic: &str, index: i32, brokers: Option<Vec<i32>>) {
        self.control.note(format_args!("assigns {topic}-{index} to {brokers:?}"));
        let request = reassignment(topic, index, brokers).with_timeout_ms(TIMEOUT_MS);
        link.ask(0, &request).await; // It may be refused: a broker has not registered yet, say.
    }

    async fn elect_preferred(&self, link: &mut Link) {
        self.control.note("elects the preferred leaders");
        let request = ElectLeadersRequest::default().with_topic_partitions(None);
        link.ask(1, &request.with_timeout_ms(TIMEOUT_MS)).await;
    }

    /// Takes the spare of a kind into service, unless it was retired.
    pub fn start_spare(&self, is_of_kind: fn(&Member) -> bool) -> Option<&Member> {
        let spare = self.members.iter().find(|member| member.is_spare && is_of_kind(member))?;
        if self.retired.borrow().contains(&spare.id) {
            return None;
        }
        if self.in_service.borrow_mut().insert(spare.id) {
            self.control.note(format_args!("adds node {}", spare.id));
            self.boot(spare);
        }
        Some(spare)
    }

    /// Empties a broker, stops it, and unregisters it.
    async fn remove_broker(&self, link: &mut Link) {
        let only_brokers = self.in_service().into_iter().filter(|it| !it.is_controller());
        let Some(broker) = any(only_brokers.collect()).filter(|_| self.brokers().len() > NODES_MIN)
        else {
            return;
        };
        self.control.note(format_args!("removes broker {}", broker.id));
        self.drain(link, broker.id).await;
        self.in_service.borrow_mut().remove(&broker.id);
        self.retired.borrow_mut().insert(broker.id);
        broker.stop(&self.control).await;
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(broker.id));
        until_done(link, &request, |it| it.error_code, ErrorCode::BrokerIdNotRegistered).await;
    }

    /// Moves all replicas away from a broker.
    async fn drain(&self, link: &mut Link, broker: i32) {
        let others = || self.brokers().into_iter().filter(|id| *id != broker).collect();
        loop {
            let mut partitions = self.partitions();
            partitions.retain(|(_, _, replicas)| replicas.contains(&NodeId(broker)));
            if partitions.is_empty() {
                return;
            }
            for (topic, index, _) in partitions {
                self.assign(link, &topic, index, Some(some(others(), NODES_MIN))).await;
            }
            pause(PAUSE_MS_MAX).await;
        }
    }

    /// Makes the spare controller a voter, or one that was removed.
    async fn add_voter(&self, link: &mut Link) {
        if self.voters.borrow().is_empty() {
            return;
        }
        self.start_spare(Member::is_controller);
        let is_observer =
            |it: &&Member| it.is_controller() && !self.voters.borrow().contains(&it.id);
        let Some(voter) = any(self.in_service().into_iter().filter(is_observer).collect()) else {
            return;
        };
        self.control.note(format_args!("adds voter {}", voter.id));
        let request = voter.addition_as_voter(&self.control);
        until_done(link, &request, |it| it.error_code, ErrorCode::DuplicateVoter).await;
        self.voters.borrow_mut().insert(voter.id);
    }

    /// Makes a voter an observer, also the active controller.
    async fn remove_voter(&self, link: &mut Link) {
        let is_voter = |it: &&Member| self.voters.borrow().contains(&it.id);
        let voters: Vec<_> = self.members.iter().filter(is_voter).collect();
        let may_go = voters.len() >= NODES_MIN;
        let Some(voter) = any(voters).filter(|_| may_go) else { return };
        self.control.note(format_args!("removes voter {}", voter.id));
        let request = voter.removal_as_voter();
        until_done(link, &request, |it| it.error_code, ErrorCode::VoterNotFound).await;
        self.voters.borrow_mut().remove(&voter.id);
    }
}

/// Sends a request until it succeeds, or is answered with `done_before`: an earlier attempt has succeeded.
async fn until_done<R: Request>(
    link: &mut Link,
    request: &R,
    error_of: fn(&R::Response) -> i16,
    done_before: ErrorCode,
) {
    loop {
        if let Some(response) = link.ask(0, request).await {
            match code(error_of(&response)) {
                code if code == ErrorCode::None || code == done_before => return,
                code => assert!(code.is_retriable(), "API {}: {code:?}", R::KEY),
            }
        }
        pause(RETRY_MS_MAX).await;
    }
}

fn any<T>(all: Vec<T>) -> Option<T> {
    some(all, 1).pop()
}

/// Up to `count` of them, in any order.
pub(super) fn some<T>(mut all: Vec<T>, count: usize) -> Vec<T> {
    let count = count.min(all.len());
    (0..count).map(|_| all.swap_remove(random_u64() as usize % all.len())).collect()
}
