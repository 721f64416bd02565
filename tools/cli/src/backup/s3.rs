//! A backup in a bucket of S3. It contacts only the endpoint or proxy that the operator has named, and follows no redirect.

use std::io::{Write, stderr};
use std::sync::Once;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Args;
use flowstone_backup::s3::{self, Credentials, Exchange, Next, Signed};
use flowstone_backup::{Action, OBJECT_BYTES_MAX, Outcome, StoreError};
use flowstone_client::http::Response;

use super::workers::BlockingStore;
use crate::client::http::{Call, Client, Endpoint, Proxy, escaped};
use crate::client::{clock, describe};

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
    /// Name the bucket in the host, not in the path. Amazon's FIPS endpoints get that without this option
    #[arg(long = "s3-virtual-host")]
    virtual_host: bool,
    /// Connect through this HTTP proxy: `http://[USER:PASSWORD@]HOST:PORT`
    #[arg(
        long = "s3-proxy",
        value_name = "URL",
        env = "FLOWSTONE_S3_PROXY",
        hide_env_values = true
    )]
    proxy: Option<String>,
    /// Ask for server-side encryption of new objects
    #[arg(long = "s3-sse", value_name = "KIND", value_parser = ["AES256", "aws:kms", "aws:kms:dsse"])]
    sse: Option<String>,
    /// The KMS key for server-side encryption
    #[arg(long = "s3-sse-kms-key-id", value_name = "KEY", requires = "sse")]
    sse_kms_key_id: Option<String>,
}

pub struct Bucket {
    protocol: s3::Bucket,
    client: Client,
    credentials_file: Option<String>,
    timeout: Duration,
    warned: Once,
}

impl Bucket {
    /// `location` is BUCKET/PREFIX.
    pub fn new(location: &str, options: &S3Options, timeout: Duration) -> Result<Self, String> {
        let url = options
            .endpoint
            .as_deref()
            .ok_or("set the S3 server with --s3-endpoint or AWS_ENDPOINT_URL")?;
        let mut endpoint = Endpoint::parse(url.trim_end_matches('/'))
            .map_err(|why| format!("--s3-endpoint: {why}"))?;
        let mut parts = location.split('/').filter(|part| !part.is_empty());
        let name = parts.next().ok_or("the location must be s3://BUCKET/PREFIX")?;
        let is_fips = endpoint.authority.starts_with("s3-fips.")
            && endpoint.authority.contains(".amazonaws.com");
        if options.virtual_host || is_fips {
            if escaped(name) != name {
                return Err(format!("the bucket {name:?} cannot be a part of a host name"));
            }
            endpoint.authority = format!("{name}.{}", endpoint.authority);
        } else {
            endpoint.path = format!("{}/{}", endpoint.path, escaped(name));
        }
        let encryption = [
            ("x-amz-server-side-encryption", &options.sse),
            ("x-amz-server-side-encryption-aws-kms-key-id", &options.sse_kms_key_id),
        ];
        let protocol = s3::Bucket {
            host: endpoint.authority.clone(),
            path: endpoint.path.clone(),
            name: name.to_owned(),
            prefix: parts.flat_map(|part| [part, "/"]).collect(),
            region: options.region.clone(),
            write_headers: encryption
                .into_iter()
                .filter_map(|(name, value)| Some((name, value.clone()?)))
                .collect(),
            ..s3::Bucket::default()
        };
        let proxy = options.proxy.as_deref().filter(|url| !url.is_empty()).map(Proxy::parse);
        let proxy = proxy.transpose().map_err(|why| format!("--s3-proxy: {why}"))?;
        let tls = endpoint.tls(&|_| None)?;
        let bucket = Self {
            protocol,
            client: Client::new(endpoint, tls, proxy),
            warned: Once::new(),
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

    fn send(&self, exchange: &Exchange<'_>) -> Result<Response, String> {
        let Signed { method, target, headers, body } =
            exchange.request(&self.credentials()?, clock());
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let call = Call {
            method,
            target: &target,
            headers: &headers,
            body,
            response_bytes_max: OBJECT_BYTES_MAX,
            timeout: self.timeout,
        };
        self.client.call(&call).map_err(|why| describe(&why))
    }
}

impl BlockingStore for Bucket {
    fn perform(&self, name: &str, action: &Action) -> Result<Outcome, StoreError> {
        let mut exchange = Exchange::new(&self.protocol, name, action);
        loop {
            match exchange.take(self.send(&exchange)) {
                Next::End(outcome) => return outcome,
                Next::Request(pause) => std::thread::sleep(pause),
            }
            if self.protocol.lacks_conditions.load(Ordering::Relaxed) {
                let text = "the S3 server does not support If-None-Match, so a second backup process for this location may be noticed late";
                self.warned.call_once(|| drop(writeln!(stderr(), "flowstone: {text}")));
            }
        }
    }
}
