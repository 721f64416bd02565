//! `flowstone tiered discard`: deletes the objects of a topic whose records are not those of its log.

use anyhow::bail;
use clap::Args;
use serde_json::json;

use super::inventory::{Depth, Inventory};
use super::store::{Store, StoreOption};
use super::takeover::require_no_other_user;
use crate::Common;
use crate::client::Cluster;
use crate::commands::change::{Confirm, report};
use crate::output::Table;

const EXAMPLES: &str = "\
Examples:
  flowstone tiered discard -c server.properties orders --dry-run
  flowstone tiered discard -c server.properties orders

It deletes the segments that `flowstone tiered verify` calls foreign: those of a clone, of the time after a copy of the disks
was made, or of a history that an unclean election has ended. `flowstone log dump -c server.properties` reads them first.";

/// `flowstone tiered discard`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Discard {
    /// The topic
    topic: String,
    #[command(flatten)]
    store: StoreOption,
    #[command(flatten)]
    confirm: Confirm,
}

impl Discard {
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let table = self.store.open(common, async |store, it| self.discard(store, it).await)?;
        report(common, self.confirm.dry_run, &table, ("Segments and markers", "deleted"))
    }

    async fn discard(&self, store: &Store, cluster: &mut Cluster) -> anyhow::Result<Table> {
        store.require_adopted()?;
        let mut table = Table::new(&["object", "start", "end"]);
        let mut inventories = Vec::new();
        // Restored disks may have the topic without tiered storage.
        let topic = cluster.topic(&self.topic)?;
        for index in topic.indices() {
            let inventory =
                Inventory::take(store, cluster, &topic, index, Depth::Manifests).await?;
            let found = inventory.reconcile();
            let foreign = inventory.dispensable(&found.foreign);
            for manifest in foreign.iter().filter_map(|id| inventory.manifest(*id)) {
                let id = manifest.metadata.segment;
                let end = manifest.metadata.end;
                table.push([json!(inventory.name_of(id)), json!(id.start.0), json!(end.0)]);
            }
            for marker in &found.foreign_markers {
                table.push([
                    json!(marker.key(&inventory.prefix)),
                    json!(marker.offset.0),
                    json!(null),
                ]);
            }
            inventories.push((inventory, foreign, found.foreign_markers));
        }
        let consequence = "Their records will be deleted for ever, also for any other cluster that uses this store.";
        if !self.confirm.ask(&table, consequence)? {
            return Ok(table);
        }
        Box::pin(require_no_other_user(store, cluster, false)).await?;
        for (inventory, foreign, markers) in inventories {
            // The leader may have continued behind these segments during the question.
            if !foreign.is_empty() && !inventory.has_same_history(cluster, &self.topic)? {
                bail!(
                    "partition {} has changed meanwhile. Run the command again",
                    inventory.id.index
                );
            }
            inventory.delete(store, &foreign).await?;
            inventory.delete_markers(store, &markers).await?;
        }
        Ok(table)
    }
}
