//! Random records with secrets wherever the rule does not say `keep`. `RECORDS=1000000` makes more of them.

use flowstone_batch::{BatchBuilder, Codec};
use flowstone_protect::Schemas;
use flowstone_random::Random;
use flowstone_types::{Offset, Timestamp};
use serde_json::Value;

use crate::common::{TOPIC, has_secret, keys, read, rule};

const RULE: &str = "keep=id, items[*].sku; token=customer.id; mask=customer.card; encrypt=notes; key=token; headers=trace";
const BATCH_RECORDS: u64 = 50;

/// Any value, with secrets in its names and strings.
fn secret(random: &mut Random, depth: usize) -> String {
    match random.below(if depth < 3 { 7 } else { 4 }) {
        0 => r#""SECRET""#.to_owned(),
        1 => r#""\\\"},\"id\":\"SECRET\\""#.to_owned(),
        2 => r#""{\"id\":\"SECRET\",\"sku\":[\"SECRET\"]}""#.to_owned(),
        3 => "null".to_owned(),
        4 => format!("[{} ,\n{}]", secret(random, depth + 1), secret(random, depth + 1)),
        _ => format!(
            r#"{{"SECRET":{},"Sku":{}}}"#,
            secret(random, depth + 1),
            secret(random, depth + 1)
        ),
    }
}

fn order(random: &mut Random, id: u64) -> String {
    let mut members = vec![format!(r#""id":{id}"#)];
    for _ in 0..random.below(6) {
        let one = secret(random, 0);
        let other = secret(random, 0);
        let member = match random.below(7) {
            0 => format!(r#""customer":{{"id":"SECRET","card":{one},"email":{other}}}"#),
            1 => format!(r#""cust\u006fmer":[{{"\u0069d":"SECRET","id":["SECRET"]}},{one}]"#),
            2 => format!(r#""items":[{{"sku":"a","price":{one}}},{other}]"#),
            3 => format!(r#""notes" : {one}"#),
            4 => format!(r#""SECRET":{{"id":{one}}}"#),
            5 => format!(r#""items.sku":{one},"id ":{other}"#),
            _ => format!(r#""items":{one},"customer":{other}"#),
        };
        members.insert(random.below(members.len() + 1), member);
    }
    format!("{{{}}}", members.join(","))
}

#[test]
fn no_planted_secret_leaves_or_is_quoted() {
    let number = |name, usual| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let seed = number("FLOWSTONE_SEED", 1);
    println!("FLOWSTONE_SEED={seed}");
    let mut random = Random::new(seed);
    let keys = keys();
    let schemas = Schemas::default();
    let stopping = rule(RULE);
    let dropping = rule(&format!("{RULE}; on-error=drop"));
    for base in (0..number("RECORDS", 3000)).step_by(BATCH_RECORDS as usize) {
        let mut batch =
            BatchBuilder::new(Offset(base as i64)).compressed(*random.pick(&Codec::ALL), None);
        let mut valid = Vec::new();
        let mut broken = Vec::new();
        for id in base..base + BATCH_RECORDS {
            let mut value = order(&mut random, id);
            let fault = random.below(40);
            match fault {
                0 => value.truncate(random.below(value.len())),
                1 => value.push_str("SECRET"),
                2 => value = format!(r#"{{"id":{}"SECRET"{}}}"#, "[".repeat(500), "]".repeat(500)),
                _ => {}
            }
            if fault < 3 { &mut broken } else { &mut valid }.push(id as i64);
            let headers = [("SECRET", None), ("trace", Some(&b"1"[..])), ("user", Some(b"SECRET"))];
            batch.push(Timestamp(1), Some(b"SECRET"), Some(value.as_bytes()), &headers);
        }
        let batch = batch.build();
        let refusal = stopping.apply(TOPIC, &batch, &keys, &schemas).err();
        assert!(!has_secret(format!("{refusal:?}").as_bytes()), "{refusal:?}");
        assert_eq!(refusal.map(|refusal| refusal.offset.0), broken.first().copied());
        let records = read(&dropping.apply(TOPIC, &batch, &keys, &schemas).unwrap().batch);
        assert_eq!(records.iter().map(|record| record.offset.0).collect::<Vec<_>>(), valid);
        for record in records {
            let value = record.value.as_ref().unwrap();
            assert!(!has_secret(value) && !has_secret(record.key.as_ref().unwrap()), "{record:?}");
            assert!(record.headers.iter().eq([(&b"trace"[..], Some(&b"1"[..]))]));
            assert_eq!(serde_json::from_slice::<Value>(value).unwrap()["id"], record.offset.0);
        }
    }
}
