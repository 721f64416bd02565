//! Records that are spliced to a peer on this host, with the real kernel.

use std::io::{self, Read};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::ptr::null_mut;
use std::time::Duration;

use crate::common::{on_one_shard, on_shards, pattern, skipped};
use bytes::Bytes;
use flowstone_runtime::{
    Buffer, Connection, Listener, Sent, SocketOptions, mailbox, offload, pinned_bytes,
    set_memory_limit, sleep,
};

const MIB: usize = 1 << 20;

/// Gives the shards enough memory to splice. Returns false if this host cannot.
fn can_splice() -> bool {
    set_memory_limit(128 * MIB, 2);
    let mode = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let has_huge_pages = mode.is_ok_and(|mode| !mode.contains("[never]"));
    if !has_huge_pages {
        skipped("this host has no transparent huge pages");
    }
    has_huge_pages
}

async fn pair(send_buffer_bytes: Option<usize>) -> (Connection, TcpStream) {
    let options = SocketOptions { send_buffer_bytes, ..SocketOptions::default() };
    let listener = Listener::bind_with("127.0.0.1:0".parse().unwrap(), options).await.unwrap();
    listener.listen().unwrap();
    let client = TcpStream::connect(listener.local_addr()).unwrap();
    (listener.accept().await.unwrap(), client)
}

fn records(seed: u64, len: usize) -> Bytes {
    let mut buffer = Buffer::lasting(len);
    buffer.extend_from_slice(&pattern(seed, len));
    buffer.freeze()
}

/// Sends the parts while a thread reads and compares them.
async fn deliver(server: &Connection, client: &TcpStream, parts: Vec<Bytes>) -> Sent {
    let mut client = client.try_clone().unwrap();
    let wanted = parts.concat();
    let reader = std::thread::spawn(move || {
        let mut received = vec![0; wanted.len()];
        client.read_exact(&mut received).unwrap();
        received == wanted
    });
    let sent = server.send_records(parts).await.unwrap();
    assert!(offload(|| reader.join()).await.unwrap(), "other bytes arrived");
    sent
}

async fn until_pinned_is_below(bytes: usize) {
    while pinned_bytes() >= bytes {
        sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn only_large_records_are_spliced_and_all_bytes_keep_their_order() {
    if !can_splice() {
        return;
    }
    on_one_shard(|| async {
        for send_buffer_bytes in [None, Some(8192)] {
            let (server, client) = pair(send_buffer_bytes).await;
            let field = || Bytes::from_static(b"field");
            let small = vec![field(), records(1, 20_000), field(), records(2, 20_000)];
            assert_eq!(deliver(&server, &client, small).await, Sent::copy(40_010));
            let large = records(3, 3 * MIB).slice(7..);
            let of_heap = pattern(4, 300_000).into();
            let parts = vec![field(), large, records(5, 9000), field(), of_heap, Bytes::new()];
            let splice = (3 * MIB - 7 + 9000) as u64;
            assert_eq!(
                deliver(&server, &client, parts).await,
                Sent { splice, copy: 300_010, send_zc: 0 }
            );
        }
    });
}

/// The proxy has emptied its receive queue, so nothing shows that the kernel still has the pages.
#[test]
fn pages_in_the_pipe_of_a_proxy_never_change() {
    const BYTES: usize = 48 << 10;
    if !can_splice() {
        return;
    }
    on_one_shard(|| async {
        let (server, proxy) = pair(None).await;
        let sent = records(1, 2 * MIB).slice(..BYTES);
        let address = sent.as_ptr();
        assert_eq!(server.send_records(vec![sent]).await.unwrap().splice, BYTES as u64);
        let (mut reader, writer) = io::pipe().unwrap();
        let mut left = BYTES;
        while left > 0 {
            let (from, to) = (proxy.as_raw_fd(), writer.as_raw_fd());
            // SAFETY: no pointer is passed.
            let moved = unsafe { libc::splice(from, null_mut(), to, null_mut(), left, 0) };
            left -= usize::try_from(moved).unwrap();
        }
        let _next = records(2, 2 * MIB);
        until_pinned_is_below(MIB).await;
        let other = records(3, 2 * MIB);
        assert_eq!(other.as_ptr(), address, "the address is reused");
        let mut received = vec![0; BYTES];
        reader.read_exact(&mut received).unwrap();
        assert!(received == pattern(1, BYTES));
    });
}

#[test]
fn unread_pages_count_until_they_are_read_even_after_the_connection_is_closed() {
    const BYTES: usize = 40_000;
    if !can_splice() {
        return;
    }
    on_one_shard(|| async {
        let mut clients = Vec::new();
        let mut spliced = 0;
        for _ in 0..20 {
            let (server, client) = pair(None).await;
            let mut buffer = Buffer::lasting(2 * MIB);
            buffer.extend_from_slice(&vec![7; BYTES]);
            spliced += server.send_records(vec![buffer.freeze()]).await.unwrap().splice;
            clients.push(client);
        }
        assert_eq!(spliced, 16 * BYTES as u64, "a quarter of the memory, then copies");
        let _last = Buffer::lasting(2 * MIB);
        assert_eq!(pinned_bytes(), 32 * MIB);
        clients.truncate(1);
        until_pinned_is_below(3 * MIB).await;
        assert_eq!(pinned_bytes(), 2 * MIB);
        clients[0].read_exact(&mut vec![0; BYTES]).unwrap();
        until_pinned_is_below(1).await;
    });
}

#[test]
fn records_of_another_shard_are_spliced_on_a_connection_that_has_moved() {
    if !can_splice() {
        return;
    }
    let (mailer, mailbox) = mailbox(1);
    let mailbox = std::sync::Arc::new(std::sync::Mutex::new(Some(mailbox)));
    on_shards(2, move |index| {
        let mailer = mailer.clone();
        let mailbox = mailbox.clone();
        async move {
            if index == 0 {
                let (server, client) = pair(None).await;
                deliver(&server, &client, vec![records(1, MIB)]).await;
                assert!(mailer.send((server.detach(), client, records(2, MIB))).is_ok());
                return;
            }
            let mut mailbox = mailbox.lock().unwrap().take().unwrap();
            let (server, client, records) = mailbox.recv().await;
            assert_eq!(deliver(&server.attach(), &client, vec![records]).await.splice, MIB as u64);
        }
    });
}

#[test]
fn a_peer_that_is_gone_is_an_error_and_no_signal() {
    if !can_splice() {
        return;
    }
    on_one_shard(|| async {
        let (server, client) = pair(None).await;
        deliver(&server, &client, vec![records(1, MIB)]).await;
        drop(client);
        // SAFETY: neither disposition runs code of ours.
        let before = unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
        let send =
            async || server.send_records(vec![records(2, MIB)]).await.map_err(|it| it.kind());
        while send().await != Err(io::ErrorKind::BrokenPipe) {}
        // SAFETY: as above.
        unsafe { libc::signal(libc::SIGPIPE, before) };
        let (server, client) = pair(None).await;
        let sent = deliver(&server, &client, vec![records(3, MIB)]).await;
        assert_eq!(sent.splice, MIB as u64, "nothing was left in the pipe");
    });
}

/// Has the kernel refuse a system call of this thread, as a sandbox does.
fn refuse(call: libc::c_long) {
    let step = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32, 1),
        step(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32, 0),
        step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true).unwrap();
    // SAFETY: the kernel copies the filter, which lives longer than the call.
    let set =
        unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter) };
    assert_eq!(set, 0);
}

#[test]
fn records_are_copied_where_the_kernel_refuses() {
    if !can_splice() {
        return;
    }
    for call in [libc::SYS_vmsplice, libc::SYS_splice, libc::SYS_pipe2, libc::SYS_socket] {
        on_one_shard(move || async move {
            let (server, client) = pair(None).await;
            refuse(call);
            for seed in 0..2 {
                assert_eq!(
                    deliver(&server, &client, vec![records(seed, MIB)]).await,
                    Sent::copy(MIB)
                );
            }
        });
    }
}
