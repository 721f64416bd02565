//! The new replicas of partitions. Pure: it asks no broker.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Place;
use crate::client::Partition;

/// The new replicas in a plan, by partition.
pub type Planned = BTreeMap<Place, Vec<i32>>;

/// A broker that can take replicas.
pub struct Candidate {
    /// Its rack.
    pub rack: Option<String>,
    /// The number of replicas that it has.
    pub replicas: usize,
    /// Whether all its log directories are cordoned.
    pub is_cordoned: bool,
}

/// The replicas with broker `to` in the place of `from`. An error if the partition has both.
pub fn replace(replicas: &[i32], from: i32, to: i32) -> Result<Vec<i32>, String> {
    if replicas.contains(&from) && replicas.contains(&to) {
        return Err(format!(
            "broker {to} has a replica already; use --replicas for this partition"
        ));
    }
    Ok(replicas.iter().map(|id| if *id == from { to } else { *id }).collect())
}

/// The replicas for another replication factor. It counts each change in `brokers`, so that later partitions go elsewhere.
///
/// A new replica goes to the rack with the fewest replicas of the partition, and there to the broker with the fewest
/// replicas. Replicas outside the ISR are removed first. The first replica is removed only if it is one of these.
pub fn resize(
    partition: &Partition,
    factor: usize,
    brokers: &mut BTreeMap<i32, Candidate>,
) -> Result<Vec<i32>, String> {
    let mut replicas = partition.replicas.clone();
    while replicas.len() != factor {
        let load = |id: &i32| {
            let rack = |id: &i32| brokers.get(id).map(|broker| &broker.rack);
            let in_rack = replicas.iter().filter(|other| rack(other) == rack(id)).count();
            (in_rack, brokers.get(id).map_or(0, |broker| broker.replicas))
        };
        if replicas.len() < factor {
            let free = brokers
                .iter()
                .filter(|(id, it)| !it.is_cordoned && !replicas.contains(id))
                .map(|(id, _)| *id);
            let id = free.min_by_key(load);
            let id = id.ok_or_else(|| {
                format!("only {} brokers run and are not cordoned", replicas.len())
            })?;
            replicas.push(id);
            brokers.entry(id).and_modify(|broker| broker.replicas += 1);
        } else {
            let order = |at: &usize| {
                let id = &replicas[*at];
                (!partition.isr.contains(id), *at > 0, load(id))
            };
            let at = (0..replicas.len()).max_by_key(order).expect("there are too many");
            let id = replicas.remove(at);
            brokers.entry(id).and_modify(|it| it.replicas = it.replicas.saturating_sub(1));
        }
    }
    Ok(replicas)
}

/// Refuses replicas that are none, or name a broker twice.
pub fn check(replicas: &[i32]) -> Result<(), String> {
    if replicas.is_empty() || replicas.iter().collect::<BTreeSet<_>>().len() < replicas.len() {
        return Err("the replicas must be one or more different brokers".to_owned());
    }
    Ok(())
}

/// Reads a plan in the format of kafka-reassign-partitions.
pub fn parse(bytes: &[u8]) -> Result<Planned, String> {
    const EXPECTED: &str =
        r#"expected {"partitions": [{"topic": "orders", "partition": 0, "replicas": [4, 5, 6]}]}"#;
    const PROPOSED: &str = "Proposed partition reassignment configuration";
    let text = flowstone_config::properties::decode(bytes);
    let document: Value = serde_json::from_str(&text).map_err(|error| {
        if text.contains(PROPOSED) {
            return format!(
                "this is the output of --generate: keep only the JSON below \"{PROPOSED}\""
            );
        }
        let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
        let from = line.floor_char_boundary(error.column().saturating_sub(1));
        let found: String = line[from..].chars().take(20).collect();
        format!("this is not JSON: {error}, at {found:?}")
    })?;
    let number = |value: &Value| i32::try_from(value.as_i64()?).ok();
    let read = |entry: &Value| {
        let topic = entry["topic"].as_str().ok_or("\"topic\" must be a name in quotes")?;
        let index =
            number(&entry["partition"]).ok_or("\"partition\" must be a number without quotes")?;
        let replicas = entry["replicas"]
            .as_array()
            .and_then(|ids| ids.iter().map(number).collect::<Option<Vec<_>>>());
        let replicas = replicas.ok_or("\"replicas\" must be a list of numbers without quotes")?;
        Ok::<_, &str>((topic.to_owned(), index, replicas))
    };
    let mut plan = BTreeMap::new();
    for (at, entry) in document["partitions"].as_array().ok_or(EXPECTED)?.iter().enumerate() {
        let (topic, index, replicas) =
            read(entry).map_err(|why| format!("entry {}, {entry}: {why}", at + 1))?;
        if entry["log_dirs"].as_array().is_some_and(|dirs| dirs.iter().any(|dir| dir != "any")) {
            return Err(format!("{topic}-{index}: this command does not choose log directories"));
        }
        if plan.insert((topic.clone(), index), replicas).is_some() {
            return Err(format!("{topic}-{index} is listed twice"));
        }
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brokers 1, 2, 3 and so on, with these racks and without replicas.
    fn brokers(racks: &str) -> BTreeMap<i32, Candidate> {
        let broker =
            |rack: char| Candidate { rack: Some(rack.into()), replicas: 0, is_cordoned: false };
        (1..).zip(racks.chars().map(broker)).collect()
    }

    fn partition(replicas: &[i32], isr: &[i32]) -> Partition {
        Partition { index: 0, leader: isr[0], epoch: 0, replicas: replicas.into(), isr: isr.into() }
    }

    #[test]
    fn new_replicas_go_to_other_racks_and_to_emptier_brokers() {
        let mut brokers = brokers("aabbcc");
        let mut grown = || resize(&partition(&[1], &[1]), 3, &mut brokers).unwrap();
        assert_eq!([grown(), grown(), grown()], [[1, 3, 5], [1, 4, 6], [1, 3, 5]]);
        assert!(resize(&partition(&[1], &[1]), 7, &mut brokers).unwrap_err().contains("6 brokers"));
    }

    #[test]
    fn a_cordoned_broker_gets_no_replica_although_it_is_the_emptiest() {
        let mut brokers = brokers("aaa");
        brokers.entry(2).and_modify(|it| it.is_cordoned = true);
        brokers.entry(3).and_modify(|it| it.replicas = 9);
        assert_eq!(resize(&partition(&[1], &[1]), 2, &mut brokers), Ok(vec![1, 3]));
    }

    #[test]
    fn replicas_outside_the_isr_are_removed_first() {
        let shrunk = |isr: &[i32], factor| {
            resize(&partition(&[1, 2, 3], isr), factor, &mut brokers("aab")).unwrap()
        };
        assert_eq!(shrunk(&[1, 2, 3], 2), [1, 3], "the racks stay apart");
        assert_eq!(shrunk(&[1, 2, 3], 1), [1]);
        assert_eq!(shrunk(&[1, 2], 2), [1, 2]);
        assert_eq!(shrunk(&[3], 1), [3]);
    }

    #[test]
    fn a_replaced_broker_keeps_its_position() {
        assert_eq!(replace(&[6, 4, 5], 6, 8), Ok(vec![8, 4, 5]));
        assert_eq!(replace(&[8, 4], 6, 8), Ok(vec![8, 4]));
        assert!(replace(&[6, 8], 6, 8).is_err());
        assert!(check(&[]).is_err() && check(&[1, 2, 1]).is_err() && check(&[2, 1]).is_ok());
    }

    #[test]
    fn plans_of_kafkas_tool_are_read() {
        let entry = r#"{"topic":"t","partition":2,"replicas":[4,5],"log_dirs":["any","any"]}"#;
        let plan = |entries: &str| {
            parse(format!(r#"{{"version":1,"partitions":[{entries}]}}"#).as_bytes())
        };
        assert_eq!(plan(entry), Ok([(("t".to_owned(), 2), vec![4, 5])].into()));
        assert!(plan(&format!("{entry},{entry}")).unwrap_err().contains("twice"));
        assert!(plan(&entry.replace("\"any\"]", "\"/d\"]")).unwrap_err().contains("directories"));
        assert!(plan(&entry.replace("[4,", "[4.5,")).is_err() && parse(b"[]").is_err());
    }

    #[test]
    fn a_plan_is_read_as_editors_save_it_or_the_cause_is_named() {
        let plan = r#"{"partitions":[{"topic":"t","partition":2,"replicas":[4]}]}"#;
        let marked = format!("\u{feff}{plan}\r\n");
        let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [marked.as_bytes(), &wide] {
            assert_eq!(parse(bytes), Ok([(("t".to_owned(), 2), vec![4])].into()));
        }
        for (text, cause) in [
            (format!("Proposed partition reassignment configuration\n{plan}"), "--generate"),
            (plan.replace('2', "\"2\""), "\"partition\" must be a number"),
            (plan.replace('4', "\"4\""), "entry 1, {"),
            (plan.replace("\"t\"", "\u{201c}t\u{201d}"), "at \"\u{201c}t"),
            (String::new(), "not JSON"),
        ] {
            let why = parse(text.as_bytes()).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
    }
}
