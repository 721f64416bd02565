//! Host names in certificates. As in Java, the common name counts as a host name if there is no DNS name (RFC 2818).

use super::{MALFORMED, OUTSIDE_CONSTRAINTS, refused};
use crate::certificates::name;
use crate::certificates::x509::Extensions;
use crate::refusal::Refusal;
use openssl::x509::{X509, X509Ref};
use rustls::pki_types::{IpAddr, ServerName};

/// Checks that the first certificate of a path is for the host that a client has called.
pub(super) fn check_server(path: &[X509], wanted: &ServerName<'_>) -> Result<(), Refusal> {
    let has_address = |address: &[u8]| {
        path[0].subject_alt_names().iter().flatten().any(|name| name.ipaddress() == Some(address))
    };
    let is_right = match wanted {
        ServerName::IpAddress(IpAddr::V4(address)) => has_address(address.as_ref()),
        ServerName::IpAddress(IpAddr::V6(address)) => has_address(address.as_ref()),
        ServerName::DnsName(host) => {
            let host = host.as_ref().trim_end_matches('.');
            if host_in_subject(&path[0]).is_some_and(|name| is_name_of(&name, host)) {
                return check_constraints(host, &path[0], &path[1..]);
            }
            has_dns_name(&path[0], host)
        }
        _ => false,
    };
    if is_right { Ok(()) } else { Err(Refusal::WrongName(wanted.to_str().into_owned())) }
}

/// Applies the name constraints of the intermediate CAs to a common name that has the form of a host name.
pub(super) fn check_common_name(path: &[X509]) -> Result<(), Refusal> {
    let [own, intermediates @ .., _anchor] = path else { return Ok(()) };
    let is_host = |name: &String| {
        name.parse::<std::net::Ipv4Addr>().is_err()
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
    };
    let name = host_in_subject(own).filter(is_host);
    name.map_or(Ok(()), |name| check_constraints(&name, own, intermediates))
}

/// Whether one of the DNS names of a certificate is that of a host.
pub fn has_dns_name(certificate: &X509Ref, host: &str) -> bool {
    let names = certificate.subject_alt_names();
    names.iter().flatten().filter_map(|name| name.dnsname()).any(|name| is_name_of(name, host))
}

/// The common name, unless the certificate has a DNS name.
fn host_in_subject(certificate: &X509Ref) -> Option<String> {
    if certificate.subject_alt_names().iter().flatten().any(|name| name.dnsname().is_some()) {
        return None;
    }
    name::common_name(&certificate.subject_name().to_der().ok()?).ok()?
}

fn check_constraints(host: &str, own: &X509Ref, cas: &[X509]) -> Result<(), Refusal> {
    let host = format!(".{}", host.to_ascii_lowercase());
    // A domain with a leading dot has only the hosts below it.
    let has_host = |domain: &String| match domain.to_ascii_lowercase() {
        domain if domain.is_empty() || domain.starts_with('.') => host[1..].ends_with(&domain),
        domain => host.ends_with(&format!(".{domain}")),
    };
    for ca in cas {
        let domains = Extensions::of_certificate(ca).and_then(|all| all.constrained_domains());
        let [permitted, excluded] = domains.map_err(|_| refused(ca, MALFORMED))?;
        let is_permitted = permitted.is_empty() || permitted.iter().any(has_host);
        if !is_permitted || excluded.iter().any(has_host) {
            return Err(refused(own, OUTSIDE_CONSTRAINTS));
        }
    }
    Ok(())
}

/// Whether a name in a certificate is that of a host. A star in its first label stands for any part of one label.
fn is_name_of(name: &str, host: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let host = host.to_ascii_lowercase();
    let by_star = || {
        let (pattern, domain) = name.split_once('.')?;
        let (label, rest) = host.split_once('.')?;
        let (before, behind) = pattern.split_once('*')?;
        label.strip_prefix(before)?.strip_suffix(behind)?;
        Some(domain == rest && domain.contains('.'))
    };
    name == host || by_star() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_a_part_of_the_first_label() {
        for (name, host, fits) in [
            ("*.acme.example", "Kafka-1.acme.example", true),
            ("kafka-*.acme.example", "kafka-1.acme.example", true),
            ("kafka-*.acme.example", "web-1.acme.example", false),
            ("*.acme.example", "a.b.acme.example", false),
            ("*.acme.example", "acme.example", false),
            ("*.example", "acme.example", false),
            ("a.*.example", "a.acme.example", false),
        ] {
            assert_eq!(is_name_of(name, host), fits, "{name}, {host}");
        }
    }
}
