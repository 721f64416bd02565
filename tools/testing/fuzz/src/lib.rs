//! The fuzz targets: one function for each decoder of untrusted bytes, with the properties that
//! must hold for every input.
//!
//! Two drivers share this list of targets: libFuzzer (`make fuzz`), and a test that replays the
//! corpus in seconds with any compiler. A target panics if a property does not hold.
//! [`Target::check`] also limits its memory.
//!
//! Invariant: a target depends only on its input, so that each failure can be reproduced.

mod backup;
mod batches;
mod bytes_in;
mod config;
mod field_rules;
mod files;
mod groups;
mod mirror;
mod mutate;
mod quorum;
mod store;
mod tiered;
mod tls;
mod wire;

pub use bytes_in::pieces;
pub use flowstone_held::{Counting, most_held};
pub use flowstone_random::Random;
pub use mutate::mutate;

/// A fuzz target: a decoder of untrusted bytes, with its memory limit.
#[derive(Debug)]
pub struct Target {
    /// The target's name, which is also the folder of its corpus.
    pub name: &'static str,
    /// A description of the input.
    pub about: &'static str,
    /// The most bytes that the target may hold for each byte of input, including the memory of its
    /// checks.
    pub held_per_byte: usize,
    /// The bytes that the target may hold in addition, whatever the input's size.
    pub held_always: usize,
    /// Largest input that is tried.
    pub bytes_max: usize,
    run: fn(&[u8]),
}

impl Target {
    /// Runs the target on `data`. Panics if a property does not hold, or the target exceeds its
    /// memory limit.
    pub fn check(&self, data: &[u8]) {
        if data.len() > self.bytes_max {
            return;
        }
        let held = most_held(|| (self.run)(data));
        let allowed = self.held_per_byte * data.len() + self.held_always;
        assert!(
            held <= allowed,
            "{}: {held} bytes were held for an input of {}, {allowed} are allowed",
            self.name,
            data.len()
        );
    }
}

/// The target of this name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

const fn target_of(
    name: &'static str,
    about: &'static str,
    (held_per_byte, held_always): (usize, usize),
    bytes_max: usize,
    run: fn(&[u8]),
) -> Target {
    Target { name, about, held_per_byte, held_always, bytes_max, run }
}

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The additional memory for a target whose batches may be compressed. They are decompressed in
/// pieces, and a long record in a buffer that doubles.
const INFLATED: usize = 32 * MIB;

/// All targets.
pub const TARGETS: &[Target] = &[
    target_of(
        "frame",
        "a length prefix, and what follows it",
        (512, 8 * KIB),
        64 * KIB,
        wire::frame,
    ),
    target_of(
        "request",
        "a request of any API and version",
        (512, 8 * KIB),
        64 * KIB,
        wire::request,
    ),
    target_of(
        "response",
        "a response of any API and version",
        (128, 8 * KIB),
        64 * KIB,
        wire::response,
    ),
    target_of(
        "batch",
        "a record batch, checked as a produce checks it",
        (64, 2 * MIB),
        64 * KIB,
        batches::batch,
    ),
    target_of(
        "inflate",
        "a compressed record array, all four codecs",
        (64, 2 * MIB),
        64 * KIB,
        batches::inflate,
    ),
    target_of(
        "segment",
        "a segment's batches, scanned as recovery scans them",
        (64, 64 * KIB),
        64 * KIB,
        files::segment,
    ),
    target_of("journal", "a frame of the journal", (64, 8 * KIB), 64 * KIB, files::journal),
    target_of("index", "offset and time indexes", (64, 8 * KIB), 64 * KIB, files::index),
    target_of("producers", "a producer snapshot", (64, 64 * KIB), 64 * KIB, files::producers),
    target_of(
        "checkpoint",
        "checkpoints, meta.properties, quorum-state, names",
        (64, 16 * KIB),
        64 * KIB,
        files::checkpoint,
    ),
    target_of(
        "store",
        "a log directory, opened twice",
        (4 * KIB, 64 * MIB),
        32 * KIB,
        store::directory,
    ),
    target_of(
        "raft",
        "a message of the quorum, any kind and version",
        (128, 8 * KIB),
        64 * KIB,
        quorum::message,
    ),
    target_of(
        "control",
        "control batches of the metadata log",
        (128, INFLATED),
        64 * KIB,
        quorum::control,
    ),
    target_of(
        "metadata",
        "metadata records, replayed to an image and written again",
        (4 * KIB, MIB),
        64 * KIB,
        quorum::records,
    ),
    target_of(
        "snapshot",
        "a metadata log or snapshot file",
        (KIB, INFLATED),
        64 * KIB,
        quorum::snapshot,
    ),
    target_of("json", "a JSON value under field rules", (512, MIB), 64 * KIB, field_rules::json),
    target_of(
        "avro",
        "an Avro schema and a value",
        (4 * KIB, 512 * MIB),
        16 * KIB,
        field_rules::avro,
    ),
    target_of(
        "protobuf",
        "a Protobuf schema and a value",
        (512, MIB),
        64 * KIB,
        field_rules::protobuf,
    ),
    target_of("key_file", "a key file", (64, 8 * KIB), 64 * KIB, field_rules::key_file),
    target_of("encrypted", "an encrypted field", (512, MIB), 64 * KIB, field_rules::encrypted),
    target_of("mirror_config", "mm2.properties", (4 * KIB, 128 * MIB), 2 * KIB, mirror::properties),
    target_of(
        "mirror_progress",
        "a record of MirrorMaker 2's offsets topic",
        (512, 16 * KIB),
        64 * KIB,
        mirror::progress,
    ),
    target_of(
        "mirror_fetch",
        "the batches of a mirror's source",
        (KIB, INFLATED),
        64 * KIB,
        mirror::fetched,
    ),
    target_of(
        "backup",
        "a backup's manifest, index and segment",
        (KIB, INFLATED),
        64 * KIB,
        backup::objects,
    ),
    target_of("s3", "the XML of S3, and a credentials file", (512, 16 * KIB), 64 * KIB, backup::s3),
    // zstd yields up to 32 KiB for a byte, and a manifest lists up to 2 MiB of chunk sizes.
    target_of(
        "tiered",
        "a remote segment's name, manifest and chunks",
        (32 * KIB, 8 * MIB),
        64 * KIB,
        tiered::objects,
    ),
    target_of("tls", "TLS records, encrypted or not", (64, MIB), 32 * KIB, tls::records),
    target_of("config", "server.properties", (KIB, MIB), 64 * KIB, config::properties),
    target_of(
        "group_records",
        "records of __consumer_offsets",
        (KIB, 64 * KIB),
        64 * KIB,
        groups::records,
    ),
    target_of(
        "group_requests",
        "requests to the group coordinator, with hostile values",
        (4 * KIB, 64 * KIB),
        16 * KIB,
        groups::requests,
    ),
];
