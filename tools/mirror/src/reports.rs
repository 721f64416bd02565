//! What each running process tells about itself: its stopped partitions and topics, and which topics it copies.
//!
//! A report is the process's metadata in its group. So it ends with the process, and needs no further permission.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::{Cluster, Error, Network, RETRY_EVERY, check};
use flowstone_wire::messages::describe_groups_response::DescribedGroup;
use flowstone_wire::messages::{DescribeGroupsRequest, GroupId};
use flowstone_wire::{ErrorCode, string};
use serde_json::{Value, json};

use crate::config::Mode;
use crate::flow::Flow;
use crate::operations::PartitionStatus;
use crate::sharing::PROTOCOL_TYPE;
use crate::state::Name;
use crate::survey::{Step, Surveyed};
use crate::tasks::race;

/// The stops of one report. Those in the second half have no reason. The reports of all processes must fit into one record.
const STOPS_BYTES_MAX: usize = 32 << 10;
/// A stop takes so many bytes besides its texts.
const STOP_BYTES: usize = 16;
/// The reason of a stop that is left out. That of a field rule could tell the target about a clear record.
const SEE_LOG: &str = "the mirror's log has the reason";
/// The partition of a stop that is about a topic: the target refuses its creation, its new partitions or its configs.
const WHOLE_TOPIC: i32 = -1;
/// The same for a topic that waits for `mirror return`. The process reports this stop until it has noticed the return.
const UNTIL_RETURN: i32 = -2;
/// A coordinator tells no metadata during a rebalance, which takes one heartbeat.
const STABLE_WITHIN: Duration = Duration::from_secs(2);
/// No command waits longer for the reports, or for the cluster id of a source that may be lost.
const READ_WITHIN: Duration = Duration::from_secs(5);

impl<N: Network + Clone> Flow<N> {
    /// The report of this process.
    pub(crate) fn report(&self, source_id: &str) -> Bytes {
        let state = self.state.borrow();
        let stops = state.partitions.iter().filter_map(|(name, partition)| {
            let partition = partition.borrow();
            let why = partition.problem.as_ref()?;
            let why = if partition.topic.rule.is_some() { "" } else { why };
            Some((name.clone(), why.to_owned()))
        });
        let refused = state.refused_topics.iter().map(|(topic, it)| {
            let index = if it.awaits_return { UNTIL_RETURN } else { WHOLE_TOPIC };
            ((topic.clone(), index), it.why.clone())
        });
        let (stopped, unlisted) = listed(stops.chain(refused));
        let flow = self.config.to_report();
        json!({ "source": source_id, "flow": flow, "stopped": stopped, "unlisted": unlisted })
            .to_string()
            .into()
    }

    /// Gives a problem to each of these partitions that a running process has stopped. Returns what the partitions cannot show:
    /// the other stops, or why the stops are not known.
    pub async fn find_stops(
        &self,
        topics: &[Surveyed],
        partitions: &mut [Vec<PartitionStatus>],
    ) -> Result<Vec<String>, String> {
        if !topics.iter().any(|it| matches!(it.step, Step::Create | Step::Copy)) {
            return Ok(Vec::new());
        }
        let name = &self.config.group;
        let group = match self.in_time(Box::pin(self.own_group())).await {
            Ok(group) if group.members.is_empty() => {
                return Err(format!("no mirror runs: the group {name} has no members"));
            }
            Ok(group) if is_stable(&group) => group,
            Ok(_) => return Err(format!("stops are not known while the group {name} rebalances")),
            Err(error) => return Err(format!("stops are not known: {error}")),
        };
        let mut stops = BTreeMap::new();
        let mut unlisted = 0_u64;
        for report in reports(&group) {
            stops.extend(stops_of(&report));
            unlisted = unlisted.saturating_add(report["unlisted"].as_u64().unwrap_or(0));
        }
        let mut unshown = Vec::new();
        for (topic, partitions) in topics.iter().zip(partitions) {
            let name = &topic.source.name;
            let wait =
                stops.remove(&(name.clone(), UNTIL_RETURN)).filter(|_| topic.awaits_return());
            let refusal = stops.remove(&(name.clone(), WHOLE_TOPIC)).or(wait);
            let copied = topic.target.as_ref().map_or(0, |it| it.partitions.len());
            for it in partitions.iter_mut().filter(|it| it.problem.is_none()) {
                let missing = refusal.clone().filter(|_| it.index as usize >= copied);
                it.problem = stops.remove(&(name.clone(), it.index)).or(missing);
            }
            if topic.step == Step::Copy && copied >= partitions.len() {
                unshown.extend(refusal.map(|why| format!("topic {name}: {why}")));
            }
        }
        unshown.extend(
            (unlisted > 0).then(|| format!("{unlisted} further stops are not listed; {SEE_LOG}")),
        );
        Ok(unshown)
    }

    /// Why these topics would circle: a running mirror of any file copies them back from the target. A mirror whose group
    /// cannot be described is not seen.
    pub async fn running_ring(&self, target: &Cluster<N>, topics: &[Surveyed]) -> Option<String> {
        let target_id = target.id.as_deref().filter(|_| self.config.mode == Mode::Copy)?;
        let groups = self.in_time(Box::pin(self.groups_in_source())).await.ok()?;
        groups.iter().find_map(|group| {
            let report = reports(group).find(|it| it["source"] == target_id)?;
            let both = self.config.beside(&report["flow"])?;
            let topic = topics.iter().find(|it| both.is_in_ring(&it.source.name))?;
            Some(format!(
                "topic {}: the running mirror with the group {} in {} would copy it back, without end. Stop that mirror, or exclude the topic from one of the two",
                topic.source.name,
                group.group_id.as_str(),
                self.config.source.alias
            ))
        })
    }

    async fn own_group(&self) -> Result<DescribedGroup, Error> {
        let mut target = self.clients().1;
        let name = &self.config.group;
        let deadline = self.now().after(STABLE_WITHIN);
        loop {
            let coordinator = target.coordinator(name).await?;
            let group = describe(&mut target, coordinator, name).await?;
            if group.members.is_empty() || is_stable(&group) || self.now() >= deadline {
                return Ok(group);
            }
            self.sleep(RETRY_EVERY).await;
        }
    }

    /// The groups of the mirrors that write to the source.
    async fn groups_in_source(&self) -> Result<Vec<DescribedGroup>, Error> {
        let mut source = self.clients().0;
        let mut groups = Vec::new();
        source.refresh(Some(&[])).await?;
        for broker in source.brokers.keys().copied().collect::<Vec<_>>() {
            let listed = source.groups_of(broker).await?;
            for it in listed.iter().filter(|it| it.protocol_type == PROTOCOL_TYPE) {
                groups.push(describe(&mut source, broker, &it.name).await?);
            }
        }
        Ok(groups)
    }

    pub(crate) async fn in_time<T>(
        &self,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let late = async {
            self.sleep(READ_WITHIN).await;
            Err(Error::Invalid("the cluster has not answered in time".to_owned()))
        };
        race(read, late).await
    }
}

/// A group that does not exist has no members.
async fn describe(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    name: &str,
) -> Result<DescribedGroup, Error> {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(string(name))]);
    let group = cluster.call(coordinator, |_| request).await?.groups.pop();
    let group = group.ok_or_else(|| Error::Invalid(format!("the response lacks group {name}")))?;
    if group.error_code != ErrorCode::GroupIdNotFound as i16 {
        check(|| format!("group {name}"), group.error_code, None)?;
    }
    Ok(group)
}

fn is_stable(group: &DescribedGroup) -> bool {
    group.group_state.as_str() == "Stable"
}

/// MirrorMaker 2 and earlier releases have none.
fn reports(group: &DescribedGroup) -> impl Iterator<Item = Value> {
    group.members.iter().filter_map(|it| serde_json::from_slice(&it.member_metadata).ok())
}

/// The stops that fit into a report, and the number of the others.
fn listed(stops: impl Iterator<Item = (Name, String)>) -> (Vec<Value>, u64) {
    let mut all = Vec::new();
    let mut unlisted = 0;
    let mut bytes = 0;
    for ((topic, index), mut why) in stops {
        bytes += STOP_BYTES + topic.len();
        if bytes + why.len() > STOPS_BYTES_MAX / 2 {
            why.clear();
        }
        bytes += why.len();
        if bytes > STOPS_BYTES_MAX {
            unlisted += 1;
        } else {
            all.push(json!([topic, index, why]));
        }
    }
    (all, unlisted)
}

fn stops_of(report: &Value) -> impl Iterator<Item = (Name, String)> + use<> {
    let all: Vec<(String, i32, String)> =
        serde_json::from_value(report["stopped"].clone()).unwrap_or_default();
    all.into_iter().map(|(topic, index, why)| {
        let why = if why.is_empty() { SEE_LOG } else { &why };
        ((topic, index), why.replace(char::is_control, " "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_many_stops_is_short_and_counts_all() {
        let names: Vec<Name> = (0..10_000).map(|index| ("orders".to_owned(), index)).collect();
        let (stopped, unlisted) =
            listed(names.iter().map(|name| (name.clone(), "why ".repeat(50))));
        let report = json!({ "stopped": stopped });
        assert!(report.to_string().len() <= STOPS_BYTES_MAX);
        let read: Vec<_> = stops_of(&report).collect();
        assert_eq!(read.len() as u64 + unlisted, 10_000);
        assert_eq!(read[0], (names[0].clone(), "why ".repeat(50)));
        assert_eq!(read[500], (names[500].clone(), SEE_LOG.to_owned()));
    }
}
