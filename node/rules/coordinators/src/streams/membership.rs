//! Passes requests to streams groups. A join may create the group.

use super::describe::undescribed;
use super::group::Streams;
use super::request::{StreamsBeat, StreamsHeartbeat};
use crate::changes::Step;
use crate::cluster::Cluster;
use crate::consumer::JOIN_EPOCH;
use crate::error::{Error, Failure};
use crate::group::Kind;
use crate::groups::Groups;
use crate::request::Text;
use alloc::format;
use alloc::vec::Vec;
use flowstone_messages::streams::DescribedStreamsGroup;

impl Groups {
    pub(crate) fn streams_heartbeat(
        &mut self,
        id: &Text,
        heartbeat: StreamsHeartbeat,
        step: &mut Step<'_>,
    ) -> Result<StreamsBeat, Failure> {
        heartbeat.check()?;
        match self.kind(id) {
            Some(Kind::Streams(_)) => {
                return self.change::<Streams, _, _>(id, step, |draft| draft.heartbeat(heartbeat));
            }
            kind if heartbeat.request.member_epoch != JOIN_EPOCH => {
                return Err(no_streams_group(id, kind));
            }
            Some(kind) if kind.is_dead() => return Err(Error::CoordinatorNotAvailable.into()),
            // The offsets of an application that has used the classic protocol stay.
            Some(kind @ Kind::Classic(_)) if kind.is_empty() => {}
            None => {}
            kind => return Err(no_streams_group(id, kind)),
        }
        if let Some(broker) = step.cluster.broker_without_streams() {
            let message = format!(
                "Broker {broker} does not support group.protocol=streams. Upgrade or unregister that broker, or use group.protocol=classic."
            );
            return Err(Failure::new(Error::UnsupportedVersion, message));
        }
        self.create::<Streams, _>(id, step, |draft, _| draft.heartbeat(heartbeat))
    }

    pub(crate) fn describe_streams(
        &self,
        ids: &[Text],
        cluster: &dyn Cluster,
    ) -> Vec<DescribedStreamsGroup> {
        let one = |id: &Text| match self.kind(id) {
            _ if id.is_empty() => undescribed(id, Error::InvalidGroupId.into()),
            Some(Kind::Streams(group)) => group.describe(cluster),
            kind => undescribed(id, no_streams_group(id, kind)),
        };
        ids.iter().map(one).collect()
    }
}

/// Kafka's error for a request that needs a streams group, if `kind` is not one.
fn no_streams_group(id: &str, kind: Option<&Kind>) -> Failure {
    let message = match kind {
        Some(_) => format!("Group {id} is not a streams group."),
        None => format!("Group {id} not found."),
    };
    Failure::new(Error::GroupIdNotFound, message)
}
