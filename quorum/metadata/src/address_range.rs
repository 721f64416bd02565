//! The host of an ACL in CIDR notation (KIP-1276).

use core::net::IpAddr;
use ipnet::IpNet;

/// The addresses with the same first bits, such as `192.0.2.0/24`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AddressRange(IpNet);

impl AddressRange {
    /// Reads `address/bits`. The other bits of the address may have any value.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/')?;
        // Clients are compared by their IPv4 address, so a stored `::ffff:192.0.2.0/24` must mean `192.0.2.0/24`.
        let address = address.parse::<IpAddr>().ok()?.to_canonical();
        IpNet::new(address, bits.parse().ok()?).ok().map(Self)
    }

    /// Whether `address` is in the range. An IPv6 range has no IPv4 address.
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_the_addresses_with_its_prefix() {
        for (range, inside, outside) in [
            ("192.0.2.0/25", "192.0.2.127", "192.0.2.128"),
            ("192.0.2.77/24", "::ffff:192.0.2.0", "192.0.3.0"),
            ("::ffff:192.0.2.0/24", "192.0.2.9", "192.0.3.0"),
            ("192.0.2.7/32", "192.0.2.7", "192.0.2.6"),
            ("0.0.0.0/0", "203.0.113.9", "2001:db8::1"),
            ("2001:db8::/33", "2001:db8:7fff::1", "2001:db8:8000::"),
            ("::/0", "::1", "192.0.2.7"),
        ] {
            let has = |it: &str| AddressRange::parse(range).unwrap().contains(it.parse().unwrap());
            assert!(has(inside) && !has(outside), "{range}");
        }
        for text in ["192.0.2.0", "192.0.2.0/33", "::/129", "host/8", "192.0.2.0/", "192.0.2.0/-1"]
        {
            assert_eq!(AddressRange::parse(text), None, "{text}");
        }
    }
}
