//! A backup in a bucket of S3. It contacts only the endpoint that the operator has named, and follows no redirect.

use std::thread;
use std::time::Duration;

use base64::Engine;
use clap::Args;
use flowstone_backup::s3::{self, Credentials, Request};
use flowstone_backup::{OBJECT_BYTES_MAX, Page, Store, StoreError};
use flowstone_client::http::Response;
use flowstone_tls::ClientTls;

use crate::client::http::{Call, Endpoint, escaped};
use crate::client::{clock, describe};
use crate::record_json::BASE64;

/// Attempts of one request. The pause between them doubles, so they take 3.1 seconds.
const ATTEMPTS: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Objects that are written at a time.
const UPLOADS_MAX: usize = 8;

#[derive(Args, Debug)]
pub struct S3Options {
    /// The S3 server, such as `https://s3.eu-central-1.amazonaws.com`
    #[arg(long = "s3-endpoint", value_name = "URL", env = "AWS_ENDPOINT_URL")]
    endpoint: Option<String>,
    /// The region of the bucket
    #[arg(
        long = "s3-region",
        value_name = "REGION",
        env = "AWS_REGION",
        default_value = "us-east-1"
    )]
    region: String,
    /// A credentials file of the AWS tools. Without it, the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are read
    #[arg(long = "s3-credentials", value_name = "FILE", env = "AWS_SHARED_CREDENTIALS_FILE")]
    credentials: Option<String>,
}

pub struct Bucket {
    endpoint: Endpoint,
    tls: Option<ClientTls>,
    name: String,
    /// Empty, or with a slash at its end.
    prefix: String,
    region: String,
    credentials_file: Option<String>,
    timeout: Duration,
}

/// One request.
#[derive(Clone, Copy, Default)]
struct Ask<'a> {
    method: &'a str,
    /// Empty for the bucket itself.
    object: &'a str,
    query: &'a str,
    headers: &'a [(&'static str, &'a str)],
    body: &'a [u8],
}

impl Bucket {
    /// `location` is BUCKET/PREFIX.
    pub fn new(location: &str, options: &S3Options, timeout: Duration) -> Result<Self, String> {
        let url = options
            .endpoint
            .as_deref()
            .ok_or("set the S3 server with --s3-endpoint or AWS_ENDPOINT_URL")?;
        let endpoint = Endpoint::parse(url.trim_end_matches('/'))
            .map_err(|why| format!("--s3-endpoint: {why}"))?;
        let mut parts = location.split('/').filter(|part| !part.is_empty());
        let bucket = Self {
            tls: endpoint.tls(&|_| None)?,
            endpoint,
            name: parts.next().ok_or("the location must be s3://BUCKET/PREFIX")?.to_owned(),
            prefix: parts.flat_map(|part| [part, "/"]).collect(),
            region: options.region.clone(),
            credentials_file: options.credentials.clone(),
            timeout,
        };
        bucket.credentials()?;
        Ok(bucket)
    }

    /// The file is read for each request, so that another program can renew temporary credentials.
    fn credentials(&self) -> Result<Credentials, String> {
        let variable = |name: &str| std::env::var(name).ok();
        let Some(path) = &self.credentials_file else {
            let why = "S3 needs credentials. Set --s3-credentials, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Credentials::from_variables(variable).ok_or(why.to_owned());
        };
        let file = flowstone_host::read_secrets(path).map_err(|why| format!("{path}: {why}"))?;
        let profile = variable("AWS_PROFILE").unwrap_or("default".to_owned());
        Credentials::parse(&flowstone_config::properties::decode(&file), &profile).ok_or(format!(
            "{path}: the profile {profile} lacks aws_access_key_id or aws_secret_access_key"
        ))
    }

    /// Sends a request until it has a lasting answer. `None` if the answer is the error code `usual`.
    fn ask(&self, ask: Ask<'_>, usual: Option<&str>) -> Result<Option<Vec<u8>>, StoreError> {
        let body_sha256 = flowstone_tls::sha256(ask.body);
        let mut attempt = 0;
        let why = loop {
            let (why, may_pass) = match self.ask_once(ask, body_sha256) {
                Ok(Response { status: 200..300, body }) => return Ok(Some(body)),
                Ok(Response { status, body }) => {
                    let code = s3::error_code(&body).unwrap_or_default();
                    if usual == Some(&code) {
                        return Ok(None);
                    }
                    let may_pass = matches!(status, 408 | 409 | 429 | 500 | 502..=504)
                        || code == "RequestTimeout";
                    (format!("HTTP status {status} {code}{}", advice(status, &code)), may_pass)
                }
                Err(why) => (why, true),
            };
            if !may_pass || attempt + 1 == ATTEMPTS {
                break why;
            }
            thread::sleep(FIRST_PAUSE * (1 << attempt));
            attempt += 1;
        };
        let (method, object, server) = (ask.method, ask.object, &self.endpoint.authority);
        Err(StoreError(format!(
            "{method} of s3://{}/{}{object} at {server}: {why}",
            self.name, self.prefix
        )))
    }

    fn ask_once(&self, ask: Ask<'_>, body_sha256: [u8; 32]) -> Result<Response, String> {
        let Ask { method, object, query, body, .. } = ask;
        let key =
            if object.is_empty() { String::new() } else { format!("/{}{object}", self.prefix) };
        let path = format!(
            "{}/{}{}",
            self.endpoint.path,
            escaped(&self.name),
            escaped(&key).replace("%2F", "/")
        );
        // A bucket with Object Lock refuses a write without a checksum.
        let checksum = BASE64.encode(body_sha256);
        let checksum = (method == "PUT").then_some(("x-amz-checksum-sha256", &*checksum));
        let headers: Vec<_> = ask.headers.iter().copied().chain(checksum).collect();
        let host = &self.endpoint.authority;
        let request = Request { method, host, path: &path, query, headers: &headers, body_sha256 };
        let time = flowstone_audit::utc(clock()).replace(['-', ':'], "");
        let signed =
            s3::sign(&request, &self.credentials()?, &self.region, &format!("{}Z", &time[..15]));
        let headers: Vec<_> = signed.iter().map(|(name, value)| (*name, &**value)).collect();
        let target = &if query.is_empty() { path } else { format!("{path}?{query}") };
        let call = Call {
            method,
            target,
            headers: &headers,
            body,
            response_bytes_max: OBJECT_BYTES_MAX,
            timeout: self.timeout,
        };
        self.endpoint.call(self.tls.as_ref(), &call).map_err(|why| describe(&why))
    }
}

impl Store for Bucket {
    fn get(&self, object: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.ask(Ask { method: "GET", object, ..Ask::default() }, Some("NoSuchKey"))
    }

    fn put(&self, object: &str, body: &[u8]) -> Result<(), StoreError> {
        self.ask(Ask { method: "PUT", object, body, ..Ask::default() }, None).map(drop)
    }

    fn create(&self, object: &str, body: &[u8]) -> Result<bool, StoreError> {
        let ask =
            Ask { method: "PUT", object, body, headers: &[("if-none-match", "*")], query: "" };
        Ok(self.ask(ask, Some("PreconditionFailed"))?.is_some())
    }

    fn delete(&self, object: &str) -> Result<(), StoreError> {
        self.ask(Ask { method: "DELETE", object, ..Ask::default() }, Some("NoSuchKey")).map(drop)
    }

    fn list(&self, directory: &str, token: Option<&str>) -> Result<Page, StoreError> {
        let prefix = format!("{}{directory}", self.prefix);
        let after = token.map(|token| format!("continuation-token={}&", escaped(token)));
        let query =
            &format!("{}list-type=2&prefix={}", after.unwrap_or_default(), escaped(&prefix));
        let body = self.ask(Ask { method: "GET", query, ..Ask::default() }, None)?;
        let page = s3::listing(&body.unwrap_or_default(), &prefix);
        // A server that repeats its token would be asked without end.
        page.filter(|page| page.next.is_none() || page.next.as_deref() != token).ok_or_else(|| {
            StoreError(format!(
                "{} has not answered with a listing of S3. Check --s3-endpoint",
                self.endpoint.authority
            ))
        })
    }

    fn put_all(&self, objects: &[(String, Vec<u8>)]) -> Result<(), StoreError> {
        let put = |share: &[(String, Vec<u8>)]| {
            share.iter().try_for_each(|(name, bytes)| self.put(name, bytes))
        };
        thread::scope(|scope| {
            let shares = objects.chunks(objects.len().div_ceil(UPLOADS_MAX).max(1));
            let uploads: Vec<_> = shares.map(|share| scope.spawn(move || put(share))).collect();
            uploads
                .into_iter()
                .try_for_each(|upload| upload.join().expect("an upload does not panic"))
        })
    }
}

fn advice(status: u16, code: &str) -> &'static str {
    match (status, code) {
        (_, "NoSuchBucket") => ". Create the bucket first",
        (_, "RequestTimeTooSkewed") => ". Correct the clock of this host",
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => {
            ". Set --s3-endpoint and --s3-region to those of the bucket"
        }
        (401 | 403, _) => ". Check the credentials, and their permissions on the bucket",
        _ => "",
    }
}
