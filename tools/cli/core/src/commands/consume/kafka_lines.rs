//! Records as kafka-console-consumer prints them, for the script of that name in the image.

use std::collections::BTreeMap;
use std::io::{self, Write};

use flowstone_batch::Record;

use crate::client::{Cluster, block_on};
use crate::failure::Failure;

/// The properties of Kafka's formatter, with their defaults.
const DEFAULTS: [(&str, &str); 10] = [
    ("print.timestamp", "false"),
    ("print.partition", "false"),
    ("print.offset", "false"),
    ("print.headers", "false"),
    ("print.key", "false"),
    ("print.value", "true"),
    ("key.separator", "\t"),
    ("line.separator", "\n"),
    ("headers.separator", ","),
    ("null.literal", "null"),
];

/// Prints records, and counts them.
pub struct KafkaLines {
    properties: BTreeMap<&'static str, String>,
    /// The topic's `message.timestamp.type`. A record does not tell its own.
    timestamp_type: String,
    pub count: u64,
}

impl KafkaLines {
    /// `None` without properties.
    pub fn new(
        given: &[(String, String)],
        cluster: &mut Cluster,
        topic: &str,
    ) -> Result<Option<Self>, Failure> {
        let mut lines = Self::with(given)?;
        if lines.prints("print.timestamp") {
            // The principal may not see the configs.
            let mut configs = block_on(cluster.topic_config(topic)).unwrap_or_default();
            if let Some(kind) = configs.effective.remove("message.timestamp.type") {
                lines.timestamp_type = kind;
            }
        }
        Ok((!given.is_empty()).then_some(lines))
    }

    fn with(given: &[(String, String)]) -> Result<Self, Failure> {
        let mut properties = BTreeMap::from(DEFAULTS.map(|(key, value)| (key, value.to_owned())));
        for (key, value) in given {
            let unknown = || Failure::Usage(format!("the property {key} is not supported"));
            properties.get_mut(key.as_str()).ok_or_else(unknown)?.clone_from(value);
        }
        Ok(Self { properties, timestamp_type: "CreateTime".to_owned(), count: 0 })
    }

    fn prints(&self, key: &str) -> bool {
        self.properties[key].trim().eq_ignore_ascii_case("true")
    }

    pub fn print(
        &mut self,
        out: &mut impl Write,
        partition: i32,
        record: &Record,
    ) -> io::Result<()> {
        self.count += 1;
        let text = |key: &str| self.properties[key].as_bytes();
        let or_null = |bytes: Option<&[u8]>| bytes.unwrap_or(text("null.literal")).to_vec();
        let headers = || {
            let header = |(name, value): (&[u8], _)| [name, b":", &or_null(value)].concat();
            let all: Vec<_> = record.headers.iter().map(header).collect();
            if all.is_empty() {
                b"NO_HEADERS".to_vec()
            } else {
                all.join(text("headers.separator"))
            }
        };
        let timestamp = || format!("{}:{}", self.timestamp_type, record.timestamp.0).into_bytes();
        let fields = [
            self.prints("print.timestamp").then(timestamp),
            self.prints("print.partition").then(|| format!("Partition:{partition}").into_bytes()),
            self.prints("print.offset").then(|| format!("Offset:{}", record.offset.0).into_bytes()),
            self.prints("print.headers").then(headers),
            self.prints("print.key").then(|| or_null(record.key.as_deref())),
            self.prints("print.value").then(|| or_null(record.value.as_deref())),
        ];
        let fields: Vec<_> = fields.into_iter().flatten().collect();
        if !fields.is_empty() {
            out.write_all(&fields.join(text("key.separator")))?;
            out.write_all(text("line.separator"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::{BatchBuilder, Limits, records};
    use flowstone_types::{Offset, Timestamp};

    fn printed(properties: &str) -> Result<String, Failure> {
        let mut batch = BatchBuilder::new(Offset(41));
        batch.push(Timestamp(7), Some(b"k"), None, &[("a", Some(b"1")), ("b", None)]);
        batch.push(Timestamp(8), None, Some(b"v"), &[]);
        let given: Vec<_> =
            properties.split(' ').map(|it| crate::commands::key_value(it).unwrap()).collect();
        let mut lines = KafkaLines::with(&given)?;
        let mut out = Vec::new();
        for record in records(&batch.build(), &Limits::default()).unwrap() {
            lines.print(&mut out, 3, &record.unwrap()).unwrap();
        }
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn the_fields_have_kafkas_order_and_names() {
        let all = "print.key=TRUE print.headers=true print.offset=true print.partition=true print.timestamp=true";
        assert_eq!(
            printed(all).unwrap(),
            "CreateTime:7\tPartition:3\tOffset:41\ta:1,b:null\tk\tnull\n\
             CreateTime:8\tPartition:3\tOffset:42\tNO_HEADERS\tnull\tv\n"
        );
        assert_eq!(printed("print.key=true key.separator=: null.literal=-").unwrap(), "k:-\n-:v\n");
        assert_eq!(printed("print.key=true print.value=false").unwrap(), "k\nnull\n");
        assert!(printed("print.epoch=true").unwrap_err().to_string().contains("print.epoch"));
    }
}
