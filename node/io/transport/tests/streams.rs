//! Streams with TLS over the simulated network, which splits and delays what is sent.

use bytes::Bytes;
use flowstone_runtime::sim::{NetFaults, World};
use flowstone_runtime::{Buffer, Connection, Listener, connect, local, now, sleep, spawn};
use flowstone_tls::{ClientTls, ServerTls, Settings};
use flowstone_transport::{HandshakeError, Stream, Turns, UnsentBytes};
use flowstone_types::Timestamp;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

fn read(name: &str) -> io::Result<Vec<u8>> {
    let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tls/tests/golden/stores/");
    let content = std::fs::read(format!("{stores}{name}"))?;
    Ok(String::from_utf8(content).unwrap().replace("TEST KEY", "PRIVATE KEY").into_bytes())
}

fn with<T>(values: &[(&str, &str)], make: impl Fn(&Settings<'_>) -> T) -> T {
    let value = |key: &str| {
        let found = values.iter().find(|(name, _)| *name == key);
        found.map(|(_, value)| (*value).to_owned())
    };
    let clock = || Timestamp(1_800_000_000_000);
    make(&Settings { value: &value, read: &read, revocation_lists: &[], clock })
}

const KEYSTORE: (&str, &str) = ("ssl.keystore.location", "client.pem");
const NO_NAMES: (&str, &str) = ("ssl.endpoint.identification.algorithm", "");

fn client_tls(more: &[(&str, &str)]) -> ClientTls {
    let values = [&[("ssl.truststore.location", "ca.pem"), NO_NAMES], more].concat();
    with(&values, |settings| ClientTls::new(settings, "")).unwrap()
}

/// Runs `serve` for the first connection, and `ask` at the other end until it is done.
fn run<S, C, T: 'static>(
    seed: u64,
    more: &[(&str, &str)],
    serve: impl FnOnce(Stream) -> S + 'static,
    ask: impl FnOnce(Connection) -> C + 'static,
) -> T
where
    S: Future<Output = ()> + 'static,
    C: Future<Output = T> + 'static,
{
    let tls = with(&[&[KEYSTORE], more].concat(), |settings| ServerTls::new(settings, "")).unwrap();
    let world = World::new(seed);
    world.set_net_faults(NetFaults { split: 0.5, slow: 0.05, ..NetFaults::default() });
    let server = world.machine("server");
    let client = world.machine("client");
    let address = SocketAddr::new(world.address(server), 9093);
    let (done, outcome) = local::oneshot();
    world.spawn_on(server, async move {
        let listener = Listener::bind(address).await.unwrap();
        let socket = listener.accept().await.unwrap();
        serve(Stream::secured(socket, tls.accept())).await;
    });
    world.spawn_on(client, async move {
        sleep(Duration::from_millis(1)).await;
        drop(done.send(ask(connect(address).await.unwrap()).await));
    });
    world.run(outcome).unwrap()
}

async fn open(socket: Connection, tls: &ClientTls) -> Result<Stream, HandshakeError> {
    let stream = Stream::secured(socket, tls.connect("localhost").unwrap());
    stream.handshake(&Turns::default()).await.map(|()| stream)
}

fn pattern(len: usize) -> Bytes {
    (0..len).map(|index| (index * 31 % 251) as u8).collect::<Vec<_>>().into()
}

/// Receives `sent` in ways that the broker uses: into small and large buffers, up to a limit, and whole.
async fn check_received(stream: &Stream, sent: &[u8]) {
    let mut at = 0;
    for turn in 0.. {
        let left = sent.len() - at;
        if left == 0 {
            return;
        }
        let staged = turn % 3;
        let want = [100, 4096, 70_000, 300_000][turn % 4].min(left + staged);
        let mut buffer = Buffer::with_capacity(want);
        buffer.extend_from_slice(&b"xyz"[..staged]);
        if want > staged && turn % 5 == 0 {
            let (received, whole) = stream.recv_exact(buffer, want).await;
            received.unwrap();
            assert_eq!(whole.len(), want);
            buffer = whole;
        } else {
            let want = want.max(staged + 1);
            let (received, some) = stream.recv_upto(buffer, want).await;
            let received = received.unwrap();
            assert!(received > 0 && some.len() == staged + received && some.len() <= want);
            buffer = some;
        }
        assert_eq!(buffer[..staged], b"xyz"[..staged]);
        assert!(buffer[staged..] == sent[at..at + buffer.len() - staged], "at {at}");
        at += buffer.len() - staged;
    }
}

fn parts(bytes: &Bytes) -> Vec<Bytes> {
    let cuts = [0, 3, 3, 20_000, 500_000, bytes.len()];
    cuts.windows(2).map(|cut| bytes.slice(cut[0]..cut[1])).collect()
}

#[test]
fn both_directions_are_used_at_once() {
    for seed in 0..20 {
        run(
            seed,
            &[],
            |stream| async move {
                stream.handshake(&Turns::default()).await.unwrap();
                let sender = stream.clone();
                spawn(async move { sender.send(parts(&pattern(1_000_000))).await.unwrap() });
                check_received(&stream, &pattern(900_000)).await;
            },
            |socket| async move {
                let stream = open(socket, &client_tls(&[])).await.unwrap();
                let sender = stream.clone();
                spawn(async move { sender.send(parts(&pattern(900_000))).await.unwrap() });
                check_received(&stream, &pattern(1_000_000)).await;
            },
        );
    }
}

/// A connection goes to another shard between two requests. What follows the first one may have come already.
#[test]
fn a_stream_moves_with_what_it_has_received() {
    for seed in 0..20 {
        let end = run(
            seed,
            &[],
            move |mut stream| async move {
                stream.handshake(&Turns::default()).await.unwrap();
                for turn in 0..20 {
                    let (received, buffer) =
                        stream.recv_exact(Buffer::with_capacity(777), 777).await;
                    received.unwrap();
                    assert!(buffer[..] == pattern(777), "seed {seed}, turn {turn}");
                    stream.send(vec![Bytes::from_static(b"taken")]).await.unwrap();
                    stream = stream.detach().attach();
                }
                stream.close().await;
            },
            |socket| async move {
                let stream = open(socket, &client_tls(&[])).await.unwrap();
                stream.send(vec![pattern(777); 20]).await.unwrap();
                check_received(&stream, &b"taken".repeat(20)).await;
                stream.recv(Buffer::with_capacity(1)).await.0
            },
        );
        assert_eq!(end.unwrap(), 0, "it ends in order");
    }
}

#[test]
fn the_handshake_says_who_the_client_is() {
    let required = [("ssl.client.auth", "required"), ("ssl.truststore.location", "ca.pem")];
    let (said, subject) = local::oneshot();
    let (refusal, refused) = local::oneshot();
    run(
        1,
        &required,
        |stream| async move {
            stream.handshake(&Turns::default()).await.unwrap();
            drop(said.send(stream.peer_subject()));
        },
        |socket| async move {
            let stream = open(socket, &client_tls(&[KEYSTORE])).await.unwrap();
            assert_eq!(subject.await.unwrap().unwrap(), r"CN=reader,OU=Data,O=Acme\, Inc");
            stream.shutdown();
        },
    );
    let told: io::Result<usize> = run(
        2,
        &required,
        |stream| async move {
            drop(refusal.send(stream.handshake(&Turns::default()).await));
        },
        |socket| async move {
            // With TLS 1.3, a client learns from its first receive that it was refused.
            let stream = open(socket, &client_tls(&[])).await.unwrap();
            stream.recv(Buffer::with_capacity(1)).await.0
        },
    );
    let told = told.unwrap_err().to_string();
    assert!(told.contains("set ssl.keystore.location"), "{told}");
    drop(refused);
}

#[test]
fn a_silent_client_does_not_stay() {
    let took = run(
        3,
        &[],
        |stream| async move {
            let ended = stream.handshake(&Turns::default()).await;
            assert!(matches!(ended, Err(HandshakeError::TimedOut)), "{ended:?}");
        },
        |socket| async move {
            let began = now();
            drop(socket.recv(Buffer::with_capacity(1)).await);
            now().since(began)
        },
    );
    assert!((Duration::from_secs(9)..Duration::from_secs(12)).contains(&took), "{took:?}");
}

#[test]
fn an_interrupted_send_and_an_interrupted_receive_go_on() {
    const BYTES: usize = 700_000;
    let interrupt_often = |stream: Stream| {
        spawn(async move {
            loop {
                sleep(Duration::from_millis(3)).await;
                stream.interrupt_send();
                stream.interrupt_receive();
            }
        });
    };
    let serve = move |stream: Stream| async move {
        stream.handshake(&Turns::default()).await.unwrap();
        interrupt_often(stream.clone());
        let mut rest =
            UnsentBytes::from_error(stream.send(parts(&pattern(BYTES))).await.unwrap_err())
                .unwrap();
        assert!(!rest.encrypted.is_empty());
        loop {
            while let Err(error) = stream.send_encrypted(rest.encrypted).await {
                rest.encrypted = UnsentBytes::from_error(error).unwrap().plain;
            }
            sleep(Duration::from_millis(50)).await;
            let Err(error) = stream.send(rest.plain).await else { break };
            rest = UnsentBytes::from_error(error).unwrap();
        }
    };
    let ask = move |socket| async move {
        let stream = open(socket, &client_tls(&[])).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        interrupt_often(stream.clone());
        let mut buffer = Buffer::with_capacity(BYTES);
        let mut interruptions = 0;
        while buffer.len() < BYTES {
            let received;
            (received, buffer) = stream.recv_exact(buffer, BYTES).await;
            if let Err(error) = received {
                assert_eq!(error.kind(), io::ErrorKind::Interrupted);
                interruptions += 1;
            }
        }
        assert!(interruptions > 0 && buffer[..] == pattern(BYTES));
    };
    run(1, &[], serve, ask);
}
