//! Keeps the highest schema id in the cluster's metadata. If `_schemas` then lacks that id, new ids skip ahead.
//!
//! A registration reports its id before it responds. The follower reports all other ids: those of another registry, of an older
//! broker or of a mirror, and those that the controller has missed. So the registry also works while no controller does.

use crate::broker::Broker;
use crate::cluster::controller_link;
use flowstone_controller::messages::AssignReplicasToDirsRequest;
use flowstone_controller::{SCHEMAS_TOPIC, highest_schema_id};
use flowstone_registry::Table;
use flowstone_runtime::{deadline, now, spawn};
use flowstone_types::Instant;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// How long a report waits for the controller.
const REPORT_MAX: Duration = Duration::from_secs(2);
/// The follower reports the same id again after this time. A controller of an older release ignores the reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Tells the controller an id that `_schemas` has.
pub async fn report(broker: &Rc<Broker>, id: u32) {
    if id <= highest_schema_id(&broker.view.image()) {
        return;
    }
    let request = AssignReplicasToDirsRequest {
        broker_id: broker.node.id.0,
        broker_epoch: broker.node.broker_epoch(),
        highest_schema_id: id as i32,
        ..AssignReplicasToDirsRequest::default()
    };
    // After a failure, the follower reports the id.
    let _ = deadline(now().after(REPORT_MAX), controller_link::ask(broker, request)).await;
}

/// The ids that the follower has seen.
#[derive(Default)]
pub struct SeenIds {
    /// In any table since the start.
    highest: u32,
    reports_at: Instant,
    /// The highest id at the last warning.
    warned_of: u32,
}

impl SeenIds {
    /// The highest id that this broker knows of.
    pub fn highest(&self, broker: &Broker) -> u32 {
        self.highest.max(highest_schema_id(&broker.view.image()))
    }

    /// Notes a table, and reports its highest id if the metadata lacks it.
    pub fn note(&mut self, broker: &Rc<Broker>, table: &Table) {
        let is_new = table.highest_id() > self.highest;
        self.highest = self.highest.max(table.highest_id());
        if is_new || now() >= self.reports_at {
            self.reports_at = now().after(REPORT_INTERVAL);
            let broker = Rc::clone(broker);
            let id = self.highest;
            spawn(async move { report(&broker, id).await });
        }
    }

    /// Warns once if a current table lacks an id that was known before the table was read.
    pub fn check(&mut self, known_id: u32, table: &Table) {
        if table.highest_id() < known_id && self.warned_of < known_id {
            self.warned_of = known_id;
            warn!(
                highest_id = known_id,
                found = table.highest_id(),
                "{SCHEMAS_TOPIC} may have lost schemas that records still name. New ids skip ahead. See \"Lost schemas\" in the manual"
            );
        }
    }
}
