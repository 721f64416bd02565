//! AWS Signature Version 4.

use std::collections::BTreeMap;

use flowstone_tls::{check_secret, hex, hmac_sha256, sha256};
use flowstone_types::Timestamp;

use crate::Credentials;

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
    pub headers: &'a [(&'static str, String)],
    /// SHA-256 of its body. The server checks the body against it. A streamed body has none.
    pub body_sha256: Option<[u8; 32]>,
}

impl Credentials {
    /// Refuses a secret with which the FIPS module does not sign.
    pub fn check(&self) -> Result<(), String> {
        check_secret(&self.first_key()).map_err(|why| format!("the secret access key: {why}"))
    }

    /// The key from which the signing key of a day is derived.
    fn first_key(&self) -> Vec<u8> {
        format!("AWS4{}", self.secret).into_bytes()
    }
}

/// All headers of a signed request but `Host`. The credentials must have passed [`Credentials::check`].
pub fn sign(
    request: &Request<'_>,
    credentials: &Credentials,
    region: &str,
    now: Timestamp,
) -> BTreeMap<&'static str, String> {
    let Request { method, host, path, query, .. } = *request;
    let has_trailer = request.headers.iter().any(|(name, _)| *name == "x-amz-trailer");
    let unsigned =
        if has_trailer { "STREAMING-UNSIGNED-PAYLOAD-TRAILER" } else { "UNSIGNED-PAYLOAD" };
    let body = request.body_sha256.map_or_else(|| unsigned.to_owned(), |it| hex(&it));
    let now = jiff::Timestamp::from_millisecond(now.0.max(0)).unwrap_or_default();
    let time = &*now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let own = [("host", host), ("x-amz-content-sha256", &body), ("x-amz-date", time)];
    let token = credentials.token.as_deref().map(|token| ("x-amz-security-token", token));
    let all = request.headers.iter().map(|(name, value)| (*name, &**value)).chain(own).chain(token);
    let mut headers: BTreeMap<_, _> = all.map(|(name, value)| (name, value.to_owned())).collect();
    let names = headers.keys().copied().collect::<Vec<_>>().join(";");
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}"))
        .collect::<Vec<_>>()
        .join("\n");
    let canonical = format!("{method}\n{path}\n{query}\n{lines}\n\n{names}\n{body}");
    let scope = [&time[..8], region, "s3", "aws4_request"];
    let secret = credentials.first_key();
    let key = scope.iter().fold(secret, |key, part| hmac_sha256(&key, part.as_bytes()));
    let scope = scope.join("/");
    let id = &credentials.id;
    let signed =
        format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex(&sha256(canonical.as_bytes())));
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
