//! The address of another node.

use flowstone_runtime::offload;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// A host name or IP address, and a port.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Address {
    /// The host name or IP address.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Address {
    /// Looks up the host name. An IP address needs no lookup.
    pub(crate) async fn look_up(&self) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = self.host.parse::<IpAddr>() {
            return Ok(vec![(ip, self.port).into()]);
        }
        let (host, port) = (self.host.clone(), self.port);
        offload(move || (host.as_str(), port).to_socket_addrs().map(Iterator::collect)).await
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_is_written_in_brackets() {
        let shown = |host: &str| Address { host: host.to_owned(), port: 9093 }.to_string();
        assert_eq!([shown("a.b"), shown("::1")], ["a.b:9093", "[::1]:9093"]);
    }
}
