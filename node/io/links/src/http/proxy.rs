//! An HTTP proxy, and the hosts that are reached without it.

use super::Url;
use crate::Address;
use base64::prelude::{BASE64_STANDARD, Engine};
use flowstone_http::unescaped;
use ipnet::IpNet;
use std::net::IpAddr;

/// An HTTP proxy. It has no `Debug`, so that no log shows its password.
#[derive(Clone)]
pub struct Proxy {
    pub(super) address: Address,
    /// The line with `Proxy-Authorization`, or nothing.
    pub(super) authorization: String,
}

impl Proxy {
    /// Reads `http://[USER:PASSWORD@]HOST:PORT`. An error does not quote the URL.
    pub fn parse(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err(
                "the URL must begin with http://. TLS to the server passes through the proxy"
                    .to_owned(),
            );
        }
        let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let authorization = match &*BASE64_STANDARD.encode(unescaped(login)) {
            "" => String::new(),
            login => format!("Proxy-Authorization: Basic {login}\r\n"),
        };
        let url = format!("http://{host}").parse::<Url>().map_err(|why| why.to_string())?;
        Ok(Self { address: url.address().clone(), authorization })
    }

    /// Whether a list such as that of `NO_PROXY` names a server: by `*`, a domain, an address or a network.
    pub fn is_bypassed(no_proxy: &str, server: &Url) -> bool {
        let host = server.address().host.to_lowercase();
        let port = format!(":{}", server.address().port);
        no_proxy.to_lowercase().split([',', ' ']).filter(|entry| !entry.is_empty()).any(|entry| {
            let name =
                entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['*', '.', '[', ']']);
            entry == "*"
                || match host.parse() {
                    Ok(address) => is_in(address, name),
                    Err(_) => host == name || host.ends_with(&format!(".{name}")),
                }
        })
    }
}

/// Whether `entry` is this address, or a network that has it.
fn is_in(address: IpAddr, entry: &str) -> bool {
    entry.parse() == Ok(address) || entry.parse::<IpNet>().is_ok_and(|it| it.contains(&address))
}
