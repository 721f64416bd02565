//! An object that is uploaded in parts. It appears, whole, when the list of its parts is sent.

/// Amazon's limit of parts for one object.
const PARTS_MAX: u64 = 10_000;
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// The size of all parts but the last, for an object of `length` bytes.
pub fn part_bytes(length: u64, wanted: u64) -> u64 {
    wanted.max(length.div_ceil(PARTS_MAX))
}

/// The body of [`crate::Action::CompleteUpload`]. Each part has the ETag of its response and the checksum of its [`crate::Framing`].
pub fn list_of_parts(parts: &[(String, Option<String>)]) -> String {
    let elements = parts.iter().zip(1..).map(|((etag, checksum), number)| {
        let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
        let checksum = checksum.as_ref().map(|it| format!("<ChecksumCRC32C>{it}</ChecksumCRC32C>"));
        let checksum = checksum.unwrap_or_default();
        format!("<Part><ETag>{etag}</ETag>{checksum}<PartNumber>{number}</PartNumber></Part>")
    });
    let list: String = elements.collect();
    format!("<CompleteMultipartUpload xmlns=\"{NAMESPACE}\">{list}</CompleteMultipartUpload>")
}
