//! The limits of the registry. Those of a single schema are in `flowstone_formats::limits`.

/// The most bytes of a request's body.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// The most bytes of one decision's records. With the batch's header, they stay below the default `max.message.bytes` of 1,048,588.
pub const BATCH_BYTES_MAX: usize = 1_048_000;
/// The most bytes of a list of schemas.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The most bytes of a config, of a schema's metadata, and of a rule set in a request.
pub const SETTING_BYTES_MAX: usize = 64 << 10;
/// The most bytes of a new subject's name. It has room for a context, a topic and the full name of a record.
pub const SUBJECT_BYTES_MAX: usize = 1024;
/// The most bytes of a new context's name.
pub const CONTEXT_BYTES_MAX: usize = 128;
/// The longest chain of references.
pub const REFERENCE_DEPTH_MAX: usize = 32;
/// The most schemas that one schema refers to, directly or indirectly.
pub const REFERENCES_MAX: usize = 1000;
/// The most schemas of other subjects that a new schema is compared with, to find its id in another spelling.
pub const SIMILAR_MAX: usize = 16;
/// The highest id or version. Clients read both as signed 32-bit numbers.
pub const NUMBER_MAX: u32 = i32::MAX as u32;
/// The highest id or version of an import. One import must not use up the numbers of all later schemas.
pub const IMPORTED_MAX: u32 = 2_000_000_000;
/// The most bytes of schemas that one request may compile and compare. 1,000 versions of 50 KB take 250 MB at `FULL_TRANSITIVE`.
pub const WORK_BYTES_MAX: usize = 256 << 20;
/// The most entries of the table that a request may visit. A list of a million subjects takes two million.
pub const STEPS_MAX: usize = 20_000_000;
/// The same on a shard.
pub const QUICK_STEPS_MAX: usize = 2000;
/// Hashing, comparing or printing so many bytes counts as one step.
pub const BYTES_PER_STEP: usize = 64;
