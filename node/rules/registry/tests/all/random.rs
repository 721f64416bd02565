//! Seeded histories of calls, and damaged requests and records.

use std::collections::BTreeMap;

use flowstone_random::Random;
use serde_json::{Value, json};

use crate::harness::{Registry, avro, plus, referring};

const SUBJECTS: [&str; 4] = ["a", "b", ":.x:a", ":.x:c"];

fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let first = std::env::var("FLOWSTONE_SEED").map_or(0, |it| it.parse::<u64>().unwrap());
    (0..count).map(move |it| first.wrapping_mul(1000).wrapping_add(it))
}

/// A request and its body.
fn draw(random: &mut Random) -> (String, Value) {
    let subject = random.pick(&SUBJECTS);
    let version = random.between(1, 4);
    let permanent = random.one_in(2);
    let mut schema = avro(random.pick::<&str>(&["a", "a b?", "a c?", "d?", "e?"]));
    if random.one_in(5) {
        schema =
            referring("Top", &[("R", random.pick::<&str>(&SUBJECTS), *random.pick(&[-1, 1, 2]))]);
    }
    let register = format!("POST /subjects/{subject}/versions");
    match random.below(16) {
        0..=4 => (register, schema),
        5 => (register, plus(schema, json!({"metadata": {"properties": {"p": version}}}))),
        // Each id is imported with one schema only, and far from the ids that are given out.
        6 => {
            let body = json!({"id": 1000 * version, "version": random.between(1, 6)});
            (register, plus(avro(&format!("i{version}?")), body))
        }
        7..=9 => (
            format!("DELETE /subjects/{subject}/versions/{version}?permanent={permanent}"),
            Value::Null,
        ),
        10 | 11 => (format!("DELETE /subjects/{subject}?permanent={permanent}"), Value::Null),
        12 => (
            format!("PUT /config/{subject}"),
            json!({"compatibility": random.pick(&["NONE", "FULL"])}),
        ),
        13 => (format!("PUT /mode/{subject}?force={permanent}"), json!({"mode": "IMPORT"})),
        _ => {
            (format!("DELETE /{}/{subject}", random.pick(&["mode", "mode", "config"])), Value::Null)
        }
    }
}

fn answers(registry: &mut Registry) -> Vec<Value> {
    registry.accepts_unknown_properties = true;
    let all = registry.ask("GET /schemas?subjectPrefix=:*:&deleted=true");
    let mut requests = vec!["GET /contexts".to_owned()];
    requests.extend(
        SUBJECTS.iter().flat_map(|it| [format!("GET /config/{it}"), format!("GET /mode/{it}")]),
    );
    for it in all.as_array().unwrap() {
        let subject = it["subject"].as_str().unwrap();
        let id = &it["id"];
        requests.push(format!("GET /subjects/{subject}/versions/{}/referencedby", it["version"]));
        requests.push(format!("GET /schemas/ids/{id}?subject={subject}&fetchMaxId=true"));
        requests.push(format!("GET /schemas/guids/{}/ids", it["guid"].as_str().unwrap()));
    }
    let mut answers: Vec<_> = requests.iter().map(|it| registry.ask(it)).collect();
    answers.extend([all, json!(format!("{:?}", registry.table.counts()))]);
    answers
}

#[test]
fn any_compaction_replays_to_the_same_answers_and_no_id_is_given_twice() {
    let mut writes = 0;
    for seed in seeds(25) {
        let mut random = Random::new(seed);
        let mut it = Registry::new();
        let mut given = BTreeMap::new();
        for _ in 0..100 {
            let (request, body) = draw(&mut random);
            it.accepts_unknown_properties = true;
            let response = it.with(&request, &body);
            writes += it.batches;
            if let Some(id) = response["id"].as_u64() {
                let subject = response["subject"].as_str().unwrap();
                let first = given.entry(id).or_insert(response["guid"].clone());
                assert_eq!(*first, response["guid"], "seed {seed}");
                let served = it.ask(&format!("GET /schemas/ids/{id}?subject={subject}"));
                assert_eq!(served["schema"], response["schema"], "seed {seed}");
                let found = it.with(&format!("POST /subjects/{subject}"), &response);
                assert_eq!(found["schema"], response["schema"], "seed {seed}");
            }
            if random.one_in(10) {
                let below = random.between(0, it.end() as u64 + 5);
                let mut compacted = it.compacted(below as i64, random.between(0, below + 1) as i64);
                assert_eq!(answers(&mut compacted), answers(&mut it), "seed {seed}");
                it = compacted;
            }
        }
        assert_eq!(it.table.findings(), [], "seed {seed}");
    }
    assert!(writes > 500, "{writes}");
}

fn damage(random: &mut Random, bytes: &[u8]) -> Vec<u8> {
    const PIECES: [&str; 16] = [
        "/",
        "%",
        "%2F",
        ":.",
        ":*:",
        ":",
        "?",
        "&deleted=true",
        "-1",
        "0",
        "2147483647",
        "4294967295",
        "null",
        "\"",
        "é",
        "[]",
    ];
    let mut bytes = bytes.to_vec();
    for _ in 0..random.below(3) {
        let digits: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at].is_ascii_digit()).collect();
        let at_digit = !digits.is_empty() && random.one_in(2);
        let from = if at_digit { *random.pick(&digits) } else { random.below(bytes.len() + 1) };
        let to = bytes.len().min(from + random.below(3));
        bytes.splice(from..to, random.pick(&PIECES).bytes());
    }
    bytes
}

#[test]
fn damaged_requests_and_records_get_an_answer() {
    for seed in seeds(25) {
        let mut random = Random::new(seed);
        let mut it = Registry::new();
        for _ in 0..200 {
            let (request, body) = draw(&mut random);
            let (method, target) = request.split_once(' ').unwrap();
            let method = if random.one_in(5) { "GET" } else { method };
            let target = damage(&mut random, target.as_bytes());
            let body = damage(&mut random, body.to_string().as_bytes());
            let (status, body) = it.send(method, &String::from_utf8_lossy(&target), &body);
            assert!(status < 300 || (status < 500 && body["message"].is_string()), "seed {seed}");
            if !it.log.is_empty() && random.one_in(2) {
                let (_, key, value) = random.pick(&it.log).clone();
                let value = value.filter(|_| !random.one_in(5)).map(|it| damage(&mut random, &it));
                it.append(if random.one_in(2) { damage(&mut random, &key) } else { key }, value);
            }
        }
        let listed = it.ask("GET /schemas?subjectPrefix=:*:&deleted=true");
        assert_eq!(listed.as_array().unwrap().len(), it.table.counts().versions, "seed {seed}");
        assert!(it.table.findings().len() >= it.table.counts().unreadable_records);
    }
}
