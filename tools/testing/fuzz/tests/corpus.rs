//! Every target on its corpus, and on bent copies of each file: what any compiler can run of the fuzzing, in seconds.
//! The same copies each time, so that nobody's change fails for what it did not touch; `FLOWSTONE_SEED=n` bends others,
//! `BENT=n` makes so many copies of each file, and `make fuzz` looks for new ones.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use flowstone_fuzz::{Counting, Random, TARGETS, Target, most_held, mutate};

#[global_allocator]
static COUNTING: Counting = Counting;

const SEED: u64 = 1;

/// Bent copies of each file of a target's corpus, unless `BENT` is set. Slow targets get fewer.
fn copies(target: &str) -> u64 {
    match target {
        "config" | "mirror_config" => 10,
        "store" | "json" | "avro" | "protobuf" | "mirror_fetch" | "backup" | "tls" => 60,
        _ => 200,
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("it is a number"))
}

/// A target's files by name.
fn corpus(target: &Target) -> Vec<(PathBuf, Vec<u8>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target.name);
    let files =
        std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut files: Vec<_> = files
        .map(|entry| entry.expect("the folder can be listed").path())
        .map(|path| (path.clone(), std::fs::read(path).expect("the file can be read")))
        .collect();
    files.sort();
    files
}

/// Tries `data`; where it fails, it is kept and named.
fn check(target: &Target, data: &[u8], what: &str) {
    if catch_unwind(AssertUnwindSafe(|| target.check(data))).is_err() {
        let kept = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-failed", target.name));
        std::fs::create_dir_all(env!("CARGO_TARGET_TMPDIR")).expect("a folder of the build folder");
        std::fs::write(&kept, data).expect("the build folder can be written");
        panic!("{}: {what} failed, kept as {}", target.name, kept.display());
    }
}

fn run(name: &str) {
    let target = flowstone_fuzz::target(name).expect("it is in the list");
    let files = corpus(target);
    assert!(!files.is_empty(), "{name} has a corpus");
    let seed = number("FLOWSTONE_SEED").unwrap_or(SEED);
    println!("{name}: FLOWSTONE_SEED={seed}");
    let mut random = Random::new(seed);
    check(target, b"", "nothing");
    for (path, data) in &files {
        assert!(data.len() <= target.bytes_max, "{} is larger than what is tried", path.display());
        check(target, data, &path.display().to_string());
    }
    let mut tried = 0;
    for _ in 0..number("BENT").unwrap_or(copies(name)) {
        for (path, data) in &files {
            let (_, other) = &files[random.below(files.len())];
            let bent = mutate(&mut random, data, other);
            check(target, &bent, &format!("a bent copy of {}", path.display()));
            tried += 1;
        }
    }
    println!("{name}: {tried} bent copies of {} files", files.len());
}

macro_rules! targets {
    ($($name:ident),+ $(,)?) => {
        $( #[test] fn $name() { run(stringify!($name)); } )+

        /// A target without a test here would be one that nobody runs.
        #[test]
        fn every_target_is_run() {
            let here = [$( stringify!($name) ),+];
            let all: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(all, here);
        }
    };
}

targets! {
    frame, request, response, batch, inflate, segment, journal, index, producers, checkpoint, store, raft, control, metadata, snapshot,
    json, avro, protobuf, key_file, encrypted, mirror_config, mirror_progress, mirror_fetch, backup, s3, tiered,
    tls, config, group_records, group_requests,
}

#[test]
fn each_file_of_requests_reaches_the_api_in_its_name() {
    let files = corpus(flowstone_fuzz::target("request").expect("it is in the list"));
    for row in flowstone_wire::Api::ALL.iter().map(|api| api.row()) {
        let prefix = format!("{}-", row.name.to_lowercase());
        let is_its = |path: &Path| path.file_name().unwrap().to_string_lossy().starts_with(&prefix);
        let own = files.iter().filter(|(path, _)| is_its(path));
        let keys: BTreeSet<i16> = own.map(|(_, data)| data[0].into()).collect();
        assert_eq!(keys, [row.api as i16].into(), "corpus/request/{prefix}*");
    }
}

/// The bound of memory is worth nothing where nobody counts.
#[test]
fn memory_is_counted() {
    let held = most_held(|| drop(vec![1u8; 100_000]));
    assert!((100_000..101_000).contains(&held), "{held}");
}

/// `mode = copy` opens a batch that the target cannot take as it is.
#[test]
fn the_mirror_does_not_hold_what_a_batch_inflates_to() {
    use flowstone_batch::{BatchBuilder, Codec};
    use flowstone_client::AbortedTransactions;
    use flowstone_mirror::{Fetched, Position};
    use flowstone_types::{Offset, Timestamp};
    let mut batch = BatchBuilder::new(Offset(0)).compressed(Codec::Zstd, None);
    for _ in 0..6_000 {
        batch.push(Timestamp(0), None, Some(&[0; 4 << 10]), &[]);
    }
    let from = Position::at(1);
    let fetched = Fetched { records: &batch.build(), from, protect: None };
    let held = most_held(|| {
        let (chunks, _) = fetched.copy(AbortedTransactions::default(), 1 << 20, false).unwrap();
        assert_eq!(chunks.iter().map(|chunk| chunk.records).sum::<i64>(), 5_999);
    });
    assert!(held <= 12 << 20, "{held} bytes held");
}

/// S40. What a batch inflates to is not held: neither where it is taken, nor where it is refused, nor as one record.
#[test]
fn what_a_batch_inflates_to_is_not_held() {
    use flowstone_batch::{BatchBuilder, Codec, Limits, Rules, check};
    use flowstone_types::{Offset, Timestamp};
    const HELD_MAX: usize = 6 << 20; // A piece of 1 MiB, a buffer that doubles, a decoder.
    for codec in [Codec::Gzip, Codec::Lz4, Codec::Snappy, Codec::Zstd] {
        for (records, value_bytes) in [(6_000, 4 << 10), (1, 24 << 20)] {
            let value = vec![0; value_bytes];
            let mut batch = BatchBuilder::new(Offset(0)).compressed(codec, None);
            for _ in 0..records {
                batch.push(Timestamp(0), None, Some(&value), &[]);
            }
            let batch = batch.build();
            for (batch_bytes_max, fits) in [(1 << 30, true), (20 << 20, false)] {
                let limits = Limits { batch_bytes_max, ..Limits::default() };
                let rules = Rules { limits, inspect_compressed: true, ..Rules::default() };
                let rules = Rules { max_message_bytes: 2 << 20, ..rules };
                let held = most_held(|| {
                    let checked = check(batch.clone(), &rules, Timestamp(0));
                    assert_eq!(checked.is_ok(), fits, "{codec:?}, {records} records");
                });
                assert!(held <= HELD_MAX, "{codec:?}, {records} records: {held} bytes held");
            }
        }
    }
}
