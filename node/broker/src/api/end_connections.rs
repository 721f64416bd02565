//! Ends the connections of clients. AlterReplicaLogDirs carries the request in a tagged field.

use super::handler::Call;
use crate::cluster::quorum_task::wait_for_metadata;
use crate::network::connected;
use flowstone_audit::{Change, packed};
use flowstone_runtime::now;
use flowstone_security::audit::changes::in_parts;
use flowstone_wire::ErrorCode;
use flowstone_wire::connections::{Connections, EndConnections};
use std::iter::once;
use std::time::Duration;

/// The longest wait for the latest metadata.
const METADATA_WAIT_MAX: Duration = Duration::from_mins(1);

/// Ends the connections. A broker that lacks a new password would let their clients authenticate again with the old one.
pub async fn end(
    asked: &EndConnections,
    Call { broker, shard, client, .. }: Call<'_>,
) -> Connections {
    let wait = Duration::from_millis(asked.metadata_wait_ms.max(0) as u64).min(METADATA_WAIT_MAX);
    let is_in_time = wait.is_zero() || wait_for_metadata(broker, now().after(wait)).await;
    let ended = connected::end(shard, &asked.filter, &client.entry).await;
    let code = if is_in_time { ErrorCode::None } else { ErrorCode::RequestTimedOut };
    Connections { error_code: code as i16, ..ended }
}

/// The lines for the audit log: the filter, and the connections that were ended.
pub fn changes(asked: &EndConnections, ended: &Connections) -> Vec<Change> {
    let count = format!("ended={}", ended.listed.len() + ended.omitted as usize);
    let each = ended.listed.iter().map(|it| format!("{} at {}", it.principal, it.address()));
    let details = packed(once(count).chain(each));
    in_parts("CONNECTIONS", &asked.filter.to_string(), Some(details), ended.error_code)
}
