//! Where credentials come from. The choice is that of the AWS SDK for Java.

use flowstone_http::escaped;

use crate::Credentials;
use crate::profile::{LACKS_KEY, Profile, ProfileFile};

/// Where credentials come from.
#[derive(Clone, PartialEq, Eq)]
pub enum CredentialSource {
    /// They never change.
    Static(Credentials),
    /// An access key in files that another program may replace.
    Profile(ProfileFiles),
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

/// Reads a file by its path.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, String>;

/// A profile, and the files that have its values. Later files win.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProfileFiles {
    name: String,
    files: Vec<(ProfileFile, String)>,
}

impl ProfileFiles {
    /// The access key that the files have now.
    pub fn access_key(&self, read: ReadFile<'_>) -> Result<Credentials, String> {
        let key = self.profile(read)?.access_key().map_err(|why| self.describe(&why))?;
        key.ok_or_else(|| self.describe(LACKS_KEY))
    }

    fn profile(&self, read: ReadFile<'_>) -> Result<Profile, String> {
        let mut profile = Profile::default();
        for (kind, path) in &self.files {
            let added = read(path).and_then(|file| profile.read(&file, *kind, &self.name));
            added.map_err(|why| format!("{path}: {why}"))?;
        }
        Ok(profile)
    }

    fn describe(&self, why: &str) -> String {
        let paths: Vec<&str> = self.files.iter().map(|(_, path)| &**path).collect();
        format!("{}: the profile {} {why}", paths.join(" and "), self.name)
    }
}

/// A class of the SDK that finds credentials.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Provider {
    /// `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    EnvironmentVariable,
    /// `AWS_WEB_IDENTITY_TOKEN_FILE` and `AWS_ROLE_ARN`.
    WebIdentityTokenFile,
    /// The profile `AWS_PROFILE` of the files in `~/.aws`.
    Profile,
    /// The agent of a container.
    Container,
    /// The role of an EC2 instance.
    InstanceProfile,
}

impl Provider {
    /// In the order of `DefaultCredentialsProvider`.
    pub const CHAIN: [Self; 5] = [
        Self::EnvironmentVariable,
        Self::WebIdentityTokenFile,
        Self::Profile,
        Self::Container,
        Self::InstanceProfile,
    ];

    /// The name of its class, without the package and without `CredentialsProvider`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::EnvironmentVariable => "EnvironmentVariable",
            Self::WebIdentityTokenFile => "WebIdentityTokenFile",
            Self::Profile => "Profile",
            Self::Container => "Container",
            Self::InstanceProfile => "InstanceProfile",
        }
    }
}

/// What providers look at.
pub struct Environment<'a> {
    /// Reads a variable.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
    /// Reads a file.
    pub read: ReadFile<'a>,
    /// The bucket's region.
    pub region: &'a str,
    /// Whether the store is Amazon's.
    pub is_amazon: bool,
}

impl Environment<'_> {
    /// The source of one provider, or the first one of the chain. `setting` is the other way to give credentials.
    pub fn source(
        &self,
        only: Option<Provider>,
        setting: &str,
    ) -> Result<CredentialSource, String> {
        let is_set = |name| self.value(name).is_some();
        let names_profile = is_set("AWS_PROFILE") || is_set("AWS_SHARED_CREDENTIALS_FILE");
        if let Some(provider) = only {
            let name = provider.name();
            let advice = if provider == Provider::Profile && !names_profile {
                ". AWS_SHARED_CREDENTIALS_FILE names another file"
            } else {
                ""
            };
            return self.find(provider)?.map_err(|why| {
                format!("{name}CredentialsProvider finds no credentials: {why}{advice}")
            });
        }
        let mut failure = format!(
            "S3 needs credentials. Set {setting}, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        );
        // The role of an instance needs no variable, but another maker's store would not take it.
        let has_instance = self.is_amazon || is_set("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        for provider in Provider::CHAIN {
            match self.find(provider)? {
                Ok(source) if has_instance || provider != Provider::InstanceProfile => {
                    return Ok(source);
                }
                Err(why) if provider == Provider::Profile && names_profile => failure = why,
                Ok(_) | Err(_) => {}
            }
        }
        Err(failure)
    }

    /// A variable without the white space around it, such as the line end of a Kubernetes Secret.
    fn value(&self, name: &str) -> Option<String> {
        Some((self.variable)(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// The inner error says why the provider has nothing, and lets the chain go on.
    fn find(&self, provider: Provider) -> Result<Result<CredentialSource, String>, String> {
        let both = |first: &str, second: &str| {
            let values = self.value(first).zip(self.value(second));
            values.ok_or_else(|| format!("{first} or {second} is not set"))
        };
        Ok(match provider {
            Provider::EnvironmentVariable => {
                let token = self.value("AWS_SESSION_TOKEN");
                both("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
                    .map(|(id, secret)| CredentialSource::Static(Credentials { id, secret, token }))
            }
            Provider::WebIdentityTokenFile => {
                let session = self.value("AWS_ROLE_SESSION_NAME");
                both("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")
                    .map(|(file, role)| self.web_identity(&file, &role, session.as_deref()))
            }
            Provider::Profile => return self.profile(),
            Provider::Container => self.container(),
            Provider::InstanceProfile => self.instance(),
        })
    }

    fn web_identity(
        &self,
        token_file: &str,
        role: &str,
        session: Option<&str>,
    ) -> CredentialSource {
        let region = self.region;
        let country = if region.starts_with("cn-") { ".cn" } else { "" };
        let url = self.value("AWS_ENDPOINT_URL_STS");
        let url = url.or_else(|| self.value("AWS_ENDPOINT_URL").filter(|_| !self.is_amazon));
        let url = url.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com{country}"));
        let form = format!(
            "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={}&RoleSessionName={}&WebIdentityToken=",
            escaped(role),
            escaped(session.unwrap_or("flowstone")),
        );
        CredentialSource::WebIdentity { url, form, token_file: token_file.to_owned() }
    }

    fn profile(&self) -> Result<Result<CredentialSource, String>, String> {
        let name = self.value("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        let mut files = ProfileFiles { name, files: Vec::new() };
        let mut unread = String::new();
        for (kind, variable, usual) in [
            (ProfileFile::Config, "AWS_CONFIG_FILE", "~/.aws/config"),
            (ProfileFile::Credentials, "AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        ] {
            let mut path = self.value(variable).unwrap_or_else(|| usual.to_owned());
            if let Some((rest, home)) = path.strip_prefix("~/").zip(self.value("HOME")) {
                path = format!("{home}/{rest}");
            }
            // The SDK passes over a file that it cannot read.
            match (self.read)(&path) {
                Ok(_) => files.files.push((kind, path)),
                Err(why) => unread = format!("{path}: {why}"),
            }
        }
        let profile = files.profile(self.read)?;
        if let Some((file, role)) =
            profile.value("web_identity_token_file").zip(profile.value("role_arn"))
        {
            return Ok(Ok(self.web_identity(file, role, profile.value("role_session_name"))));
        }
        let has_credentials_file =
            files.files.iter().any(|(kind, _)| *kind == ProfileFile::Credentials);
        Ok(match profile.access_key().map_err(|why| files.describe(&why))? {
            Some(_) => Ok(CredentialSource::Profile(files)),
            None if has_credentials_file => Err(files.describe(LACKS_KEY)),
            None => Err(unread),
        })
    }

    fn container(&self) -> Result<CredentialSource, String> {
        const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
        const RELATIVE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
        let of_ecs = self.value(RELATIVE).map(|path| format!("http://169.254.170.2{path}"));
        let url = of_ecs.or_else(|| self.value(FULL));
        Ok(CredentialSource::Container {
            url: url.ok_or_else(|| format!("neither {RELATIVE} nor {FULL} is set"))?,
            token_file: self.value("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
            token: self.value("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
        })
    }

    fn instance(&self) -> Result<CredentialSource, String> {
        let is = |name, word| self.value(name).is_some_and(|it| it.eq_ignore_ascii_case(word));
        if is("AWS_EC2_METADATA_DISABLED", "true") {
            return Err("AWS_EC2_METADATA_DISABLED is true".to_owned());
        }
        let is_ipv6 = is("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6");
        let usual = if is_ipv6 { "http://[fd00:ec2::254]" } else { "http://169.254.169.254" };
        let url = self.value("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let url = url.as_deref().unwrap_or(usual).trim_end_matches('/').to_owned();
        Ok(CredentialSource::Instance { url })
    }
}

impl CredentialSource {
    /// One profile of a credentials file that the operator has named.
    pub fn file(path: &str, profile: &str) -> Self {
        let files = vec![(ProfileFile::Credentials, path.to_owned())];
        Self::Profile(ProfileFiles { name: profile.to_owned(), files })
    }

    /// Whether a container's agent may be called at this host without TLS.
    pub fn is_local_agent(host: &str) -> bool {
        ["localhost", "169.254.170.2", "169.254.170.23", "fd00:ec2::23"].contains(&host)
            || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}
