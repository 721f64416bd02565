//! Describes what a new image changes for brokers and partitions, for the log of the active controller.

use flowstone_metadata::records::RegisterBrokerRecord;
use flowstone_metadata::{Delta, Image, Partition, raw};
use flowstone_types::{NodeId, PartitionId};
use std::collections::BTreeMap;
use std::fmt::Write;

/// A line names so many partitions, and counts the others.
const NAMED_MAX: usize = 10;

/// A line for the log.
#[derive(PartialEq, Eq, Debug)]
pub struct Event {
    /// Whether data is unavailable or at risk.
    pub is_warning: bool,
    /// The text.
    pub text: String,
}

/// What has happened to a partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Offline,
    UncleanElection,
    Election,
    IsrShrank,
    /// By a controlled shutdown or a reassignment.
    IsrShrankAsPlanned,
    IsrExpanded,
}

impl Change {
    /// Whether it is a warning, and its text.
    const fn line(self) -> (bool, &'static str) {
        match self {
            Self::Offline => (true, "partitions are offline, because no replica may lead"),
            Self::UncleanElection => (true, "unclean leader election, records may be lost"),
            Self::Election => (false, "leaders were elected"),
            Self::IsrShrank => (true, "the ISR shrank"),
            Self::IsrShrankAsPlanned => {
                (false, "the ISR shrank by a controlled shutdown or a reassignment")
            }
            Self::IsrExpanded => (false, "the ISR expanded"),
        }
    }

    fn details(self, before: &Partition, after: &Partition) -> String {
        match self {
            Self::Offline => {
                format!("replicas {:?}, eligible {:?}", raw(&after.replicas), raw(&after.eligible))
            }
            Self::UncleanElection | Self::Election if before.leader == NodeId::NONE => {
                format!("leader {}", after.leader)
            }
            Self::UncleanElection | Self::Election => {
                format!("leader {} to {}", before.leader, after.leader)
            }
            Self::IsrShrank | Self::IsrShrankAsPlanned | Self::IsrExpanded => {
                format!("{:?} to {:?}", raw(&before.isr), raw(&after.isr))
            }
        }
    }
}

/// The lines for the changes between two images.
pub fn between(before: &Image, after: &Image, delta: &Delta) -> Vec<Event> {
    let mut events = Vec::new();
    for id in &delta.brokers {
        let was = before.brokers.get(id).map(|it| &**it);
        let is = after.brokers.get(id).map(|it| &**it);
        let texts = of_broker(was, is).into_iter().map(|what| format!("broker {id} {what}"));
        events.extend(texts.map(|text| Event { is_warning: false, text }));
    }
    let mut changes: BTreeMap<Change, (usize, String)> = BTreeMap::new();
    for &(topic, index) in
        delta.partitions.iter().filter(|(topic, _)| !delta.topics_created.contains(topic))
    {
        let id = PartitionId { topic, index };
        let (Some(was), Some(topic)) = (before.topics.partition(id), after.topics.with_id(topic))
        else {
            continue;
        };
        let Some(is) = topic.partition(index) else { continue };
        for change in of_partition(was, is, after).into_iter().flatten() {
            let (count, names) = changes.entry(change).or_default();
            *count += 1;
            if *count <= NAMED_MAX {
                let comma = if *count > 1 { "," } else { "" };
                write!(names, "{comma} {}-{index} ({})", topic.name, change.details(was, is))
                    .expect(TEXT_GROWS);
            }
        }
    }
    for (change, (count, names)) in changes {
        let (is_warning, what) = change.line();
        let mut text = format!("{what}:{names}");
        if count > NAMED_MAX {
            write!(text, ", and {} more", count - NAMED_MAX).expect(TEXT_GROWS);
        }
        events.push(Event { is_warning, text });
    }
    events
}

const TEXT_GROWS: &str = "writing to a String cannot fail";

fn of_broker(was: Option<&RegisterBrokerRecord>, is: Option<&RegisterBrokerRecord>) -> Vec<String> {
    let Some(is) = is else { return Vec::from_iter(was.map(|_| "is unregistered".to_owned())) };
    let was = was.filter(|was| was.broker_epoch == is.broker_epoch);
    let mut texts = Vec::new();
    if was.is_none() {
        let listeners =
            is.end_points.iter().map(|it| format!("{}://{}:{}", it.name, it.host, it.port));
        let listeners = listeners.collect::<Vec<_>>().join(",");
        texts.push(format!(
            "has registered with epoch {} and listeners {listeners}",
            is.broker_epoch
        ));
    }
    if is.in_controlled_shutdown && was.is_none_or(|was| !was.in_controlled_shutdown) {
        texts.push("begins a controlled shutdown".to_owned());
    }
    if is.fenced != was.is_none_or(|was| was.fenced) {
        texts.push(if is.fenced { "is fenced" } else { "is unfenced" }.to_owned());
    }
    texts
}

/// The change of the leader, and that of the ISR.
fn of_partition(was: &Partition, is: &Partition, image: &Image) -> [Option<Change>; 2] {
    let of_leader = match is.leader {
        leader if leader == was.leader => None,
        NodeId::NONE => return [Some(Change::Offline), None],
        _ if is.recovering && !(was.recovering && was.isr.contains(&is.leader)) => {
            Some(Change::UncleanElection)
        }
        _ => Some(Change::Election),
    };
    let is_planned = |node: &NodeId| {
        !is.replicas.contains(node)
            || image.brokers.get(node).is_some_and(|it| it.in_controlled_shutdown)
    };
    let mut left = was.isr.iter().filter(|node| !is.isr.contains(node)).peekable();
    let of_isr = if left.peek().is_some() {
        Some(if left.all(is_planned) { Change::IsrShrankAsPlanned } else { Change::IsrShrank })
    } else {
        (is.isr.len() > was.isr.len()).then_some(Change::IsrExpanded)
    };
    [of_leader, of_isr]
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_metadata::records::{
        BrokerRegistrationChangeRecord, PartitionChangeRecord, TopicRecord,
    };
    use flowstone_metadata::{MetadataRecord, MetadataVersion};
    use flowstone_types::Uuid;

    /// Applies the records, and returns the lines. Warnings begin with `!`.
    fn lines(image: &mut Image, records: Vec<MetadataRecord>) -> Vec<String> {
        let before = image.clone();
        let mut delta = Delta::default();
        for record in records {
            image.apply(record, &mut delta).unwrap();
        }
        let line = |Event { is_warning, text }| if is_warning { format!("! {text}") } else { text };
        between(&before, image, &delta).into_iter().map(line).collect()
    }

    #[test]
    fn the_log_names_brokers_and_partitions() {
        let image = &mut Image::default();
        let topic_id = Uuid(7);
        let broker = RegisterBrokerRecord {
            broker_id: 1,
            broker_epoch: 5,
            fenced: false,
            ..Default::default()
        };
        let topic = TopicRecord { name: "t".to_owned(), topic_id, ..Default::default() };
        let mut records = vec![broker.into(), topic.into()];
        let both = vec![NodeId(1), NodeId(2)];
        let partition = Partition::new(both.clone(), vec![Uuid(101); 2], both);
        let record = |index| {
            partition
                .to_record(PartitionId { topic: topic_id, index }, MetadataVersion::LATEST)
                .into()
        };
        records.extend((0..14).map(record));
        let registered = lines(image, records);
        assert!(registered[0].starts_with("broker 1 has registered with epoch 5"));
        assert_eq!(registered[1..], ["broker 1 is unfenced"]);

        let change = |partition_id, leader, isr: &[i32], leader_recovery_state| {
            let isr = Some(isr.to_vec());
            PartitionChangeRecord {
                partition_id,
                topic_id,
                leader,
                isr,
                leader_recovery_state,
                ..Default::default()
            }
            .into()
        };
        let state =
            BrokerRegistrationChangeRecord { broker_id: 1, broker_epoch: 5, ..Default::default() };
        let fenced = BrokerRegistrationChangeRecord { fenced: 1, ..state.clone() };
        assert_eq!(
            lines(image, vec![change(0, 2, &[2], -1), change(1, -1, &[], -1), fenced.into()]),
            [
                "broker 1 is fenced",
                "! partitions are offline, because no replica may lead: t-1 (replicas [1, 2], eligible [])",
                "leaders were elected: t-0 (leader 1 to 2)",
                "! the ISR shrank: t-0 ([1, 2] to [2])",
            ]
        );
        assert_eq!(
            lines(image, vec![change(1, 2, &[2], 1)]),
            [
                "! unclean leader election, records may be lost: t-1 (leader 2)",
                "the ISR expanded: t-1 ([] to [2])"
            ]
        );

        let mut records =
            vec![BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..state }.into()];
        records.extend((2..14).map(|index| change(index, 2, &[2], -1)));
        let planned = lines(image, records);
        assert_eq!(planned[0], "broker 1 begins a controlled shutdown");
        assert!(planned[2].starts_with("the ISR shrank by a controlled shutdown"), "{planned:?}");
        assert!(planned[2].ends_with("t-11 ([1, 2] to [2]), and 2 more"), "{planned:?}");
    }
}
