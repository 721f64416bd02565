//! The name by which other hosts know this one, as Java's `getLocalHost().getCanonicalHostName()` finds it.

use super::net::raw_address;
use std::ffi::CStr;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Looks it up. This may take as long as a name server does.
pub(crate) fn host_name() -> String {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let kernel = if kernel.trim().is_empty() { "localhost" } else { kernel.trim() };
    let own = addresses(kernel);
    // Java prefers IPv4.
    let address = own.iter().find(|address| address.is_ipv4()).or(own.first());
    let whole = address.and_then(|address| Some((name_of(*address)?, *address)));
    let whole = whole.filter(|(name, address)| addresses(name).contains(address));
    choose(kernel, whole.map(|(name, _)| name))
}

/// The kernel's name is usually short, such as `broker1`. The whole one works from other domains, and is the one in
/// certificates. Where `/etc/hosts` has `127.0.0.1 localhost broker1`, Java takes `localhost`, which leads other hosts to
/// themselves.
fn choose(kernel: &str, whole: Option<String>) -> String {
    let is_local = |name: &str| name.split('.').next() == Some("localhost");
    whole.filter(|name| !is_local(name)).unwrap_or_else(|| kernel.to_owned())
}

fn addresses(name: &str) -> Vec<IpAddr> {
    let found = (name, 0).to_socket_addrs();
    found.map_or_else(|_| Vec::new(), |found| found.map(|address| address.ip()).collect())
}

/// The name of an address: in `/etc/hosts`, or by a name server.
fn name_of(address: IpAddr) -> Option<String> {
    let (address, length) = raw_address(SocketAddr::new(address, 0));
    let mut name = [0_u8; libc::NI_MAXHOST as usize];
    // SAFETY: both pointers are to as many bytes as is said, and live during the call.
    let status = unsafe {
        libc::getnameinfo(
            (&raw const address).cast(),
            length,
            name.as_mut_ptr().cast(),
            libc::NI_MAXHOST,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| status == 0)?;
    name.to_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_name_is_taken_if_there_is_one() {
        let chosen = |whole: Option<&str>| choose("b", whole.map(str::to_owned));
        assert_eq!(chosen(Some("b.example.com")), "b.example.com");
        assert_eq!(chosen(None), "b");
        assert_eq!(chosen(Some("localhost")), "b");
        assert_eq!(chosen(Some("localhost.localdomain")), "b");
    }

    #[test]
    fn addresses_have_names() {
        let name = name_of([127, 0, 0, 1].into()).expect("/etc/hosts has it");
        assert!(addresses(&name).contains(&[127, 0, 0, 1].into()), "{name}");
        assert!(!host_name().is_empty());
    }
}
