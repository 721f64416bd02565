//! Sends records to a peer on another host without a copy: the network card reads our pages (`IORING_OP_SENDMSG_ZC`).
//!
//! The kernel reports when it is done with the pages, and whether it had to copy them after all. It does for a card that
//! cannot gather, and for a container on this host. A plain send is cheaper then.
//!
//! Invariant: the bytes are held until that report, so their pages can be reused afterwards.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Once;

use bytes::Bytes;

use super::records::{Pause, are_large, tell_refusal};
use super::{Send, Sending, Socket, shut_down};
use crate::memory::shard_share;
use crate::net::Sent;
use crate::ring::op::{Notified, submit};
use crate::ring::parts::{Parts, bytes_of};
use crate::ring::shard::shard;

/// The size of one send. The kernel reports on each as a whole.
const STEP_BYTES: usize = 512 << 10;

/// At most one in this many bytes of a shard's memory waits for a report. Beyond that, records are copied.
const HELD_SHARE: usize = 8;

static REFUSED: Once = Once::new();

thread_local! {
    /// Bytes of this shard that wait for a report.
    static HELD: Cell<usize> = const { Cell::new(0) };
    static PAUSE: Pause = Pause::default();
}

/// What the kernel has reported about a connection.
#[derive(Default)]
pub(super) struct Reports {
    /// Whether the last report said that nothing was copied.
    is_confirmed: Cell<bool>,
    /// Begins with each report of a copy.
    pause: Pause,
}

/// The bytes of one send.
pub(super) struct InKernel {
    _parts: Vec<Bytes>,
    bytes: usize,
    reports: Rc<Reports>,
}

impl InKernel {
    fn new(parts: Vec<Bytes>, bytes: usize, reports: &Rc<Reports>) -> Rc<Self> {
        HELD.set(HELD.get() + bytes);
        Rc::new(Self { _parts: parts, bytes, reports: Rc::clone(reports) })
    }
}

impl Notified for InKernel {
    fn notified(&self, was_copied: bool) {
        self.reports.is_confirmed.set(!was_copied);
        if was_copied {
            self.reports.pause.begin();
        }
    }
}

impl Drop for InKernel {
    fn drop(&mut self) {
        HELD.set(HELD.get() - self.bytes);
    }
}

/// Bytes of this shard that the kernel has not released yet.
pub(crate) fn held_bytes() -> usize {
    HELD.get()
}

/// Whether [`send`] may be cheaper than a copy.
pub(super) fn is_worthwhile(socket: &Socket, parts: &[Bytes]) -> bool {
    are_large(parts) && is_possible(socket)
}

fn is_possible(socket: &Socket) -> bool {
    shard().has_uring
        && HELD.get() < shard_share() / HELD_SHARE
        && socket.reports.pause.is_over()
        && PAUSE.with(Pause::is_over)
}

/// Sends all parts in order. Bytes count as copied until the kernel has reported otherwise for the connection.
pub(super) async fn send(socket: &Rc<Socket>, parts: Vec<Bytes>) -> io::Result<Sent> {
    let mut sending = Sending::begin(socket);
    socket.sent.set(socket.sent.get() + bytes_of(&parts) as u64);
    let mut left: VecDeque<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let mut sent = Sent::default();
    while !left.is_empty() {
        if socket.is_shut.get() {
            return Err(shut_down());
        }
        let step = next_step(&mut left);
        let bytes = bytes_of(&step);
        let in_kernel = is_worthwhile(socket, &step)
            .then(|| InKernel::new(step.clone(), bytes, &socket.reports));
        let mut is_zero_copy = in_kernel.is_some();
        let operation = Send::new(sending, Parts::new(step, STEP_BYTES), in_kernel);
        let mut done = submit(operation).noted_in(&socket.send).await;
        if let Err(error) = &done.result
            && let Some(remedy) = remedy(error).filter(|_| is_zero_copy)
        {
            tell_refusal(&REFUSED, "SEND_ZC", error, remedy);
            PAUSE.with(Pause::begin);
            is_zero_copy = false;
            done = submit(Send::new(done.sending, done.parts, None)).noted_in(&socket.send).await;
        }
        if done.is_interrupted() {
            return Err(socket.take_back(done.parts.into_rest().into_iter().chain(left).collect()));
        }
        done.result?;
        sending = done.sending;
        let is_confirmed = is_zero_copy && socket.reports.is_confirmed.get();
        *(if is_confirmed { &mut sent.send_zc } else { &mut sent.copy }) += bytes as u64;
    }
    Ok(sent)
}

/// What the operator can do about `error`. `None` if the connection is broken.
fn remedy(error: &io::Error) -> Option<&'static str> {
    match error.raw_os_error()? {
        libc::ENOMEM | libc::ENOBUFS => {
            Some("Raise the limit of locked memory (LimitMEMLOCK, ulimit -l)")
        }
        libc::EINVAL | libc::EOPNOTSUPP => Some("It needs Linux 6.2"),
        _ => None,
    }
}

fn next_step(left: &mut VecDeque<Bytes>) -> Vec<Bytes> {
    let mut step = Vec::new();
    let mut room = STEP_BYTES;
    while let Some(part) = left.pop_front_if(|part| part.len() <= room) {
        room -= part.len();
        step.push(part);
    }
    step.extend(left.front_mut().map(|part| part.split_to(room)));
    step
}

#[cfg(test)]
mod tests {
    use super::super::Connection;
    use super::*;
    use crate::{Plan, Unsent, launch, offload, sleep, spawn};
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    /// Over loopback, the kernel takes the operation, copies, and reports that.
    #[test]
    fn uring_holds_bytes_until_the_report_and_a_copy_ends_the_attempts() {
        let test = |_| async {
            if !shard().has_uring {
                return io::stderr().write_all(b"\nSKIPPED: SEND_ZC needs io_uring\n").unwrap();
            }
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let Connection(socket) = Connection::new(listener.accept().unwrap().0.into()).unwrap();
            let records: Bytes = (0..STEP_BYTES as u32 * 3).map(|at| (at % 251) as u8).collect();
            let parts =
                vec![Bytes::from_static(b"head"), records.clone(), Bytes::from_static(b"end")];
            let wanted = parts.concat();
            let mut received = vec![0; wanted.len()];
            let reader =
                std::thread::spawn(move || client.read_exact(&mut received).map(|()| received));
            assert!(is_worthwhile(&socket, &parts));
            assert_eq!(send(&socket, parts).await.unwrap(), Sent::copy(wanted.len()));
            assert!(offload(|| reader.join()).await.unwrap().unwrap() == wanted);
            while held_bytes() > 0 {
                sleep(Duration::from_millis(1)).await;
            }
            assert!(records.is_unique());
            assert!(!is_possible(&socket));
            // Linux 6.1 and a low limit of locked memory refuse instead.
            assert_eq!(socket.reports.pause.is_over(), REFUSED.is_completed());
        };
        launch(Plan { cpus: vec![0] }, test).unwrap();
    }

    #[test]
    fn uring_tells_how_far_an_interrupted_send_has_come() {
        let test = |_| async {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let connection = Connection::new(listener.accept().unwrap().0.into()).unwrap();
            let records: Bytes = (0..STEP_BYTES as u32 * 4).map(|at| (at % 251) as u8).collect();
            let other = connection.clone();
            spawn(async move {
                loop {
                    sleep(Duration::from_millis(5)).await;
                    other.interrupt_send();
                }
            });
            let error = send(&connection.0, vec![records.clone()]).await.unwrap_err();
            let Unsent(mut rest) = error.downcast().unwrap();
            assert!((1..records.len()).contains(&bytes_of(&rest)));
            let mut received = vec![0; records.len()];
            let reader =
                std::thread::spawn(move || client.read_exact(&mut received).map(|()| received));
            while let Err(error) = send(&connection.0, rest).await {
                Unsent(rest) = error.downcast().unwrap();
            }
            assert!(offload(|| reader.join()).await.unwrap().unwrap() == records);
            assert_eq!(connection.0.sent.get(), records.len() as u64);
        };
        launch(Plan { cpus: vec![0] }, test).unwrap();
    }
}
