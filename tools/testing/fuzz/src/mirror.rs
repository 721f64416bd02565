//! What the mirror reads: its properties file, its progress, and the batches of its source.

use flowstone_batch::{BatchHeader, batches, crc_ok};
use flowstone_client::AbortedTransactions;
use flowstone_config::properties as java;
use flowstone_mirror::{Config, Fetched, Position, Progress};
use flowstone_protect::Rules;

use crate::bytes_in::{Input, with_right_crcs};

/// A file is refused with a reason, or each field rule of an enabled flow reaches that flow.
pub(crate) fn properties(data: &[u8]) {
    let Ok(properties) = java::parse(&java::decode(data)) else { return };
    let flows = match Config::parse(properties.iter().map(|it| (it.key.clone(), it.value.clone())))
    {
        Ok(config) => config.flows,
        Err(why) => return assert!(!why.is_empty()),
    };
    assert!(!flows.is_empty());
    for flow in flows {
        let prefix = format!("{}.protect.", flow.name());
        for property in &properties {
            if let Some(key) = property.key.strip_prefix(&prefix) {
                assert!(flow.protect.contains(&(key.to_owned(), property.value.trim().to_owned())));
            }
        }
        if let Ok(rules) = Rules::parse(flow.protect.iter().map(|(key, value)| (&**key, &**value)))
        {
            assert!(rules.for_topic("orders").is_none() || rules.in_any_case("ORDERS").is_some());
        }
    }
}

/// The input is a key, a line feed and a value. What is read is written and read as the same.
pub(crate) fn progress(data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    if let Some(name) = lines.next().and_then(|key| Progress::partition_of("a", key)) {
        assert_eq!(Progress::partition_of("a", &Progress::key("a", &name.0, name.1)), Some(name));
    }
    if let Some(progress) = lines.next().and_then(Progress::parse) {
        assert!(progress.next.offset >= 0);
        assert_eq!(Progress::parse(&progress.value()), Some(progress));
    }
}

/// In both modes, only whole batches are sent, and the position never moves back.
pub(crate) fn fetched(data: &[u8]) {
    let mut input = Input(data);
    let how = input.byte();
    let from = Position::at((how & 7).into());
    let fetched = Fetched { records: &with_right_crcs(input.0, false), from, protect: None };
    if let Ok((chunks, end)) = fetched.exact() {
        assert!(end.offset >= from.offset);
        let mut all = chunks.iter().flat_map(|chunk| batches(&chunk.bytes));
        assert!(all.all(|batch| batch.is_ok_and(|(_, _, batch)| crc_ok(batch))));
    }
    let batch_bytes_max = if how & 8 == 0 { 1 << 20 } else { 100 };
    if let Ok((chunks, end)) = fetched.copy(AbortedTransactions::default(), batch_bytes_max, false)
    {
        assert!(end.offset >= from.offset);
        for chunk in chunks {
            let header = BatchHeader::parse(&chunk.bytes).expect("a chunk is a batch");
            assert_eq!(
                (header.total_len(), header.count.into()),
                (chunk.bytes.len(), chunk.records)
            );
            assert_eq!(chunk.runs.iter().map(|run| run.count).sum::<i64>(), chunk.records);
            assert!(!header.attributes.is_control() && chunk.end.offset <= end.offset);
        }
    }
}
