//! Access keys, where they come from, and when they are renewed.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::http::escaped;
use flowstone_types::Timestamp;

use crate::xml;

/// Credentials are renewed this long before they expire. An instance has its new ones by then.
const RENEWED_BEFORE: Duration = Duration::from_mins(4);
/// The shortest and the longest time until a server is asked for new credentials.
const RENEWED_AFTER: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(15));
const QUOTES: [char; 2] = ['"', '\''];

/// An access key. It has no `Debug`, so that no log shows it.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The access key id.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The session token of temporary credentials.
    pub token: Option<String>,
}

impl Credentials {
    /// Reads one profile of a credentials file of the AWS tools. Keys before the first section belong to every profile.
    /// They may be written as in a broker's configuration. Quotes and comments are dropped.
    pub fn parse(file: &[u8], profile: &str) -> Option<Self> {
        let (mut values, mut is_wanted) = (BTreeMap::new(), true);
        for line in
            flowstone_config::properties::decode(file).split(['\r', '\n']).map(without_comment)
        {
            if let Some(section) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                is_wanted = section.trim() == profile;
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
                let key = key.trim().trim_start_matches("rsm.config.storage.").replace('.', "_");
                // Java escapes the padding of a session token.
                values.insert(key.to_ascii_uppercase(), unquoted(value.trim()).replace("\\=", "="));
            }
        }
        Self::from_variables(|name| values.get(name).cloned())
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let value = |name| variable(name).filter(|value| !value.is_empty());
        let (id, secret) = (value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?);
        Some(Self { id, secret, token: value("AWS_SESSION_TOKEN") })
    }
}

/// A comment follows white space. Other servers than Amazon's allow its signs within a secret, and at its start.
fn without_comment(line: &str) -> &str {
    let mut before = line.match_indices(['#', ';']).map(|(at, _)| &line[..at]);
    let is_whole = |text: &&str| {
        let value = text.split_once('=').map_or(*text, |(_, value)| value).trim();
        let is_open =
            |quote: char| value.strip_prefix(quote).is_some_and(|it| !it.ends_with(quote));
        text.ends_with([' ', '\t']) && !value.is_empty() && !QUOTES.into_iter().any(is_open)
    };
    before.find(is_whole).unwrap_or(line).trim()
}

fn unquoted(value: &str) -> &str {
    QUOTES.into_iter().find_map(|it| value.strip_prefix(it)?.strip_suffix(it)).unwrap_or(value)
}

/// Credentials, and the time for which they are used.
pub struct Lease {
    /// The credentials.
    pub credentials: Credentials,
    /// The time until new ones are requested.
    pub length: Duration,
}

impl Lease {
    /// Reads the XML of STS, or the JSON of a container's or an instance's endpoint.
    pub fn parse(body: &[u8], now: Timestamp) -> Option<Self> {
        let (json, document) = (
            serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default(),
            xml::parse(body),
        );
        let node = document
            .as_ref()
            .and_then(|it| it.descendants().find(|node| node.has_tag_name("Credentials")));
        let value = |name: &str| {
            Some(json[name].as_str().or_else(|| xml::text(node?, name))?.trim().to_owned())
        };
        let token = value("Token").or_else(|| value("SessionToken"));
        let credentials =
            Credentials { id: value("AccessKeyId")?, secret: value("SecretAccessKey")?, token };
        let end = value("Expiration").and_then(|it| xml::time(&it)).map_or(i64::MAX, |it| it.0);
        let left = Duration::from_millis(end.saturating_sub(now.0).max(0) as u64);
        let length = left.saturating_sub(RENEWED_BEFORE).max(left / 2);
        Some(Self { credentials, length: length.clamp(RENEWED_AFTER.0, RENEWED_AFTER.1) })
    }
}

/// Where credentials come from.
#[derive(Clone, PartialEq, Eq)]
pub enum CredentialSource {
    /// They never change.
    Static(Credentials),
    /// A file that another program may replace.
    File {
        /// Its path.
        path: String,
        /// The section to read.
        profile: String,
    },
    /// STS exchanges a token, such as that of a Kubernetes service account.
    WebIdentity {
        /// The URL of STS.
        url: String,
        /// The body of the request. The escaped token follows it.
        form: String,
        /// The file with the token.
        token_file: String,
    },
    /// The agent of ECS, or of EKS Pod Identity.
    Container {
        /// Its URL.
        url: String,
        /// The file with the value of the `Authorization` header.
        token_file: Option<String>,
        /// That value, if there is no file.
        token: Option<String>,
    },
    /// The instance metadata service of EC2, version 2.
    Instance {
        /// Its URL, without a slash at the end.
        url: String,
    },
}

impl CredentialSource {
    /// The first source that the environment names, in the order of AWS's SDKs. The role of an EC2 instance needs no
    /// variable, but is of use only if the store `is_amazon`.
    pub fn of_environment(
        variable: &dyn Fn(&str) -> Option<String>,
        region: &str,
        is_amazon: bool,
    ) -> Option<Self> {
        let value = |name: &str| variable(name).filter(|value| !value.is_empty());
        if let Some(credentials) = Credentials::from_variables(value) {
            return Some(Self::Static(credentials));
        }
        if let Some((token_file, role)) =
            value("AWS_WEB_IDENTITY_TOKEN_FILE").zip(value("AWS_ROLE_ARN"))
        {
            let country = if region.starts_with("cn-") { ".cn" } else { "" };
            let url = value("AWS_ENDPOINT_URL_STS")
                .or_else(|| value("AWS_ENDPOINT_URL").filter(|_| !is_amazon));
            let url = url.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com{country}"));
            let (role, session) = (
                escaped(&role),
                escaped(value("AWS_ROLE_SESSION_NAME").as_deref().unwrap_or("flowstone")),
            );
            let form = format!(
                "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}&WebIdentityToken="
            );
            return Some(Self::WebIdentity { url, form, token_file });
        }
        if let Some(path) = value("AWS_SHARED_CREDENTIALS_FILE") {
            return Some(Self::File {
                path,
                profile: value("AWS_PROFILE").unwrap_or("default".to_owned()),
            });
        }
        let of_ecs = value("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .map(|path| format!("http://169.254.170.2{path}"));
        if let Some(url) = of_ecs.or_else(|| value("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            let token_file = value("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
            return Some(Self::Container {
                url,
                token_file,
                token: value("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
            });
        }
        let is =
            |name: &str, word: &str| value(name).is_some_and(|it| it.eq_ignore_ascii_case(word));
        let usual = if is("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6") {
            "[fd00:ec2::254]"
        } else {
            "169.254.169.254"
        };
        let url = value("AWS_EC2_METADATA_SERVICE_ENDPOINT")
            .or_else(|| is_amazon.then(|| format!("http://{usual}")))?;
        (!is("AWS_EC2_METADATA_DISABLED", "true"))
            .then(|| Self::Instance { url: url.trim_end_matches('/').to_owned() })
    }

    /// Whether a container's agent may be called at this host without TLS.
    pub fn is_local_agent(host: &str) -> bool {
        ["localhost", "169.254.170.2", "169.254.170.23", "fd00:ec2::23"].contains(&host)
            || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}
