//! An object that is uploaded in parts. It appears, whole, when the list of its parts is sent.

use std::fmt::Write;

/// Amazon's limit of parts for one object.
const PARTS_MAX: u64 = 10_000;

/// The parts that a server has stored for an upload.
#[derive(Default)]
pub struct Parts {
    xml: String,
    count: u32,
}

impl Parts {
    /// The size of all parts but the last, for an object of `length` bytes.
    pub fn size(length: u64, wanted: u64) -> u64 {
        wanted.max(length.div_ceil(PARTS_MAX))
    }

    /// The number of the next part.
    pub const fn next_number(&self) -> u32 {
        self.count + 1
    }

    /// Adds the next part, with the ETag of its response and the checksum of its [`crate::Framing`].
    pub fn push(&mut self, etag: &str, checksum: Option<&str>) {
        self.count += 1;
        let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
        let checksum = checksum.map(|it| format!("<ChecksumCRC32C>{it}</ChecksumCRC32C>"));
        let checksum = checksum.unwrap_or_default();
        let number = self.count;
        write!(
            self.xml,
            "<Part><ETag>{etag}</ETag>{checksum}<PartNumber>{number}</PartNumber></Part>"
        )
        .expect("a String takes all");
    }

    /// The body of [`crate::Action::CompleteUpload`].
    pub fn into_body(self) -> String {
        const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
        format!(
            "<CompleteMultipartUpload xmlns=\"{NAMESPACE}\">{}</CompleteMultipartUpload>",
            self.xml
        )
    }
}
