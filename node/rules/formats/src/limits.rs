//! The limits that all formats share.

/// The most levels of objects, arrays and messages in a value or in the text of a schema. Readers recurse, so this bounds their stack.
pub const DEPTH_MAX: usize = 128;
/// The most bytes of a schema together with all schemas that it refers to.
pub const SCHEMA_BYTES_MAX: usize = 16 << 20;
/// The most steps of one comparison of two schemas.
pub const COMPARISON_STEPS_MAX: usize = 2_000_000;
/// The most incompatibilities that one comparison lists.
pub const INCOMPATIBILITIES_MAX: usize = 20;
/// The steps for each byte of a value, so that the time of a validation grows no faster than the value.
pub const STEPS_PER_BYTE_MAX: usize = 64;
/// The steps that a default or a search for a pattern may take in addition, however short its text is.
pub const VALUE_STEPS_MIN: usize = 10_000;
/// The same for the validation of a value.
const VALIDATION_STEPS_MIN: usize = 10_000_000;
/// The most steps of any validation.
const VALIDATION_STEPS_MAX: usize = 1_000_000_000;

/// The steps that a search for a pattern in so many bytes may take.
pub(crate) const fn steps_for(bytes: usize) -> usize {
    VALUE_STEPS_MIN + STEPS_PER_BYTE_MAX * bytes
}

/// The steps of one search within a validation. They suffice to try each instruction, and the rest of the text, at each byte.
pub(crate) fn search_steps(bytes: usize, instructions: usize) -> usize {
    steps_for(bytes).saturating_add((bytes + 1).saturating_mul(bytes + instructions))
}

/// The steps that the validation of so many bytes may take. They suffice to try each of a schema's `parts` on each byte.
pub(crate) fn validation_steps(bytes: usize, parts: usize) -> usize {
    (VALIDATION_STEPS_MIN + (STEPS_PER_BYTE_MAX + parts) * bytes).min(VALIDATION_STEPS_MAX)
}

/// What a caller can spend on the validation of one value. It may be less than a valid value needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Effort {
    /// The most steps.
    pub steps: usize,
    /// The most memory, besides the value itself.
    pub memory_bytes: usize,
}

impl Effort {
    /// Enough for every verdict.
    pub const UNLIMITED: Self = Self { steps: usize::MAX, memory_bytes: usize::MAX };
}
