//! Ports of the loopback address for daemons and proxies.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

/// Names the ports that may be used, as `from-to`; without it, the kernel chooses.
const PORTS: &str = "FLOWSTONE_PORTS";

/// A listener on a port that nobody has.
pub fn free_listener() -> TcpListener {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let ports = named();
    let tried = (0..ports.len() as u16).filter_map(|_| {
        // The next one each time: who was given the last one may not listen yet.
        let port = ports.start + NEXT.fetch_add(1, Ordering::Relaxed) % ports.len() as u16;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()
    });
    { tried }.next().unwrap_or_else(|| panic!("every port of {ports:?} is taken"))
}

fn named() -> Range<u16> {
    let Ok(text) = std::env::var(PORTS) else { return 0..1 };
    let range = text.split_once('-').and_then(|(from, to)| {
        let (from, to) = (from.parse::<u16>().ok()?, to.parse::<u16>().ok()?);
        (0 < from && from <= to && to < u16::MAX).then_some(from..to + 1)
    });
    range.unwrap_or_else(|| panic!("{PORTS}={text} is no range of ports, as 21000-21099 is"))
}
