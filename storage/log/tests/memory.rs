//! The memory that tables take for each partition. Separate because it needs an allocator that counts.

use flowstone_held::{Counting, most_held};
use flowstone_log::OffsetTable;
use flowstone_types::Offset;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// A log directory has three tables, and often only one partition of each topic.
#[test]
fn an_offset_table_takes_little_for_a_topic_with_one_partition() {
    const TOPICS: usize = 1_000;
    let held = most_held(|| {
        let mut table = OffsetTable::default();
        for number in 0..TOPICS {
            table.set(&format!("topic-{number}"), 0, Offset(1));
        }
        table.encode();
    });
    assert!(held / TOPICS <= 300, "{} bytes for each topic", held / TOPICS);
}
