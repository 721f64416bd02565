//! The XML of listings and errors.

use flowstone_types::Timestamp;
use roxmltree::{Document, Node};

/// The time of an object that is listed without one. Nothing may be deleted for an age that is unknown.
const NEVER_OLD: Timestamp = Timestamp(i64::MAX / 2);

/// An entry of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    /// Its key, without the prefix of the store.
    pub key: String,
    /// Its length.
    pub bytes: u64,
    /// When it was written, by the clock of the store.
    pub modified: Timestamp,
}

/// A part of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The objects. There may be none although another page follows.
    pub objects: Vec<Object>,
    /// The token of the next page.
    pub next: Option<String>,
}

/// Reads the response to ListObjectsV2, and removes `prefix` from the keys. `None` if it is no such response: that must not
/// be taken for an empty listing.
pub fn listing(body: &[u8], prefix: &str) -> Option<Page> {
    let document = parse(body)?;
    let result =
        Some(document.root_element()).filter(|root| root.has_tag_name("ListBucketResult"))?;
    let objects = result.children().filter(|child| child.has_tag_name("Contents")).map(|object| {
        Some(Object {
            key: text(object, "Key")?.strip_prefix(prefix)?.to_owned(),
            bytes: text(object, "Size").unwrap_or("0").parse().ok()?,
            modified: text(object, "LastModified").and_then(time).unwrap_or(NEVER_OLD),
        })
    });
    let next = match text(result, "IsTruncated") {
        Some(it) if it.trim().eq_ignore_ascii_case("true") => {
            Some(text(result, "NextContinuationToken")?.to_owned())
        }
        _ => None,
    };
    Some(Page { objects: objects.collect::<Option<_>>()?, next })
}

/// The code of an error response of S3 or STS, such as `NoSuchKey`.
pub fn error_code(body: &[u8]) -> Option<String> {
    let document = parse(body)?;
    let code = document.descendants().find(|node| node.has_tag_name("Code"))?.text()?;
    code.bytes().all(|byte| byte.is_ascii_graphic()).then(|| code.to_owned())
}

/// The id in the response to CreateMultipartUpload.
pub(crate) fn upload_id(body: &[u8]) -> Option<String> {
    Some(text(parse(body)?.root_element(), "UploadId")?.to_owned())
}

/// Whether the response to CompleteMultipartUpload reports success. Its status is sent before the outcome is known.
pub(crate) fn is_completed(body: &[u8]) -> bool {
    parse(body).is_some_and(|it| it.root_element().has_tag_name("CompleteMultipartUploadResult"))
}

/// A server may send white space while it works.
pub(crate) fn parse(body: &[u8]) -> Option<Document<'_>> {
    Document::parse(str::from_utf8(body).ok()?.trim_start()).ok()
}

pub(crate) fn text<'a>(parent: Node<'a, '_>, name: &str) -> Option<&'a str> {
    parent.children().find(|child| child.has_tag_name(name))?.text()
}

/// Reads a time such as `2026-01-31T12:00:00.000Z`.
pub(crate) fn time(text: &str) -> Option<Timestamp> {
    Some(Timestamp(text.trim().parse::<jiff::Timestamp>().ok()?.as_millisecond()))
}
