//! S3's protocol without I/O. An [`Exchange`] makes the requests for one action, and says what their responses mean.
//!
//! Invariant: only S3's own error `NoSuchKey` means that an object is absent, and an incomplete
//! listing is an error. Otherwise a faulty proxy or server could make objects look deleted.

mod bucket;
mod credentials;
mod exchange;
mod framing;
mod lifecycle;
mod multipart;
mod profile;
mod retries;
mod signature;
mod source;
#[cfg(test)]
mod tests;
mod xml;

pub use bucket::{Bucket, SettingNames, is_amazon};
pub use credentials::{Credentials, Lease};
pub use exchange::{Action, Exchange, Learned, Next, Outcome, Signed, Wanted};
pub use framing::Framing;
pub use lifecycle::Lifecycle;
pub use multipart::{list_of_parts, part_bytes};
pub use profile::{Profile, ProfileFile};
pub use retries::Retries;
pub use source::{CredentialSource, Environment, ProfileFiles, Provider, ReadFile};
pub use xml::{Object, Page, error_code, listing};

/// Why a call to an object store has failed. The text says where, and what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store says that the object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The object ends before the range, or is too large to be read whole.
    #[error("{0}")]
    Damaged(String),
    /// The store has failed or has not answered. A write may still take effect.
    #[error("{0}")]
    Unavailable(String),
    /// The call will fail until an operator acts.
    #[error("{0}")]
    Refused(String),
}
