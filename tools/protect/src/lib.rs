//! Field rules: which fields of a record leave a site, and in which form (docs/field-rules.md).
//!
//! Bytes in, bytes out: no file, socket or clock. flowstone-tls draws the random numbers of the encryption.
//!
//! [`Rules`] maps topics to their [`Rule`]. [`Rule::apply`] rewrites a batch. For each value, the
//! reader of the format (`json`, `avro`, `protobuf`) walks the fields beside a tree of the rule's
//! paths (`paths`), and `fields` changes single fields. [`decrypt`] is the same walk with a tree
//! that matches every field. [`decode`] writes a key or a value as JSON, with the same schemas.
//!
//! Invariants of the rules: a byte of a record is written only if a rule names its field. No error
//! message quotes a record.

mod avro;
mod batch;
mod coverage;
mod decode;
mod fields;
mod fingerprint;
mod json;
mod json_text;
mod keys;
mod paths;
pub mod patterns;
mod protobuf;
mod refusal;
mod rules;
mod schemas;
mod value;

use flowstone_formats::limits::DEPTH_MAX;

pub use batch::{Comparison, Protected};
pub use coverage::{Coverage, Remark};
pub use decode::{NotDecoded, Shown, decode};
pub use fingerprint::Fingerprint;
pub use flowstone_formats::framing::{Part, SchemaId};
pub use keys::{InvalidKeys, KeyId, Keys, NotOpened, Sealer};
pub use refusal::{Cause, Refusal};
pub use rules::{InvalidRules, Rule, Rules};
pub use schemas::{SchemaText, Schemas};
pub use value::decrypt;

/// The size limit of a value or a batch that the rules produce. Encryption and the defaults of Avro
/// make a record grow.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
