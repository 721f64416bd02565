//! An existing cluster gets no users from `scram.secret`. If it lacks the nodes' user, nobody could log in to create it.

use std::path::Path;

use flowstone_container::Plan;
use flowstone_metadata::{Image, snapshot_file};

use crate::commands::add_scram::has_password;
use crate::commands::metadata::StoppedNode;
use crate::failure::Failure;

/// The numbers of SASL_PLAINTEXT and SASL_SSL in a broker's registration.
const SASL_PROTOCOLS: [i16; 2] = [2, 3];

/// Fails if this start turns SCRAM on, and the stopped node's metadata lacks the login of the nodes.
pub fn check(plan: &Plan, server_file: &Path) -> Result<(), Failure> {
    let name = std::env::var("FLOWSTONE_SCRAM_NODE_USER").unwrap_or_default();
    let Some(user) = plan.users.iter().find(|it| it.name == name) else { return Ok(()) };
    // Damaged metadata must not keep a pod from the maintenance that repairs it.
    let Ok(image) = read_metadata(server_file) else { return Ok(()) };
    let mut listeners = image.brokers.values().flat_map(|it| &it.end_points);
    let is_new = !listeners.any(|it| SASL_PROTOCOLS.contains(&it.security_protocol));
    let mut credentials = image.scram.values().filter(|it| it.name == name);
    if is_new && !credentials.any(|it| has_password(it, user.mechanism.name(), &user.password)) {
        return Err(Failure::Usage(format!(
            "SCRAM cannot be turned on, because the cluster lacks the user {name} with the password of scram.secret. Nobody could \
             log in. Undo the change, and create the users with `flowstone users set` while the cluster runs (docs/kubernetes.md)"
        )));
    }
    Ok(())
}

fn read_metadata(server_file: &Path) -> anyhow::Result<Image> {
    let state = StoppedNode::lock(server_file)?.inspect()?;
    anyhow::ensure!(state.metadata.exists(), "the node has no metadata");
    Ok(snapshot_file::read(&state.metadata.snapshot)?.1)
}
