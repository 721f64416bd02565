//! The address of a bucket, and the advice for an operator whose requests it refuses.

/// Where the objects are.
#[derive(Debug, Default)]
pub struct Bucket {
    /// The `Host` header. With a virtual host, it begins with the bucket's name.
    pub host: String,
    /// The escaped path before the keys. Without a virtual host, it ends with the bucket's name.
    pub path: String,
    /// The bucket's name.
    pub name: String,
    /// The beginning of all keys.
    pub prefix: String,
    /// The bucket's region.
    pub region: String,
    /// Further headers of each write, such as those for server-side encryption. Their names are in lower case.
    pub write_headers: Vec<(&'static str, String)>,
    /// What errors call the settings.
    pub names: SettingNames,
}

/// The options or configuration keys by which the operator has described a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub struct SettingNames {
    /// That of the server's URL.
    pub endpoint: &'static str,
    /// That of the region.
    pub region: &'static str,
    /// That of the credentials.
    pub credentials: &'static str,
    /// That of the HTTP proxy.
    pub proxy: &'static str,
    /// That of server-side encryption.
    pub sse: &'static str,
}

impl SettingNames {
    pub(crate) fn advice(&self, status: u16, code: &str) -> String {
        let Self { endpoint, region, proxy, sse, .. } = self;
        match (status, code) {
            (_, "NoSuchBucket") => ". Create the bucket first".to_owned(),
            (_, "RequestTimeTooSkewed") => ". Correct the clock of this host".to_owned(),
            (_, "ExpiredToken") => ". Renew the credentials".to_owned(),
            (_, "InvalidObjectState") => {
                ". The object is archived. Restore it, and remove the lifecycle rule".to_owned()
            }
            (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => {
                format!(". Set {endpoint} and {region} to those of the bucket")
            }
            (401 | 403, _) => format!(
                ". Check the credentials, and their permissions on the bucket. Its policy may require {sse}"
            ),
            (404, "") => format!(". Check {endpoint}"),
            (407, _) => format!(". Check the user and the password in {proxy}"),
            (413, _) => {
                ". Raise the limit for request bodies in the server or its load balancer".to_owned()
            }
            _ => String::new(),
        }
    }
}

/// Whether a host belongs to Amazon Web Services.
pub fn is_amazon(host: &str) -> bool {
    [".amazonaws.com", ".amazonaws.com.cn"].iter().any(|domain| host.ends_with(domain))
}
