//! The requests for one [`Action`] on a bucket, and what their responses mean. The caller sends them, and waits.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flowstone_http::{Head, escaped};
use flowstone_types::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

use crate::framing::TRAILER;
use crate::signature::{Request, sign};
use crate::{Bucket, Credentials, Lifecycle, ObjectError, Page, Retries, error_code, listing, xml};

/// If a refusal's date is further from that of the request, our clock may be the cause. Amazon allows 15 minutes.
const SKEW_MS_MAX: u64 = 4 * 60_000;

/// What the responses of a server have shown.
#[derive(Default)]
pub struct Learned {
    /// It has refused `If-None-Match`. A creation then looks for the object first.
    pub lacks_conditions: Cell<bool>,
    /// It has sent a whole object in place of a range.
    pub ignores_ranges: Cell<bool>,
    /// How far its clock is ahead. Requests are signed with its time.
    pub skew_ms: Cell<i64>,
    /// Its bucket keeps the earlier versions of objects, also those of deleted ones.
    pub keeps_versions: Cell<bool>,
    /// It has refused `x-amz-checksum-sha256`. The signature covers the body too.
    lacks_checksums: Cell<bool>,
}

/// What is done with a key.
#[derive(Clone, Copy)]
pub enum Action<'a> {
    /// Reads the object, or a range that is not empty.
    Get(Option<&'a Range<u64>>),
    /// Writes a body with this SHA-256.
    Put([u8; 32]),
    /// The same, unless the object exists.
    Create([u8; 32]),
    /// Writes a body that is sent as it is read.
    Stream,
    /// The same for an object of this length, in a [`crate::Framing`].
    Framed(u64),
    /// Begins an upload in parts.
    BeginUpload {
        /// Whether the parts will be framed.
        has_checksums: bool,
    },
    /// Writes a part that is sent as it is read.
    Part {
        /// The id of the upload.
        upload: &'a str,
        /// The first part has 1.
        number: u32,
        /// The length of the part, if it is in a [`crate::Framing`].
        framed: Option<u64>,
    },
    /// Makes the object of an upload. The [`crate::list_of_parts`] has this SHA-256.
    CompleteUpload(&'a str, [u8; 32]),
    /// Deletes the parts of an upload.
    AbortUpload(&'a str),
    /// Deletes the object, if it exists.
    Delete,
    /// Reads the bucket's lifecycle rules. The key is empty.
    Lifecycle,
    /// Lists the keys that begin with this one.
    List {
        /// Keys up to this one are left out.
        after: Option<&'a str>,
        /// The token of the previous page.
        token: Option<&'a str>,
    },
}

/// The result of an [`Action`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The change is durable.
    Done,
    /// The object exists, and was not written.
    Exists,
    /// The bytes that were read.
    Object(Bytes),
    /// A part of the listing.
    Page(Page),
    /// What the lifecycle rules do below the prefix.
    Lifecycle(Lifecycle),
    /// The id of an upload that has begun.
    Upload(String),
    /// The ETag of a part.
    Part(String),
}

/// A signed request. A PUT or a POST has the body of the action.
pub struct Signed {
    /// Its method.
    pub method: &'static str,
    /// Its path and query.
    pub target: String,
    /// Its headers but `Host` and `Content-Length`.
    pub headers: BTreeMap<&'static str, String>,
}

/// How much of a response's body is read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// All of it. It is an object.
    Object,
    /// All of it. It is a listing or an error.
    Document,
    /// Exactly these bytes.
    Part(Range<u64>),
    /// Nothing.
    Nothing,
}

/// What follows a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// The action has ended.
    End(Result<Outcome, ObjectError>),
    /// The next request, after a random part of this time.
    Request(Duration),
    /// The next request, if there are newer credentials. Otherwise the action ends with this error.
    Renew(ObjectError),
}

/// One action on its way.
pub struct Exchange<'a> {
    bucket: &'a Bucket,
    learned: &'a Learned,
    key: &'a str,
    action: Action<'a>,
    retries: Retries,
    failures: u32,
    method: &'static str,
    is_conditional: bool,
    has_checksum: bool,
    /// The skew with which the last request was signed.
    skew_ms: i64,
    has_renewed: bool,
    /// Whether the server has answered that it is busy. That says nothing about the request.
    pub has_met_busy_server: bool,
}

impl<'a> Exchange<'a> {
    /// Begins an action.
    pub fn new(
        bucket: &'a Bucket,
        learned: &'a Learned,
        retries: Retries,
        key: &'a str,
        action: Action<'a>,
    ) -> Self {
        let is_conditional = matches!(action, Action::Create(_)) && !learned.lacks_conditions.get();
        let method = match action {
            Action::Create(_) if is_conditional => "PUT",
            Action::Get(_) | Action::List { .. } | Action::Lifecycle | Action::Create(_) => "GET",
            Action::Put(_) | Action::Stream | Action::Framed(_) | Action::Part { .. } => "PUT",
            Action::BeginUpload { .. } | Action::CompleteUpload(..) => "POST",
            Action::Delete | Action::AbortUpload(_) => "DELETE",
        };
        let has_checksum =
            matches!(action, Action::Put(_) | Action::Create(_)) && !learned.lacks_checksums.get();
        Self {
            bucket,
            learned,
            key,
            action,
            retries,
            failures: 0,
            method,
            is_conditional,
            has_checksum,
            skew_ms: 0,
            has_renewed: false,
            has_met_busy_server: false,
        }
    }

    /// The next request.
    pub fn request(&mut self, credentials: &Credentials, now: Timestamp) -> Signed {
        let Bucket { host, path, prefix, region, .. } = self.bucket;
        let whole = |key: &str| escaped(&format!("{prefix}{key}"));
        let method = self.method;
        let key = whole(self.key);
        let query = match self.action {
            Action::List { token: Some(token), .. } => {
                format!("continuation-token={}&list-type=2&prefix={key}", escaped(token))
            }
            Action::List { after: Some(after), .. } => {
                format!("list-type=2&prefix={key}&start-after={}", whole(after))
            }
            Action::List { .. } => format!("list-type=2&prefix={key}"),
            Action::Lifecycle => "lifecycle=".to_owned(),
            Action::BeginUpload { .. } => "uploads=".to_owned(),
            Action::Part { upload, number, .. } => {
                format!("partNumber={number}&uploadId={}", escaped(upload))
            }
            Action::CompleteUpload(upload, _) | Action::AbortUpload(upload) => {
                format!("uploadId={}", escaped(upload))
            }
            _ => String::new(),
        };
        let path = match self.action {
            Action::List { .. } | Action::Lifecycle if path.is_empty() => "/".to_owned(),
            Action::List { .. } | Action::Lifecycle => path.clone(),
            _ => format!("{path}/{}", key.replace("%2F", "/")),
        };
        let body_sha256 = match self.action {
            Action::Put(sha256) | Action::Create(sha256) if method == "PUT" => Some(sha256),
            Action::CompleteUpload(_, sha256) => Some(sha256),
            Action::Stream | Action::Framed(_) | Action::Part { .. } => None,
            _ => Some(flowstone_tls::sha256(&[])),
        };
        let headers = self.headers(body_sha256);
        self.skew_ms = self.learned.skew_ms.get();
        let request =
            Request { method, host, path: &path, query: &query, headers: &headers, body_sha256 };
        let headers = sign(&request, credentials, region, Timestamp(now.0 + self.skew_ms));
        Signed {
            method,
            target: if query.is_empty() { path } else { format!("{path}?{query}") },
            headers,
        }
    }

    fn headers(&self, body_sha256: Option<[u8; 32]>) -> Vec<(&'static str, String)> {
        let mut headers = Vec::new();
        match self.action {
            Action::Get(Some(range)) => {
                headers.push(("range", format!("bytes={}-{}", range.start, range.end - 1)));
            }
            Action::BeginUpload { has_checksums } => {
                headers.clone_from(&self.bucket.write_headers);
                headers.extend(
                    has_checksums.then(|| ("x-amz-checksum-algorithm", "CRC32C".to_owned())),
                );
            }
            Action::CompleteUpload(..) => {
                headers.push(("content-type", "application/xml".to_owned()));
            }
            // Amazon refuses the headers of the object on a part.
            Action::Part { .. } => {}
            _ if self.method == "PUT" => {
                headers.clone_from(&self.bucket.write_headers);
                // A bucket with Object Lock refuses a write without a checksum.
                let checksum = body_sha256.filter(|_| self.has_checksum);
                headers.extend(
                    checksum.map(|it| ("x-amz-checksum-sha256", BASE64_STANDARD.encode(it))),
                );
                headers.extend(self.is_conditional.then(|| ("if-none-match", "*".to_owned())));
            }
            _ => {}
        }
        if let Action::Framed(length) | Action::Part { framed: Some(length), .. } = self.action {
            headers.extend([
                ("content-encoding", "aws-chunked".to_owned()),
                ("x-amz-decoded-content-length", length.to_string()),
                ("x-amz-trailer", TRAILER.to_owned()),
            ]);
        }
        headers
    }

    /// How much of the body that follows this head is needed.
    pub fn wanted(&self, head: &Head) -> Wanted {
        match (head.status, self.action) {
            (200..300, Action::Get(Some(range))) => match extent(head) {
                Some((sent, _)) if sent.start <= range.start && range.end <= sent.end => {
                    Wanted::Part(range.start - sent.start..range.end - sent.start)
                }
                _ => Wanted::Nothing,
            },
            (200, Action::Get(_) | Action::Create(_)) if self.method == "GET" => Wanted::Object,
            _ => Wanted::Document,
        }
    }

    /// Takes the reason why there is no response.
    pub fn lost(&mut self, why: &str) -> Next {
        self.failed(why, self.retries.first_pause)
    }

    /// Takes a response, with as much of its body as was [`Self::wanted`].
    pub fn take(&mut self, head: &Head, body: Bytes, now: Timestamp) -> Next {
        let status = head.status;
        if status < 300 {
            return self.accepted(head, body);
        }
        let code = error_code(&body).unwrap_or_default();
        let is_unsupported = self.method == "PUT" && (status == 501 || code == "NotImplemented");
        match (self.action, &*code) {
            (Action::Get(_), "NoSuchKey") => {
                return Next::End(Err(ObjectError::NotFound(
                    self.describe("there is no such object"),
                )));
            }
            (Action::Get(Some(range)), _) if status == 416 => return self.too_short(range),
            (Action::Lifecycle, "NoSuchLifecycleConfiguration") => {
                return Next::End(Ok(Outcome::Lifecycle(Lifecycle::default())));
            }
            (Action::Delete, "NoSuchKey") => return Next::End(Ok(Outcome::Done)),
            // An earlier attempt has completed it, or a lifecycle rule has removed it. The server does take parts.
            (Action::CompleteUpload(..), "NoSuchUpload") => {
                let why = self.describe("the upload has ended (NoSuchUpload)");
                return Next::End(Err(ObjectError::Unavailable(why)));
            }
            (Action::Create(_), "NoSuchKey") if self.method == "GET" => self.method = "PUT",
            _ if self.is_conditional && status == 412 => return Next::End(Ok(Outcome::Exists)),
            _ if is_unsupported && self.is_conditional => {
                self.learned.lacks_conditions.set(true);
                self.method = "GET";
                self.is_conditional = false;
            }
            _ if is_unsupported && self.has_checksum => {
                self.learned.lacks_checksums.set(true);
                self.has_checksum = false;
            }
            _ => return self.refused(head, &code, now),
        }
        Next::Request(Duration::ZERO)
    }

    /// The text of an error of this action.
    pub fn describe(&self, why: &str) -> String {
        let Bucket { host, name, prefix, .. } = self.bucket;
        format!("{} of s3://{name}/{prefix}{} at {host}: {why}", self.method, self.key)
    }

    fn accepted(&mut self, head: &Head, body: Bytes) -> Next {
        let Bucket { host, prefix, names, .. } = self.bucket;
        if head.value("x-amz-version-id").is_some_and(|id| !["", "null"].contains(&id))
            && self.method != "GET"
        {
            self.learned.keeps_versions.set(true);
        }
        let outcome = match (self.action, self.wanted(head)) {
            (Action::Get(_), Wanted::Object) => Outcome::Object(body),
            (Action::Get(_), Wanted::Part(part)) => {
                self.learned.ignores_ranges.update(|before| before || part.start > 0);
                Outcome::Object(body)
            }
            (Action::Get(Some(range)), _)
                if extent(head).is_some_and(|(_, all)| all < range.end) =>
            {
                return self.too_short(range);
            }
            (Action::Get(_), _) => {
                return self.lost("the response has other bytes than were requested");
            }
            (Action::Create(_), _) if self.method == "GET" => Outcome::Exists,
            (Action::List { after, token }, _) => {
                // A server that repeats its token would be asked without end.
                let page = listing(&body, prefix)
                    .filter(|page| token.is_none() || page.next.as_deref() != token);
                let Some(mut page) = page else {
                    return self.lost(&format!(
                        "{host} has not answered with a listing of S3. Check {}",
                        names.endpoint
                    ));
                };
                page.objects.retain(|it| it.key.starts_with(self.key) && Some(&*it.key) > after);
                Outcome::Page(page)
            }
            (Action::Lifecycle, _) => match Lifecycle::parse(&body, prefix) {
                Some(lifecycle) => Outcome::Lifecycle(lifecycle),
                None => return self.lacks("lifecycle rules"),
            },
            (Action::BeginUpload { .. }, _) => match xml::upload_id(&body) {
                Some(id) => Outcome::Upload(id),
                None => return self.lacks("an UploadId"),
            },
            (Action::Part { .. }, _) => match head.value("etag") {
                Some(etag) => Outcome::Part(etag.to_owned()),
                None => return self.lacks("an ETag"),
            },
            (Action::CompleteUpload(..), _) if !xml::is_completed(&body) => {
                return match error_code(&body) {
                    Some(code) => self.lost(&format!("HTTP status {} {code}", head.status)),
                    None => self.lacks("the result of the upload"),
                };
            }
            _ => Outcome::Done,
        };
        Next::End(Ok(outcome))
    }

    fn refused(&mut self, head: &Head, code: &str, now: Timestamp) -> Next {
        let status = head.status;
        let why = format!("HTTP status {status} {code}{}", self.bucket.names.advice(status, code));
        self.has_met_busy_server |= matches!(status, 429 | 503);
        if let Some(first_pause) = self.retries.first_pause_after(status, code) {
            return self.failed(&why, first_pause);
        }
        let error = ObjectError::Refused(self.describe(&why));
        if !matches!(
            (status, code),
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired")
        ) {
            return Next::End(Err(error));
        }
        let date = head.value("date").and_then(|it| DateTimeParser::new().parse_timestamp(it).ok());
        let skew_ms = date.map_or(self.skew_ms, |date| date.as_millisecond() - now.0);
        if skew_ms.abs_diff(self.skew_ms) > SKEW_MS_MAX {
            self.learned.skew_ms.set(skew_ms);
            return self.lost(&why);
        }
        if std::mem::replace(&mut self.has_renewed, true) {
            Next::End(Err(error))
        } else {
            Next::Renew(error)
        }
    }

    fn failed(&mut self, why: &str, first_pause: Duration) -> Next {
        self.failures += 1;
        match self.retries.pause(self.failures, first_pause) {
            Some(pause) => Next::Request(pause),
            None => Next::End(Err(ObjectError::Unavailable(self.describe(why)))),
        }
    }

    fn lacks(&self, what: &str) -> Next {
        Next::End(Err(ObjectError::Refused(self.describe(&format!("the response lacks {what}")))))
    }

    fn too_short(&self, range: &Range<u64>) -> Next {
        Next::End(Err(ObjectError::Damaged(
            self.describe(&format!("the object has less than {} bytes", range.end)),
        )))
    }
}

/// The bytes of the object that a response has, and the length of the object. An unknown length is `u64::MAX`.
fn extent(head: &Head) -> Option<(Range<u64>, u64)> {
    let Some(range) = head.value("content-range") else {
        let all = head.value("content-length").and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
        return (head.status == 200).then_some((0..all, all));
    };
    let (range, all) = range.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    Some((
        first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?,
        all.parse().unwrap_or(u64::MAX),
    ))
}
