//! Which ACLs of a copy the mirror has copied. It removes these when the source revokes them, and leaves the others.
//!
//! The target keeps the list in a compacted topic, so a revocation also arrives if no mirror was running.

use std::collections::BTreeMap;

use flowstone_client::{Cluster, Error, Network};
use serde_json::json;

use crate::acl_steps::AclHistory;
use crate::flow::Flow;
use crate::records::keyed;
use crate::rights::unless_refused;
use crate::topics::{read_internal, write_internal};

/// The history of each copy, by its name.
pub(crate) type CopiedAcls = BTreeMap<String, AclHistory>;

impl<N: Network + Clone> Flow<N> {
    /// What the target has stored. Without the permission for that topic, it is what this process has copied.
    pub(crate) async fn copied_acls(&self, target: &mut Cluster<N>) -> Result<CopiedAcls, Error> {
        let stored =
            unless_refused(read_internal(target, &self.config.policy.copied_acls()).await)?;
        let stored = stored.into_iter().filter_map(|(topic, value)| {
            Some((String::from_utf8(topic.into()).ok()?, serde_json::from_slice(&value).ok()?))
        });
        Ok(stored.chain(self.unstored_acls.borrow().clone()).collect())
    }

    pub(crate) async fn store_copied_acls(
        &self,
        target: &mut Cluster<N>,
        changed: CopiedAcls,
    ) -> Result<(), Error> {
        if changed.is_empty() {
            return Ok(());
        }
        let topic = self.config.policy.copied_acls();
        let now = self.host.wall_clock();
        let records = changed.iter().map(|(name, it)| keyed(&**name, json!(it).to_string(), now));
        let factor = self.config.replication.offsets;
        match write_internal(target, (&topic, factor), &mut None, records.collect()).await {
            Ok(()) => self.unstored_acls.borrow_mut().retain(|name, _| !changed.contains_key(name)),
            Err(error) if error.may_pass() => return Err(error),
            Err(error) => {
                self.warn(format_args!(
                    "an ACL that the source revokes while no mirror runs would stay in the target. Allow Create, Read and Write on {topic}: {error}"
                ));
                self.unstored_acls.borrow_mut().extend(changed);
            }
        }
        Ok(())
    }
}
