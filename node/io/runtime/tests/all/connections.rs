//! Sockets of the real back end.

use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use crate::common::{on_one_shard, on_shards, pattern, poll_once, skipped};
use bytes::Bytes;
use flowstone_runtime::{
    Buffer, Connection, Detached, Listener, SocketOptions, Unsent, connect, deadline, mailbox, now,
    random_u64, sleep, spawn, yield_now,
};
use rustix::net::sockopt::tcp_congestion;
use rustix::net::{self, getpeername, getsockname};

async fn listener() -> Listener {
    Listener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap()
}

async fn pair() -> (Connection, Connection) {
    let listener = listener().await;
    let client = connect(listener.local_addr()).await.unwrap();
    (client, listener.accept().await.unwrap())
}

fn soon() -> flowstone_types::Instant {
    now().after(Duration::from_secs(5))
}

async fn receive(connection: &Connection, want: usize) -> Vec<u8> {
    let (result, buffer) = connection.recv_exact(Buffer::with_capacity(want), want).await;
    result.unwrap();
    buffer.to_vec()
}

#[test]
fn bytes_arrive_in_order_and_then_the_end() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        assert_eq!((client.peer(), client.local()), (server.local(), server.peer()));
        let parts = vec![Bytes::from_static(b"he"), Bytes::new(), Bytes::from_static(b"llo")];
        client.send(parts).await.unwrap();
        client.send(vec![]).await.unwrap();
        let mut buffer = Buffer::with_capacity(4096);
        buffer.extend_from_slice(b"> ");
        let (result, buffer) = server.recv_exact(buffer, 6).await;
        result.unwrap();
        assert_eq!(&buffer[..], b"> hell");
        let (got, buffer) = server.recv(buffer).await;
        assert_eq!((got.unwrap(), &buffer[..]), (1, &b"> hello"[..]));
        drop(client);
        let (got, buffer) = server.recv(buffer).await;
        assert_eq!((got.unwrap(), buffer.len()), (0, 7));
        let (result, _) = server.recv_exact(buffer, 9).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    });
}

/// The kernel continues a short send by itself, so it must tell how far it has come.
#[test]
fn interrupted_sends_and_receives_lose_and_repeat_nothing() {
    const BYTES: usize = 4 << 20;
    on_one_shard(|| async {
        let (client, server) = pair().await;
        let ends = (client.clone(), server.clone());
        spawn(async move {
            loop {
                ends.0.interrupt_send();
                ends.1.interrupt_receive();
                sleep(Duration::from_millis(1)).await;
            }
        });
        let mut parts: Vec<_> =
            pattern(1, BYTES).chunks(100_001).map(Bytes::copy_from_slice).collect();
        let mut buffer = Buffer::with_capacity(BYTES);
        let mut interruptions = 0;
        while buffer.len() < BYTES {
            if let Err(error) = client.send(std::mem::take(&mut parts)).await {
                Unsent(parts) = error.downcast().unwrap();
                interruptions += 1;
            }
            let received;
            (received, buffer) = server.recv_exact(buffer, BYTES).await;
            let error = (buffer.len() < BYTES).then_some(ErrorKind::Interrupted);
            assert_eq!(received.err().map(|it| it.kind()), error);
        }
        assert!(interruptions > 0 && parts.is_empty() && buffer[..] == pattern(1, BYTES));
    });
}

#[test]
fn an_exact_receive_spans_many_sends() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        let want = pattern(1, 1000);
        let bytes = Bytes::from(want.clone());
        spawn(async move {
            for start in (0..1000).step_by(100) {
                client.send(vec![bytes.slice(start..start + 100)]).await.unwrap();
                sleep(Duration::from_micros(300)).await;
            }
        });
        assert_eq!(receive(&server, 1000).await, want);
    });
}

#[test]
fn a_large_message_of_many_parts_passes_a_small_window() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        // More parts than one submission takes (1024), and far more bytes than a socket buffers.
        let parts: Vec<_> = (0..5000).map(|i| Bytes::from(pattern(i, 4001))).collect();
        let want = parts.concat();
        let len = want.len();
        spawn(async move { client.send(parts).await.unwrap() });
        sleep(Duration::from_millis(5)).await; // Let it run into a full window.
        assert!(receive(&server, len).await == want);
    });
}

#[test]
fn a_receive_and_a_send_wait_on_one_socket() {
    const BYTES: usize = 16 << 20;
    on_one_shard(|| async {
        let (client, server) = pair().await;
        let sender = server.clone();
        spawn(async move { sender.send(vec![vec![7; BYTES].into()]).await.unwrap() });
        spawn(async move {
            client.send(vec![Bytes::from_static(b"a")]).await.unwrap();
            receive(&client, BYTES).await;
            client.send(vec![Bytes::from_static(b"b")]).await.unwrap();
        });
        assert_eq!(receive(&server, 2).await, b"ab");
    });
}

/// `socket.send.buffer.bytes`: what is asked for holds for the connections that are accepted.
#[test]
fn a_send_buffer_is_as_small_as_asked_for() {
    on_one_shard(|| async {
        for (send_buffer_bytes, fits) in [(None, true), (Some(16 << 10), false)] {
            let options = SocketOptions { send_buffer_bytes, ..SocketOptions::default() };
            let listener = Listener::bind_with("127.0.0.1:0".parse().unwrap(), options).await;
            let listener = listener.unwrap();
            listener.listen().unwrap();
            let client =
                net::socket(net::AddressFamily::INET, net::SocketType::STREAM, None).unwrap();
            net::sockopt::set_socket_recv_buffer_size(&client, 8 << 10).unwrap();
            net::connect(&client, &listener.local_addr()).unwrap();
            let server = listener.accept().await.unwrap();
            let (tell, mut sent) = mailbox(1);
            spawn(async move {
                let result = server.send(vec![Bytes::from(pattern(1, 100 << 10))]).await;
                tell.send(result.is_ok()).unwrap();
            });
            // Nobody reads: what is sent now lies in the two sockets.
            let patience = Duration::from_millis(if fits { 5_000 } else { 100 });
            let whole = deadline(now().after(patience), sent.recv()).await;
            assert_eq!(whole.is_some(), fits, "{send_buffer_bytes:?}");
            drop(client);
        }
    });
}

/// So that a receive can end where a request does.
#[test]
fn what_is_beyond_is_left_to_the_next_receive() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        client.send(vec![Bytes::from_static(b"requestrest")]).await.unwrap();
        let mut buffer = Buffer::with_capacity(4096);
        while buffer.len() < 7 {
            let (got, filled) = server.recv_upto(buffer, 7).await;
            assert!(got.unwrap() > 0);
            buffer = filled;
        }
        assert_eq!(&buffer[..], b"request");
        let (got, rest) = server.recv_exact(Buffer::with_capacity(4096), 4).await;
        assert!(got.is_ok());
        assert_eq!(&rest[..], b"rest");
    });
}

#[test]
fn a_receive_tells_whether_it_left_bytes() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        client.send(vec![Bytes::from_static(b"twelve bytes")]).await.unwrap();
        let (got, buffer) = server.recv_upto(Buffer::with_capacity(4096), 6).await;
        assert_eq!((got.unwrap(), server.has_more()), (6, true));
        let (got, _) = server.recv(buffer).await;
        assert_eq!((got.unwrap(), server.has_more()), (6, false));
    });
}

#[test]
fn a_connection_tells_what_it_did_lately() {
    const PAUSE: Duration = Duration::from_millis(500);
    on_one_shard(|| async {
        let (client, server) = pair().await;
        sleep(PAUSE).await;
        // The kernel counts these times in its ticks, which fall behind the clock while a virtual CPU waits for its host.
        let until = soon();
        while server.traffic().sent < PAUSE {
            assert!(now() < until);
            sleep(Duration::from_millis(1)).await;
        }
        client.send(vec![Bytes::from_static(b"x")]).await.unwrap();
        receive(&server, 1).await;
        let traffic = server.traffic();
        assert!(traffic.received + PAUSE <= traffic.sent, "{traffic:?}");
        assert!(!traffic.peer_closed);
        drop(client);
        let until = soon();
        while !server.traffic().peer_closed {
            assert!(now() < until);
            sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn shutdown_ends_what_waits() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        let (tell, mut told) = mailbox(1);
        let reader = server.clone();
        spawn(async move {
            let (got, _) = reader.recv(Buffer::with_capacity(4096)).await;
            tell.send(got.unwrap_err().kind()).unwrap();
        });
        yield_now().await;
        server.shutdown();
        assert_eq!(deadline(soon(), told.recv()).await, Some(ErrorKind::NotConnected));
        let (got, _) = server.recv(Buffer::with_capacity(4096)).await;
        assert_eq!(got.unwrap_err().kind(), ErrorKind::NotConnected);
        assert!(server.send(vec![Bytes::from_static(b"x")]).await.is_err());
        let (got, _) = client.recv(Buffer::with_capacity(4096)).await;
        assert_eq!(got.unwrap(), 0, "the peer sees the end");
    });
}

#[test]
fn a_bound_port_refuses_until_it_listens() {
    on_one_shard(|| async {
        let address = "127.0.0.1:0".parse().unwrap();
        let listener = Listener::bind_with(address, SocketOptions::default()).await.unwrap();
        let error = connect(listener.local_addr()).await.map(|_| ()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        listener.listen().unwrap();
        connect(listener.local_addr()).await.unwrap();
    });
}

#[test]
fn a_refused_connection_is_an_error() {
    on_one_shard(|| async {
        let gone = listener().await.local_addr();
        let error = connect(gone).await.map(|_| ()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        let listener = listener().await;
        let error = Listener::bind(listener.local_addr()).await.map(|_| ()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
    });
}

#[test]
fn ipv6_works_where_the_machine_has_it() {
    on_one_shard(|| async {
        let Ok(listener) = Listener::bind("[::1]:0".parse().unwrap()).await else {
            skipped("no IPv6 here");
            return;
        };
        let client = connect(listener.local_addr()).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().peer(), client.local());
    });
}

/// A receive whose future is gone must not write into memory that someone else got since.
#[test]
fn a_dropped_receive_keeps_its_buffer_until_the_kernel_lets_go() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        for _ in 0..100 {
            let buffer = Buffer::with_capacity(4096);
            let place = buffer.as_ptr();
            assert!(poll_once(pin!(server.recv(buffer))).await.is_none());
            let other = Buffer::with_capacity(4096); // The pool gives out what came back last.
            assert_ne!(other.as_ptr(), place, "the kernel may still write there");
        }
        sleep(Duration::from_millis(1)).await; // The cancellations go out.
        client.send(vec![Bytes::from_static(b"still works")]).await.unwrap();
        assert_eq!(receive(&server, 11).await, b"still works");
        server.detach(); // No operation holds the socket any more.
    });
}

#[test]
fn a_dropped_accept_takes_no_connection_with_it() {
    on_one_shard(|| async {
        let listener = listener().await;
        for _ in 0..10 {
            assert!(poll_once(pin!(listener.accept())).await.is_none());
        }
        sleep(Duration::from_millis(1)).await;
        let client = connect(listener.local_addr()).await.unwrap();
        let server = deadline(soon(), listener.accept()).await.unwrap().unwrap();
        assert_eq!(server.peer(), client.local());
    });
}

/// A connection moves between shards a hundred times while its client keeps asking.
#[test]
fn a_connection_moves_from_shard_to_shard() {
    let (to_first, first) = mailbox::<Detached>(1);
    let (to_second, second) = mailbox::<Detached>(1);
    let boxes = std::sync::Arc::new(std::sync::Mutex::new([Some(first), Some(second)]));
    on_shards(2, move |index| {
        let own = boxes.lock().unwrap()[index].take().unwrap();
        let next = [to_second.clone(), to_first.clone()][index].clone();
        async move {
            let mut own = own;
            let (tell_end, mut end) = mailbox(1);
            if index == 0 {
                let listener = listener().await;
                let address = listener.local_addr();
                spawn(async move {
                    client(address).await;
                    tell_end.send(()).unwrap();
                });
                next.send(listener.accept().await.unwrap().detach()).ok().unwrap();
            }
            for _ in 0..50 {
                let connection = own.recv().await.attach();
                for _ in 0..3 {
                    let bytes = receive(&connection, 3000).await;
                    connection.send(vec![Bytes::from(bytes)]).await.unwrap();
                }
                next.send(connection.detach()).ok().unwrap();
            }
            if index == 0 {
                end.recv().await;
            }
        }
    });

    async fn client(address: std::net::SocketAddr) {
        let connection = connect(address).await.unwrap();
        for round in 0..300 {
            let want = pattern(round, 3000);
            connection.send(vec![Bytes::from(want.clone())]).await.unwrap();
            assert_eq!(receive(&connection, 3000).await, want);
        }
    }
}

/// 24 connections over two shards, messages of any size up to 900 KB, sent in pieces, reconnecting,
/// every byte checked.
#[test]
fn soak() {
    let (tell_address, address) = std::sync::mpsc::channel();
    let (tell_end, end) = mailbox(1);
    let received = std::sync::Arc::new(std::sync::Mutex::new((address, Some(end))));
    on_shards(2, move |index| {
        let tell_address = tell_address.clone();
        let tell_end = tell_end.clone();
        let received = received.clone();
        async move {
            if index == 0 {
                let mut end = received.lock().unwrap().1.take().unwrap();
                let listener = listener().await;
                tell_address.send(listener.local_addr()).unwrap();
                for _ in 0..24 * 3 {
                    let connection = listener.accept().await.unwrap();
                    spawn(async move { echo(connection).await });
                }
                end.recv().await;
                return;
            }
            let address = loop {
                if let Ok(address) = received.lock().unwrap().0.try_recv() {
                    break address;
                }
                yield_now().await;
            };
            let (done, mut all_done) = mailbox(24);
            for _ in 0..24 {
                let done = done.clone();
                spawn(async move {
                    for _ in 0..3 {
                        converse(&connect(address).await.unwrap()).await;
                    }
                    done.send(()).unwrap();
                });
            }
            for _ in 0..24 {
                all_done.recv().await;
            }
            tell_end.send(()).unwrap();
        }
    });

    async fn echo(connection: Connection) {
        loop {
            let header = Buffer::with_capacity(8);
            let (Ok(()), header) = connection.recv_exact(header, 8).await else { return };
            let len = u64::from_le_bytes(header[..].try_into().unwrap()) as usize;
            let (result, body) = connection.recv_exact(Buffer::with_capacity(len), len).await;
            result.unwrap();
            connection.send(vec![header.freeze(), body.freeze()]).await.unwrap();
        }
    }

    async fn converse(connection: &Connection) {
        for _ in 0..8 {
            let seed = random_u64();
            let len = (1 << (seed % 20)) + seed as usize % 400_000 / (1 + seed as usize % 30);
            let body = Bytes::from(pattern(seed, len));
            let cut = seed as usize % len;
            let header = Bytes::from((len as u64).to_le_bytes().to_vec());
            connection.send(vec![header]).await.unwrap();
            connection.send(vec![body.slice(..cut)]).await.unwrap();
            yield_now().await;
            connection.send(vec![body.slice(cut..)]).await.unwrap();
            let answer = receive(connection, 8 + len).await;
            assert!(answer[8..] == body[..], "seed {seed}");
        }
    }
}

#[test]
fn connections_on_this_host_use_reno() {
    on_one_shard(|| async {
        let (client, server) = pair().await;
        let of_pair = |entry: std::io::Result<std::fs::DirEntry>| {
            let number = entry.ok()?.file_name().to_str()?.parse().ok()?;
            // SAFETY: the descriptor is only asked for its addresses and an option. That fails if another test has closed it.
            let fd = unsafe { std::os::fd::BorrowedFd::borrow_raw(number) };
            let ends = [getsockname(fd).ok()?, getpeername(fd).ok()??];
            let ours = [client.local(), server.local()].map(Into::into);
            ours.iter().all(|end| ends.contains(end)).then(|| tcp_congestion(fd).unwrap())
        };
        let all: Vec<_> = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(of_pair).collect();
        assert_eq!(all, ["reno"; 2]);
    });
}
