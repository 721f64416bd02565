//! The requests for one [`Action`] on a bucket, and what their responses mean. The caller sends them, and waits.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_client::http::{Response, escaped};
use flowstone_types::Timestamp;

use super::{Credentials, Request, error_code, listing, sign};
use crate::{Action, Outcome, StoreError};

/// Attempts of one request. The pause between them doubles, so they take 3.1 seconds.
const ATTEMPTS: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Where the objects are, and what the server supports.
#[derive(Debug, Default)]
pub struct Bucket {
    /// The `Host` header. With a virtual host, it begins with the bucket's name.
    pub host: String,
    /// The escaped path before the keys. Without a virtual host, it ends with the bucket's name.
    pub path: String,
    /// The bucket's name.
    pub name: String,
    /// The beginning of all keys: empty, or with a slash at its end.
    pub prefix: String,
    /// The bucket's region.
    pub region: String,
    /// Further headers of each write, such as those for server-side encryption. Their names are in lower case.
    pub write_headers: Vec<(&'static str, String)>,
    /// The server has refused `If-None-Match`. A creation then looks for the object first.
    pub lacks_conditions: AtomicBool,
    /// The server has refused `x-amz-checksum-sha256`. The signature covers the body too.
    pub lacks_checksums: AtomicBool,
}

/// A signed request.
pub struct Signed<'a> {
    /// Its method.
    pub method: &'static str,
    /// Its path and query.
    pub target: String,
    /// Its headers but `Host` and `Content-Length`.
    pub headers: BTreeMap<&'static str, String>,
    /// Its body.
    pub body: &'a [u8],
}

/// What follows a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// The action has ended.
    End(Result<Outcome, StoreError>),
    /// The next request, after this pause.
    Request(Duration),
}

/// One action on its way.
pub struct Exchange<'a> {
    bucket: &'a Bucket,
    name: &'a str,
    action: &'a Action,
    method: &'static str,
    is_conditional: bool,
    has_checksum: bool,
    failures: u32,
}

impl<'a> Exchange<'a> {
    /// Begins an action.
    pub fn new(bucket: &'a Bucket, name: &'a str, action: &'a Action) -> Self {
        let (method, is_conditional) = match action {
            Action::Create(_) if !bucket.lacks_conditions.load(Ordering::Relaxed) => ("PUT", true),
            Action::Get | Action::List { .. } | Action::Create(_) => ("GET", false),
            Action::Put(_) => ("PUT", false),
            Action::Delete => ("DELETE", false),
        };
        let has_checksum = !bucket.lacks_checksums.load(Ordering::Relaxed);
        Self { bucket, name, action, method, is_conditional, has_checksum, failures: 0 }
    }

    /// The next request.
    pub fn request(&self, credentials: &Credentials, now: Timestamp) -> Signed<'a> {
        let Bucket { host, path, prefix, region, write_headers, .. } = self.bucket;
        let (method, key) = (self.method, escaped(&format!("{prefix}{}", self.name)));
        let (path, query) = if let Action::List { after, token } = self.action {
            let after = after
                .as_ref()
                .filter(|_| token.is_none())
                .map(|it| format!("&start-after={key}{}", escaped(it)));
            let token = token.as_ref().map(|it| format!("continuation-token={}&", escaped(it)));
            let path = if path.is_empty() { "/" } else { path };
            (
                path.to_owned(),
                format!(
                    "{}list-type=2&prefix={key}{}",
                    token.unwrap_or_default(),
                    after.unwrap_or_default()
                ),
            )
        } else {
            (format!("{path}/{}", key.replace("%2F", "/")), String::new())
        };
        let body: &[u8] = match self.action {
            Action::Put(body) | Action::Create(body) if method == "PUT" => body,
            _ => &[],
        };
        let body_sha256 = flowstone_tls::sha256(body);
        let (checksum, mut headers) = (STANDARD.encode(body_sha256), Vec::new());
        if method == "PUT" {
            headers.extend(write_headers.iter().map(|(name, value)| (*name, value.as_str())));
            // A bucket with Object Lock refuses a write without a checksum.
            headers.extend(self.has_checksum.then_some(("x-amz-checksum-sha256", &*checksum)));
            headers.extend(self.is_conditional.then_some(("if-none-match", "*")));
        }
        let request =
            Request { method, host, path: &path, query: &query, headers: &headers, body_sha256 };
        let time = flowstone_audit::utc(now).replace(['-', ':'], "");
        let headers = sign(&request, credentials, region, &format!("{}Z", &time[..15]));
        let target = if query.is_empty() { path } else { format!("{path}?{query}") };
        Signed { method, target, headers, body }
    }

    /// Takes the response, or the reason why there is none.
    pub fn take(&mut self, response: Result<Response, String>) -> Next {
        let (status, code) = match response {
            Ok(Response { status: 200..300, body }) => return Next::End(self.outcome(body)),
            Ok(Response { status, body }) => (status, error_code(&body).unwrap_or_default()),
            Err(why) => return self.failed(&why, true),
        };
        let is_unsupported = self.method == "PUT" && (status == 501 || code == "NotImplemented");
        match (self.action, &*code) {
            (Action::Get, "NoSuchKey") => return Next::End(Ok(Outcome::Absent)),
            (Action::Delete, "NoSuchKey") => return Next::End(Ok(Outcome::Done)),
            (Action::Create(_), "NoSuchKey") if self.method == "GET" => self.method = "PUT",
            _ if self.is_conditional && status == 412 => return Next::End(Ok(Outcome::Exists)),
            _ if is_unsupported && self.is_conditional => {
                self.bucket.lacks_conditions.store(true, Ordering::Relaxed);
                (self.method, self.is_conditional) = ("GET", false);
            }
            _ if is_unsupported && self.has_checksum => {
                self.bucket.lacks_checksums.store(true, Ordering::Relaxed);
                self.has_checksum = false;
            }
            _ => {
                let may_pass =
                    matches!(status, 408 | 409 | 429 | 500 | 502..=504) || code == "RequestTimeout";
                return self.failed(
                    &format!("HTTP status {status} {code}{}", advice(status, &code)),
                    may_pass,
                );
            }
        }
        Next::Request(Duration::ZERO)
    }

    fn outcome(&self, body: Vec<u8>) -> Result<Outcome, StoreError> {
        let Bucket { host, prefix, .. } = self.bucket;
        match self.action {
            Action::Get => Ok(Outcome::Object(body)),
            Action::Create(_) if self.method == "GET" => Ok(Outcome::Exists),
            Action::Put(_) | Action::Create(_) | Action::Delete => Ok(Outcome::Done),
            Action::List { token, .. } => match listing(&body, &format!("{prefix}{}", self.name)) {
                // A server that repeats its token would be asked without end.
                Some(page) if page.next.is_none() || page.next != *token => Ok(Outcome::Page(page)),
                _ => Err(StoreError(format!(
                    "{host} has not answered with a listing of S3. Check --s3-endpoint"
                ))),
            },
        }
    }

    fn failed(&mut self, why: &str, may_pass: bool) -> Next {
        self.failures += 1;
        if may_pass && self.failures < ATTEMPTS {
            return Next::Request(FIRST_PAUSE * (1 << (self.failures - 1)));
        }
        let (Bucket { host, name, prefix, .. }, method, object) =
            (self.bucket, self.method, self.name);
        Next::End(Err(StoreError(format!(
            "{method} of s3://{name}/{prefix}{object} at {host}: {why}"
        ))))
    }
}

fn advice(status: u16, code: &str) -> &'static str {
    match (status, code) {
        (_, "NoSuchBucket") => ". Create the bucket first",
        (_, "RequestTimeTooSkewed") => ". Correct the clock of this host",
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => {
            ". Set --s3-endpoint and --s3-region to those of the bucket"
        }
        (401 | 403, _) => {
            ". Check the credentials, and their permissions on the bucket. Its policy may require --s3-sse"
        }
        (407, _) => ". Check the user and the password in --s3-proxy",
        _ => "",
    }
}
