use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Limits, Record, records};
use flowstone_protect::{Cause, InvalidRules, Keys, Rule, Rules, Schemas};
use flowstone_types::{Offset, Timestamp};

pub const TOPIC: &str = "orders";

/// The token key has 32 bytes of 1, the other key 32 bytes of 2.
pub fn keys() -> Keys {
    let file = "token = AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=\n\
                key.0000002a = AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";
    Keys::parse(file.as_bytes()).unwrap()
}

/// Pairs are separated by semicolons.
pub fn parse(pairs: &str) -> Result<Rules, InvalidRules> {
    let pairs = pairs.split("; ").map(|pair| pair.split_once('=').unwrap());
    Rules::parse(pairs.map(|(key, value)| (key.trim(), value)))
}

/// The rule of [`TOPIC`] with these settings. Its format is JSON, unless they name another.
pub fn rule(settings: &str) -> Rule {
    let settings = settings.replace("; ", "; r.");
    let usual = "key.file=f; schema.registry.url=u; r.topics=orders; r.format=json";
    parse(&format!("{usual}; r.{settings}")).unwrap().for_topic(TOPIC).unwrap().clone()
}

pub fn batch_of(values: &[&[u8]]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset(100));
    for value in values {
        batch.push(Timestamp(1), None, Some(value), &[]);
    }
    batch.build()
}

pub fn read(batch: &Bytes) -> Vec<Record> {
    records(batch, &Limits::default()).unwrap().map(Result::unwrap).collect()
}

/// What leaves of a record with this value.
pub fn protect(rule: &Rule, value: &[u8], schemas: &Schemas) -> Result<Record, Cause> {
    let protected = rule.apply(TOPIC, &batch_of(&[value]), &keys(), schemas);
    Ok(read(&protected.map_err(|refusal| refusal.cause)?.batch).remove(0))
}

pub fn has_secret(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains("SECRET")
}
