//! S3's protocol without I/O: credentials, Signature Version 4, and the XML of responses. [`Exchange`] uses them.

mod exchange;

pub use exchange::{Bucket, Exchange, Next, Signed};

use std::collections::BTreeMap;

use flowstone_tls::hmac_sha256;
use roxmltree::{Document, Node};

use crate::{Page, hex, sha256_hex};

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
    pub fn parse(file: &str, profile: &str) -> Option<Self> {
        let (mut values, mut is_wanted) = (BTreeMap::new(), true);
        for line in file.trim_start_matches('\u{feff}').split(['\r', '\n']).map(str::trim) {
            if let Some(section) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                is_wanted = section.trim() == profile;
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
                values.insert(key.trim().to_ascii_uppercase(), value.trim().to_owned());
            }
        }
        Self::from_variables(|name| values.get(name).cloned())
    }

    /// Reads the usual environment variables.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let value = |name| variable(name).filter(|value| !value.is_empty());
        let (id, secret) = (value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?);
        Some(Self { id, secret, token: value("AWS_SESSION_TOKEN") })
    }
}

/// A request to sign.
pub struct Request<'a> {
    /// Its method.
    pub method: &'a str,
    /// Its `Host` header.
    pub host: &'a str,
    /// Its path, escaped.
    pub path: &'a str,
    /// Its query, escaped, with the names in ascending order.
    pub query: &'a str,
    /// Further headers, with names in lower case.
    pub headers: &'a [(&'static str, &'a str)],
    /// SHA-256 of its body. The server checks the body against it.
    pub body_sha256: [u8; 32],
}

/// All headers of a signed request but `Host`. `time` is in UTC, such as `20130524T000000Z`.
pub fn sign(
    request: &Request<'_>,
    credentials: &Credentials,
    region: &str,
    time: &str,
) -> BTreeMap<&'static str, String> {
    let Request { method, host, path, query, .. } = *request;
    let body = hex(&request.body_sha256);
    let own = [("host", host), ("x-amz-content-sha256", &body), ("x-amz-date", time)];
    let token = credentials.token.as_deref().map(|token| ("x-amz-security-token", token));
    let all = request.headers.iter().copied().chain(own).chain(token);
    let mut headers: BTreeMap<_, _> = all.map(|(name, value)| (name, value.to_owned())).collect();
    let names = headers.keys().copied().collect::<Vec<_>>().join(";");
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}"))
        .collect::<Vec<_>>()
        .join("\n");
    let canonical = format!("{method}\n{path}\n{query}\n{lines}\n\n{names}\n{body}");
    let scope = [&time[..8], region, "s3", "aws4_request"];
    let secret = format!("AWS4{}", credentials.secret).into_bytes();
    let key = scope.iter().fold(secret, |key, part| hmac_sha256(&key, part.as_bytes()));
    let (scope, id) = (scope.join("/"), &credentials.id);
    let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256_hex(canonical.as_bytes()));
    let signature = hex(&hmac_sha256(&key, signed.as_bytes()));
    headers.remove("host");
    headers.insert(
        "authorization",
        format!(
            "AWS4-HMAC-SHA256 Credential={id}/{scope},SignedHeaders={names},Signature={signature}"
        ),
    );
    headers
}

/// Reads the response to ListObjectsV2 with this prefix. `None` if it is none: it must not be taken for an empty listing.
pub fn listing(body: &[u8], prefix: &str) -> Option<Page> {
    let document = Document::parse(str::from_utf8(body).ok()?).ok()?;
    let result =
        Some(document.root_element()).filter(|root| root.has_tag_name("ListBucketResult"))?;
    let objects = result.children().filter(|child| child.has_tag_name("Contents"));
    let names = objects.map(|object| Some(text(object, "Key")?.strip_prefix(prefix)?.to_owned()));
    let next = match text(result, "IsTruncated") {
        Some("true") => Some(text(result, "NextContinuationToken")?.to_owned()),
        _ => None,
    };
    Some(Page { names: names.collect::<Option<_>>()?, next })
}

/// The code of an error response, such as `NoSuchKey`.
pub fn error_code(body: &[u8]) -> Option<String> {
    let document = Document::parse(str::from_utf8(body).ok()?).ok()?;
    let code = text(document.root_element(), "Code")?;
    code.bytes().all(|byte| byte.is_ascii_graphic()).then(|| code.to_owned())
}

fn text<'a>(parent: Node<'a, '_>, name: &str) -> Option<&'a str> {
    parent.children().find(|child| child.has_tag_name(name))?.text()
}
