//! The new replicas of partitions. Pure: it asks no broker.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::Place;
use crate::client::Partition;

/// The partitions whose replicas a plan puts into a certain log directory, by broker and directory.
pub type Directories = BTreeMap<i32, BTreeMap<String, BTreeSet<Place>>>;

/// A plan of kafka-reassign-partitions.
#[derive(Debug, Default, PartialEq)]
pub struct Planned {
    /// The new replicas, by partition.
    pub replicas: BTreeMap<Place, Vec<i32>>,
    /// The entries of `log_dirs` other than `any`.
    pub dirs: Directories,
}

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

/// Reads a plan in the format of kafka-reassign-partitions, or the rollback plan in the whole output of its `--execute`.
pub fn parse(bytes: &[u8]) -> Result<Planned, String> {
    const EXPECTED: &str =
        r#"expected {"partitions": [{"topic": "orders", "partition": 0, "replicas": [4, 5, 6]}]}"#;
    const ANY_DIR: &str = "any";
    const PROPOSED: &str = "Proposed partition reassignment configuration";
    let text = flowstone_types::text::decode_lossy(bytes);
    let text = rollback_plan(&text).unwrap_or(&text);
    let document: Value = serde_json::from_str(text).map_err(|error| {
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
    check_keys(&document, &["version", "partitions"])?;
    if document.get("version").is_some_and(|version| *version != 1) {
        return Err("\"version\" must be 1, without quotes".to_owned());
    }
    let number = |value: &Value| i32::try_from(value.as_i64()?).ok();
    let read = |entry: &Value| {
        let topic = entry["topic"].as_str().ok_or("\"topic\" must be a name in quotes")?;
        let index =
            number(&entry["partition"]).ok_or("\"partition\" must be a number without quotes")?;
        let replicas = entry["replicas"]
            .as_array()
            .and_then(|ids| ids.iter().map(number).collect::<Option<Vec<_>>>());
        let replicas = replicas.ok_or("\"replicas\" must be a list of numbers without quotes")?;
        let dirs: Option<Vec<&str>> = match &entry["log_dirs"] {
            Value::Null => Some(Vec::new()),
            Value::Array(dirs) => dirs.iter().map(Value::as_str).collect(),
            _ => None,
        };
        let dirs = dirs.ok_or("\"log_dirs\" must be a list of paths in quotes")?;
        if dirs.len() != replicas.len() && dirs.iter().any(|dir| *dir != ANY_DIR) {
            return Err("\"log_dirs\" must have a path or \"any\" for each replica");
        }
        let chosen = replicas.iter().zip(dirs).filter(|(_, dir)| *dir != ANY_DIR);
        let chosen: Vec<_> = chosen.map(|(broker, dir)| (*broker, dir.to_owned())).collect();
        Ok(((topic.to_owned(), index), replicas, chosen))
    };
    let mut plan = Planned::default();
    for (at, entry) in document["partitions"].as_array().ok_or(EXPECTED)?.iter().enumerate() {
        let in_entry = |why: &str| format!("entry {}, {entry}: {why}", at + 1);
        check_keys(entry, &["topic", "partition", "replicas", "log_dirs"])
            .map_err(|why| in_entry(&why))?;
        let (place, replicas, dirs) = read(entry).map_err(in_entry)?;
        for (broker, dir) in dirs {
            plan.dirs.entry(broker).or_default().entry(dir).or_default().insert(place.clone());
        }
        if plan.replicas.insert(place.clone(), replicas).is_some() {
            return Err(format!("{}-{} is listed twice", place.0, place.1));
        }
    }
    Ok(plan)
}

/// Refuses any other key of an object. With a misspelt `log_dirs`, for example, the move would seem to have followed the plan.
fn check_keys(object: &Value, known: &[&str]) -> Result<(), String> {
    let mut keys = object.as_object().into_iter().flat_map(Map::keys);
    keys.find(|key| !known.contains(&key.as_str())).map_or(Ok(()), |key| {
        Err(format!("{key:?} is unknown. Correct or remove it. The keys are: {}", known.join(", ")))
    })
}

/// The JSON between the two sentences that `--execute` prints around the rollback plan.
fn rollback_plan(output: &str) -> Option<&str> {
    let (_, rest) = output.split_once("Current partition replica assignment")?;
    Some(rest.split_once("Save this to use as")?.0)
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

    fn moving_t2_to(replicas: &[i32]) -> Planned {
        Planned {
            replicas: [(("t".to_owned(), 2), replicas.into())].into(),
            dirs: Directories::new(),
        }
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
        assert_eq!(plan(entry), Ok(moving_t2_to(&[4, 5])));
        assert!(plan(&format!("{entry},{entry}")).unwrap_err().contains("twice"));
        let dirs = [(5, [("/d".to_owned(), [("t".to_owned(), 2)].into())].into())].into();
        let with_dirs = Planned { dirs, ..moving_t2_to(&[4, 5]) };
        assert_eq!(plan(&entry.replace("\"any\"]", "\"/d\"]")), Ok(with_dirs));
        assert!(
            plan(&entry.replace("\"any\",\"any\"", "\"/d\"")).unwrap_err().contains("each replica")
        );
        assert!(plan(&entry.replace("[4,", "[4.5,")).is_err() && parse(b"[]").is_err());
    }

    #[test]
    fn a_plan_is_read_as_editors_save_it_or_the_cause_is_named() {
        let plan = r#"{"partitions":[{"topic":"t","partition":2,"replicas":[4]}]}"#;
        let marked = format!("\u{feff}{plan}\r\n");
        let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let executed = format!(
            "Current partition replica assignment\n\n{plan}\n\nSave this to use as the --reassignment-json-file option \
             during rollback\nSuccessfully started partition reassignment for t-2\n"
        );
        for bytes in [marked.as_bytes(), &wide, executed.as_bytes()] {
            assert_eq!(parse(bytes), Ok(moving_t2_to(&[4])));
        }
        for (text, cause) in [
            (format!("Proposed partition reassignment configuration\n{plan}"), "--generate"),
            (plan.replace('2', "\"2\""), "\"partition\" must be a number"),
            (plan.replace('4', "\"4\""), "entry 1, {"),
            (plan.replace("\"t\"", "\u{201c}t\u{201d}"), "at \"\u{201c}t"),
            (plan.replace("[4]", r#"[4],"log_dirs":"/d""#), "must be a list of paths"),
            (plan.replace("[4]", r#"[4],"log_dir":["/d"]"#), "}: \"log_dir\" is unknown"),
            (plan.replace("replicas", "Replicas"), "\"Replicas\" is unknown"),
            (plan.replace("}]", r#"}],"throttle":1"#), "\"throttle\" is unknown"),
            (plan.replace("}]", r#"}],"version":2"#), "\"version\" must be 1"),
            (String::new(), "not JSON"),
        ] {
            let why = parse(text.as_bytes()).unwrap_err();
            assert!(why.contains(cause), "{why}");
        }
    }
}
