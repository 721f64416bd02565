//! The rules for a broker that the active controller has just heard of:
//!
//! - It is not fenced, unless it asks for that.
//! - While its process runs, no other process is registered with its id.

use std::rc::{Rc, Weak};

use flowstone_broker::{Probe, ProbedController};
use flowstone_metadata::Image;
use flowstone_runtime::now;
use flowstone_types::{Instant, NodeId};

/// When each broker was last heard of.
type Heard = Vec<(NodeId, Instant)>;

/// The processes of a cluster, and when they were heard of.
#[derive(Default)]
pub struct Sessions {
    /// The shards of all processes. A probe is dropped when its process ends.
    shards: Vec<(NodeId, Weak<Probe>)>,
    /// What the active controller knows that has run last.
    heard: Heard,
}

/// What an active controller was like after its last step.
pub struct Leadership {
    /// Its image after its last decision about a broker, committed or not.
    decided: Image,
    heard: Heard,
    timed_out_brokers: u64,
}

impl Sessions {
    /// A shard of a node has started.
    pub fn started(&mut self, node: NodeId, probe: &Rc<Probe>) {
        self.shards.push((node, Rc::downgrade(probe)));
    }

    /// The broker epochs of the processes that run with this node id.
    pub fn broker_epochs(&self, node: NodeId) -> impl Iterator<Item = i64> {
        let shards = self.shards.iter().filter(move |(id, _)| *id == node);
        shards.filter_map(|(_, probe)| Some(probe.upgrade()?.broker_epoch()))
    }

    /// When an active controller last heard of a broker that it has not told to shut down.
    pub fn last_heard(&self, node: NodeId) -> Option<Instant> {
        time_of(&self.heard, node)
    }

    /// Checks what an active controller has decided in one step.
    pub fn step(&mut self, controller: &ProbedController<'_>, before: &mut Option<Leadership>) {
        let decided = controller.decided();
        let timed_out_brokers = controller.timed_out_brokers;
        let before = before.get_or_insert_with(|| Leadership {
            decided: decided.clone(),
            heard: Vec::new(),
            timed_out_brokers,
        });
        self.heard.clear();
        self.heard.extend(controller.last_heard());
        if !before.decided.brokers.ptr_eq(&decided.brokers) {
            self.check(controller, before);
            before.decided = decided.clone();
        }
        before.heard.clone_from(&self.heard);
        before.timed_out_brokers = timed_out_brokers;
    }

    fn check(&self, controller: &ProbedController<'_>, before: &Leadership) {
        let is_just_heard = |heard: &[(NodeId, Instant)], node| {
            time_of(heard, node).is_some_and(|at| now().since(at) < controller.grace)
        };
        let has_timeouts = controller.timed_out_brokers > before.timed_out_brokers;
        for (&node, broker) in &controller.decided().brokers {
            let Some(earlier) = before.decided.brokers.get(&node) else { continue };
            if earlier.incarnation_id != broker.incarnation_id {
                let runs = self.broker_epochs(node).any(|epoch| epoch == earlier.broker_epoch);
                assert!(
                    !runs || !is_just_heard(&before.heard, node),
                    "another process is registered as broker {node}, whose process runs and was just heard"
                );
            } else if has_timeouts && broker.fenced && !earlier.fenced {
                assert!(
                    !is_just_heard(&self.heard, node),
                    "broker {node} is fenced although it was just heard"
                );
            }
        }
    }
}

fn time_of(heard: &[(NodeId, Instant)], node: NodeId) -> Option<Instant> {
    heard.iter().find(|(id, _)| *id == node).map(|(_, at)| *at)
}
