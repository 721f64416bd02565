//! Asks the kernel how much a socket on this host has read (sock_diag(7)).
//!
//! Spliced pages wait in the receive queue of a local peer, and our own socket does not show that.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The attribute that holds a `tcp_info`.
const INET_DIAG_INFO: u16 = 2;
const TCP_LISTEN: u8 = 10;

/// The length of `nlmsghdr`.
const HEADER: usize = 16;
/// Positions in a response: an `inet_diag_msg`, then attributes.
const STATE_AT: usize = HEADER + 1;
const COOKIE_AT: usize = HEADER + 44;
const UNREAD_AT: usize = HEADER + 56;
const ATTRIBUTES_AT: usize = HEADER + 72;
/// The position of `tcpi_bytes_received` in its attribute.
const RECEIVED_AT: usize = 4 + 128;

/// The TCP sockets of this network namespace.
pub(super) struct SocketTable {
    fd: OwnedFd,
    requests: Cell<u32>,
}

/// One end of a connection.
pub(super) struct Found {
    /// Tells the socket from a later one with the same addresses.
    pub(super) cookie: u64,
    /// Bytes that its owner has read since the connection began.
    pub(super) read: u64,
}

impl SocketTable {
    pub(super) fn open() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd = socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            flags,
            Some(netlink::SOCK_DIAG),
        )?;
        Ok(Self { fd, requests: Cell::new(0) })
    }

    /// The socket at `own` that is connected to `peer`. `None` if there is none, or if its owner has closed it.
    pub(super) fn find(&self, own: SocketAddr, peer: SocketAddr) -> io::Result<Option<Found>> {
        let number = self.requests.get().wrapping_add(1);
        self.requests.set(number);
        send(&self.fd, &request(number, own, peer), SendFlags::empty())?;
        // The kernel answers within the send.
        let mut response = [0; 1024];
        loop {
            let (len, _) = recv(&self.fd, &mut response, RecvFlags::empty())?;
            let response = &response[..len];
            if field(response, 8).map(u32::from_ne_bytes) != Some(number) {
                continue;
            }
            if field(response, 4).map(u16::from_ne_bytes) == Some(SOCK_DIAG_BY_FAMILY) {
                return Ok(parse(response));
            }
            return match field(response, HEADER).map_or(libc::EPROTO, |it| -i32::from_ne_bytes(it))
            {
                libc::ENOENT => Ok(None),
                error => Err(io::Error::from_raw_os_error(error)),
            };
        }
    }
}

/// An `nlmsghdr` and an `inet_diag_req_v2`.
fn request(number: u32, own: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    const LEN: usize = HEADER + 56;
    let addresses = [own, peer].map(|address| address.ip().to_canonical());
    let family = if addresses[0].is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let mut request = Vec::with_capacity(LEN);
    request.extend((LEN as u32).to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
    request.extend(number.to_ne_bytes());
    request.extend([0; 4]);
    request.extend([family as u8, libc::IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0]);
    request.extend([0xff; 4]); // Any state.
    request.extend(own.port().to_be_bytes());
    request.extend(peer.port().to_be_bytes());
    for address in addresses {
        match address {
            IpAddr::V4(address) => request.extend(address.octets().into_iter().chain([0; 12])),
            IpAddr::V6(address) => request.extend(address.octets()),
        }
    }
    request.extend([0; 4]); // Any interface.
    request.extend([0xff; 8]); // Any cookie.
    request
}

/// `None` for a listener, which the kernel names if it has no such connection, and for what is left of a closed socket.
fn parse(response: &[u8]) -> Option<Found> {
    response.get(STATE_AT).filter(|state| **state != TCP_LISTEN)?;
    let mut at = ATTRIBUTES_AT;
    while u16::from_ne_bytes(field(response, at + 2)?) != INET_DIAG_INFO {
        at += usize::from(u16::from_ne_bytes(field(response, at)?)).max(1).next_multiple_of(4);
    }
    let received = u64::from_ne_bytes(field(response, at + RECEIVED_AT)?);
    let unread = u32::from_ne_bytes(field(response, UNREAD_AT)?);
    let cookie = u64::from_ne_bytes(field(response, COOKIE_AT)?);
    Some(Found { cookie, read: received.saturating_sub(unread.into()) })
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_table_tells_what_a_peer_has_read() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, peer) = listener.accept().unwrap();
        let table = SocketTable::open().unwrap();
        let own = server.local_addr().unwrap();
        let read = || table.find(peer, own).unwrap().map(|found| found.read);
        server.write_all(&[7; 1000]).unwrap();
        assert_eq!(read(), Some(0));
        client.read_exact(&mut [0; 300]).unwrap();
        assert_eq!(read(), Some(300));
        drop(client); // With bytes unread, this resets the connection.
        assert_eq!(read(), None);
    }
}
