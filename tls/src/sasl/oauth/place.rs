//! Where keys or tokens are: the URL of an identity provider, or of a file.

use crate::sasl::jaas::LoginModule;
use crate::settings::{ClientTls, Settings};

/// What a URL in the configuration names.
#[derive(Clone, Debug)]
pub enum Place {
    /// A file.
    File(String),
    /// A URL of HTTP, with TLS for `https`.
    Web(String, Option<ClientTls>),
}

impl Place {
    /// The place in `key` of `settings`. As in Kafka, the `ssl.*` options of the JAAS line are for `https`. Without them, the
    /// host's `cas` are trusted.
    pub fn new(
        key: &str,
        module: &LoginModule,
        settings: &Settings<'_>,
        cas: &str,
    ) -> Result<Self, String> {
        let url = (settings.value)(key).ok_or_else(|| format!("{key} is missing"))?;
        let wrong = || format!("{key} must begin with https://, http:// or file:/");
        let (scheme, rest) = url.split_once(':').ok_or_else(wrong)?;
        match scheme.to_lowercase().as_str() {
            "file" => {
                let path = rest.strip_prefix("//").filter(|path| path.starts_with('/'));
                Ok(Self::File(path.unwrap_or(rest).to_owned()))
            }
            "http" if rest.starts_with("//") => Ok(Self::Web(format!("http:{rest}"), None)),
            "https" if rest.starts_with("//") => {
                let value = |name: &str| module.options.get(name).cloned();
                let tls = ClientTls::new(&Settings { value: &value, ..*settings }, cas);
                let tls = tls.map_err(|why| format!("for {key}, in the JAAS line: {why}"))?;
                Ok(Self::Web(format!("https:{rest}"), Some(tls)))
            }
            _ => Err(wrong()),
        }
    }
}
