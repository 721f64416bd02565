//! Passes requests and timeouts to streams groups, and writes their changes. A join may create the group.

use super::describe::undescribed;
use super::draft::Draft;
use super::group::StreamsGroup;
use super::request::{StreamsBeat, StreamsHeartbeat};
use crate::changes::{Step, Undo};
use crate::cluster::Cluster;
use crate::consumer::JOIN_EPOCH;
use crate::error::{Error, Failure, coordinator_full};
use crate::group::{Group, Kind};
use crate::groups::Groups;
use crate::request::Text;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::convert::Infallible;
use flowstone_messages::streams::DescribedStreamsGroup;

impl Groups {
    pub(crate) fn streams_heartbeat(
        &mut self,
        id: &Text,
        heartbeat: StreamsHeartbeat,
        step: &mut Step<'_>,
    ) -> Result<StreamsBeat, Failure> {
        let bytes = heartbeat.check()?;
        if heartbeat.may_grow() && !self.has_room(id, bytes) {
            return Err(coordinator_full());
        }
        match self.kind(id) {
            Some(Kind::Streams(_)) => {
                return self.change_streams_group(id, step, |draft| draft.heartbeat(heartbeat));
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
        let mut group = StreamsGroup::new(id.clone());
        let mut draft = Draft::new(&mut group, step.cluster, step.now);
        let beat = draft.heartbeat(heartbeat)?;
        let (records, _) = draft.finish();
        self.replace_kind(id, Kind::Streams(Box::new(group)), records, step);
        Ok(beat)
    }

    pub(crate) fn time_out_streams(&mut self, id: &Text, step: &mut Step<'_>) {
        let Ok(()) = self.change_streams_group(id, step, |draft| {
            draft.time_out();
            Ok::<_, Infallible>(())
        });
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

    /// Lets `act` change the streams group `id`, and writes the change. An error leaves the group as it was.
    fn change_streams_group<T, E>(
        &mut self,
        id: &Text,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Draft<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(Group { kind: Kind::Streams(group), .. }) = self.by_id.get_mut(id) else {
            unreachable!("the caller found a streams group")
        };
        let mut draft = Draft::new(group, step.cluster, step.now);
        let result = act(&mut draft);
        if result.is_err() {
            draft.discard();
        } else {
            let (records, previous) = draft.finish();
            if !records.is_empty() {
                self.write_change(id, records, Undo::Streams(previous), step);
            }
        }
        self.reschedule(id);
        result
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
