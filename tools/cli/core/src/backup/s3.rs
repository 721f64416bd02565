//! The options for a backup in a bucket of S3.

use clap::Args;
use flowstone_objects::{BucketSettings, CredentialSource, Location, SettingNames};

use crate::units::trimmed;

const NAMES: SettingNames = SettingNames {
    endpoint: "--s3-endpoint",
    region: "--s3-region",
    credentials: "--s3-credentials",
    proxy: "--s3-proxy",
    sse: "--s3-sse",
};

#[derive(Args, Debug)]
pub struct S3Options {
    /// The S3 server, such as `https://s3.eu-central-1.amazonaws.com`
    #[arg(long = "s3-endpoint", value_name = "URL", env = "AWS_ENDPOINT_URL", value_parser = trimmed::<String>)]
    endpoint: Option<String>,
    /// The region of the bucket
    #[arg(
        long = "s3-region",
        value_name = "REGION",
        env = "AWS_REGION",
        value_parser = trimmed::<String>,
        default_value = "us-east-1"
    )]
    region: String,
    /// A credentials file of the AWS tools. Without it, the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are read
    #[arg(long = "s3-credentials", value_name = "FILE", env = "AWS_SHARED_CREDENTIALS_FILE", value_parser = trimmed::<String>)]
    credentials: Option<String>,
    /// Name the bucket in the host, not in the path. Amazon's FIPS endpoints get that without this option
    #[arg(long = "s3-virtual-host")]
    virtual_host: bool,
    /// Connect through this HTTP proxy: `http://[USER:PASSWORD@]HOST:PORT`
    #[arg(
        long = "s3-proxy",
        value_name = "URL",
        env = "FLOWSTONE_S3_PROXY",
        value_parser = trimmed::<String>,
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

impl S3Options {
    /// What to add to the error of a server that cannot be reached.
    pub fn proxy_hint(&self) -> &'static str {
        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|it| !it.is_empty());
        if self.proxy.is_none() && ["HTTPS_PROXY", "https_proxy"].iter().any(is_set) {
            ". HTTPS_PROXY is not read: use --s3-proxy"
        } else {
            ""
        }
    }

    /// `place` is BUCKET/PREFIX.
    pub fn location(&self, place: &str) -> Result<Location, String> {
        let variable = |name: &str| std::env::var(name).ok();
        let profile = variable("AWS_PROFILE").unwrap_or_default();
        let profile = Some(profile.trim()).filter(|it| !it.is_empty()).unwrap_or("default");
        let mut parts = place.split('/').filter(|part| !part.is_empty());
        let encryption = [
            ("x-amz-server-side-encryption", &self.sse),
            ("x-amz-server-side-encryption-aws-kms-key-id", &self.sse_kms_key_id),
        ];
        let settings = BucketSettings {
            endpoint: self
                .endpoint
                .clone()
                .ok_or("set the S3 server with --s3-endpoint or AWS_ENDPOINT_URL")?,
            name: parts.next().ok_or("the location must be s3://BUCKET/PREFIX")?.to_owned(),
            prefix: parts.flat_map(|part| [part, "/"]).collect(),
            region: self.region.clone(),
            virtual_host: self.virtual_host,
            credentials: self
                .credentials
                .as_ref()
                .map(|path| CredentialSource::file(path, profile)),
            proxy: self.proxy.clone(),
            write_headers: encryption
                .into_iter()
                .filter_map(|(name, value)| Some((name, value.clone()?)))
                .collect(),
            names: NAMES,
            ..BucketSettings::default()
        };
        Location::bucket(settings, &variable)
    }
}
