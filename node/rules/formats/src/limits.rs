//! The limits that all formats share.

/// The most levels of objects, arrays and messages in a value or in the text of a schema. Readers recurse, so this bounds their stack.
pub const DEPTH_MAX: usize = 128;
/// The most bytes of a schema together with all schemas that it refers to.
pub const SCHEMA_BYTES_MAX: usize = 16 << 20;
/// The most steps of one comparison of two schemas.
pub const COMPARISON_STEPS_MAX: usize = 2_000_000;
/// The most incompatibilities that one comparison lists.
pub const INCOMPATIBILITIES_MAX: usize = 20;
/// The most steps for each byte of a value, so that the time of a validation grows no faster than the value.
pub const STEPS_PER_BYTE_MAX: usize = 64;
/// The steps that a value may take in addition, however short it is.
pub const VALUE_STEPS_MIN: usize = 10_000;

/// The steps that the validation of a value of so many bytes may take.
pub(crate) const fn steps_for(bytes: usize) -> usize {
    VALUE_STEPS_MIN + STEPS_PER_BYTE_MAX * bytes
}
