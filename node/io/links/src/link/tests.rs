//! Calls to a small server, in the simulated world.

use super::*;
use crate::Names;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{Buffer, Connection, Listener, sleep};
use flowstone_schema::{Message, Reader, schema};
use flowstone_wire::messages::ApiVersionsResponse;
use flowstone_wire::messages::api_versions_response::ApiVersion;
use flowstone_wire::{Api, ErrorCode, ReplyTo};
use std::net::IpAddr;

schema! {
    /// Asks for a number after a delay.
    message WaitRequest = 900, versions 0..=2, flexible 1 {
        /// The delay.
        millis: i64,
        /// The number.
        number: i32,
        /// A field of the latest version.
        latest: i32 [since(2)],
    }

    /// The number, and the version of the request.
    message WaitResponse = 900, versions 0..=2, flexible 1 {
        /// The number.
        number: i32,
        /// The version.
        version: i16,
    }
}

impl Request for WaitRequest {
    type Response = WaitResponse;
}

const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers one connection, as a peer that supports `WaitRequest` up to `highest`, and ApiVersions up to `api_versions`.
async fn serve(connection: Connection, highest: i16, api_versions: i16) {
    let read = async |bytes: usize| {
        let (read, buffer) = connection.recv_exact(Buffer::with_capacity(bytes), bytes).await;
        read.ok().map(|()| buffer.freeze())
    };
    while let Some(length) = read(4).await {
        let length = i32::from_be_bytes(length[..].try_into().unwrap());
        let Some(frame) = read(length as usize).await else { return };
        let mut reader = Reader::new(&frame);
        let key = i16::from_be_bytes(reader.array().unwrap());
        let version = i16::from_be_bytes(reader.array().unwrap());
        let mut out = vec![0; 4];
        out.extend(reader.array::<4>().unwrap());
        let client_id = i16::from_be_bytes(reader.array().unwrap());
        assert_eq!(reader.take(client_id as usize).unwrap(), b"node-1");
        if key == Api::ApiVersions as i16 {
            let known = version <= api_versions;
            let wait = ApiVersion::default().with_api_key(900).with_max_version(highest);
            let response = ApiVersionsResponse::default()
                .with_error_code(if known { 0 } else { ErrorCode::UnsupportedVersion as i16 })
                .with_api_keys(if known { vec![wait] } else { Vec::new() });
            let version = if known { version } else { 0 };
            let mut parts = Vec::new();
            let reply = ReplyTo { api: Api::ApiVersions, version, correlation_id: 0 };
            reply.encode(&response.into(), &mut parts).unwrap();
            out.extend(&parts.concat()[8..]);
        } else {
            if version >= 1 {
                assert_eq!(reader.array(), Ok([0]));
                out.push(0);
            }
            let request = WaitRequest::decode_from(version, &mut reader).unwrap();
            sleep(Duration::from_millis(request.millis as u64)).await;
            let response =
                WaitResponse { number: request.number, version, ..WaitResponse::default() };
            response.encode(version, &mut out).unwrap();
        }
        let length = out.len() as i32 - 4;
        out[..4].copy_from_slice(&length.to_be_bytes());
        if connection.send(vec![out.into()]).await.is_err() {
            return;
        }
    }
}

/// Runs `ask` with a link to such a peer.
fn run<T: 'static, F: Future<Output = T> + 'static>(
    highest: i16,
    api_versions: i16,
    ask: impl FnOnce(Link) -> F + 'static,
) -> T {
    let world = World::new(7);
    let server = world.machine("server");
    let client = world.machine("client");
    let address = SocketAddr::new(world.address(server), 9093);
    let (done, outcome) = oneshot();
    world.spawn_on(server, async move {
        let listener = Listener::bind(address).await.unwrap();
        loop {
            spawn(serve(listener.accept().await.unwrap(), highest, api_versions));
        }
    });
    world.spawn_on(client, async move {
        sleep(Duration::from_millis(1)).await;
        let to = Address { host: address.ip().to_string(), port: address.port() };
        drop(done.send(ask(Link::new(to, "node-1", &Security::default())).await));
    });
    world.run(outcome).unwrap()
}

fn wait(millis: i64, number: i32) -> WaitRequest {
    WaitRequest { millis, number, ..WaitRequest::default() }
}

#[test]
fn each_call_gets_its_own_answer() {
    run(9, 4, |link| async move {
        let (done, all) = oneshot();
        let left = Rc::new(Cell::new(10));
        let done = Rc::new(RefCell::new(Some(done)));
        for number in 0..10 {
            let link = link.clone();
            let left = Rc::clone(&left);
            let done = Rc::clone(&done);
            spawn(async move {
                let answer = link.call(&wait(5, number), TIMEOUT).await.unwrap();
                assert_eq!((answer.number, answer.version), (number, 2));
                left.set(left.get() - 1);
                if left.get() == 0 {
                    let _ = done.borrow_mut().take().unwrap().send(());
                }
            });
        }
        all.await.unwrap();
    });
}

#[test]
fn a_late_answer_costs_the_connection_and_nothing_else() {
    run(9, 4, |link| async move {
        let late = link.call(&wait(5000, 1), TIMEOUT).await;
        assert!(matches!(late, Err(CallError::TimedOut { .. })));
        assert_eq!(link.call(&wait(0, 2), TIMEOUT).await.unwrap().number, 2);
        link.close("a test");
        assert_eq!(link.call(&wait(0, 3), TIMEOUT).await.unwrap().number, 3);
    });
}

#[test]
fn what_no_common_version_can_say_is_not_sent() {
    let latest = || WaitRequest { latest: 1, ..wait(0, 1) };
    let refused = run(1, 4, move |link| async move { link.call(&latest(), TIMEOUT).await });
    assert!(matches!(refused, Err(CallError::Unsupported { .. })), "{refused:?}");
    let refused = run(-1, 4, |link| async move { link.call(&wait(0, 1), TIMEOUT).await });
    assert!(matches!(refused, Err(CallError::Unsupported { .. })), "{refused:?}");
}

/// KIP-511.
#[test]
fn a_peer_with_older_api_versions_is_asked_again() {
    let answer = run(0, 0, |link| async move { link.call(&wait(0, 1), TIMEOUT).await });
    assert_eq!(answer.unwrap().version, 0);
}

#[test]
fn a_peer_that_is_away_is_an_error() {
    let world = World::new(7);
    let client = world.machine("client");
    let host = world.address(client).to_string();
    let (done, outcome) = oneshot();
    world.spawn_on(client, async move {
        let link = Link::new(Address { host, port: 1 }, "node-1", &Security::default());
        let answer = link.call(&wait(0, 1), TIMEOUT).await.map(|answer| answer.number);
        assert!(link.is_refused());
        drop(done.send(answer));
    });
    let refused = world.run(outcome).unwrap();
    assert!(matches!(refused, Err(CallError::Disconnected { .. })), "{refused:?}");
}

#[test]
fn an_attempt_to_connect_ends_before_a_call_with_a_long_timeout() {
    let world = World::new(7);
    let server = world.machine("server");
    let client = world.machine("client");
    let host = world.address(server).to_string();
    world.power_loss(server);
    let (done, outcome) = oneshot();
    world.spawn_on(client, async move {
        let link = Link::new(Address { host, port: 1 }, "node-1", &Security::default());
        drop(done.send(link.connect(Duration::from_secs(11)).await));
    });
    let result = world.run(outcome).unwrap();
    assert!(matches!(result, Err(CallError::Disconnected { .. })), "{result:?}");
}

/// The kernel alone would send its next SYN after 3 s and after 7 s.
#[test]
fn an_attempt_to_connect_finds_its_peer_within_a_second_after_a_cut() {
    for (cut_ms, connected_after_s) in [(1_200, 2), (3_200, 4), (8_200, 9)] {
        let world = World::new(7);
        let server = world.machine("server");
        let client = world.machine("client");
        let address = SocketAddr::new(world.address(server), 9093);
        world.spawn_on(server, async move {
            let listener = Listener::bind(address).await.unwrap();
            loop {
                spawn(serve(listener.accept().await.unwrap(), 9, 4));
            }
        });
        world.cut(client, server);
        let (done, outcome) = oneshot();
        world.spawn_on(client, async move {
            let to = Address { host: address.ip().to_string(), port: address.port() };
            let link = Link::new(to, "node-1", &Security::default());
            let began = now();
            link.connect(Duration::from_secs(30)).await.unwrap();
            _ = done.send(now().since(began).as_secs());
        });
        world.run_for(Duration::from_millis(cut_ms));
        world.heal(client, server);
        assert_eq!(world.run(outcome), Some(connected_after_s));
    }
}

/// Callers give up while a lookup takes long. Once it has ended, only the attempt that somebody waits for connects.
#[test]
fn an_attempt_that_was_given_up_does_not_connect() {
    let world = World::new(7);
    let server = world.machine("server");
    let client = world.machine("client");
    let address = SocketAddr::new(world.address(server), 9093);
    let accepted = Rc::new(Cell::new(0));
    let count = Rc::clone(&accepted);
    world.spawn_on(server, async move {
        let listener = Listener::bind(address).await.unwrap();
        loop {
            let connection = listener.accept().await.unwrap();
            count.set(count.get() + 1);
            spawn(serve(connection, 9, 4));
        }
    });
    let (done, outcome) = oneshot();
    world.spawn_on(client, async move {
        sleep(Duration::from_millis(1)).await;
        let to = Address { host: address.ip().to_string(), port: address.port() };
        let link = Link::new(to, "node-1", &Security::default());
        for _ in 0..5 {
            let given_up = link.call(&wait(0, 1), Duration::ZERO).await;
            assert!(matches!(given_up, Err(CallError::TimedOut { .. })));
        }
        let answer = link.call(&wait(0, 2), TIMEOUT).await;
        sleep(Duration::from_secs(1)).await;
        let _ = done.send(answer.unwrap().number);
    });
    assert_eq!(world.run(outcome), Some(2));
    assert_eq!(accepted.get(), 1);
}

const PEER: &str = "peer.test";

/// Two servers, and the name [`PEER`], which has the address of the first. Each answers in the version of its index.
struct Peers {
    control: Control,
    servers: [MachineId; 2],
    client: MachineId,
    names: Names,
}

impl Peers {
    fn play(story: impl AsyncFnOnce(Self) + 'static) {
        let world = World::new(7);
        let servers = [0, 1].map(|version| {
            let server = world.machine("server");
            let address = SocketAddr::new(world.address(server), 9093);
            world.spawn_on(server, async move {
                let listener = Listener::bind(address).await.unwrap();
                loop {
                    spawn(serve(listener.accept().await.unwrap(), version, 4));
                }
            });
            server
        });
        let client = world.machine("client");
        let peers = Self { control: world.control(), servers, client, names: Names::default() };
        peers.name(&[0]);
        let (done, ended) = oneshot();
        world.spawn_on(client, async move {
            sleep(Duration::from_millis(1)).await;
            story(peers).await;
            let _ = done.send(());
        });
        world.run(ended).unwrap();
    }

    /// Gives the name the addresses of these servers.
    fn name(&self, servers: &[usize]) {
        let addresses: Vec<IpAddr> =
            servers.iter().map(|at| self.control.address(self.servers[*at])).collect();
        self.control.set_name(PEER, &addresses);
    }

    /// A link of another shard of the same node.
    fn link(&self) -> Link {
        let security = Security::default();
        security.share_names(&self.names);
        Link::new(Address { host: PEER.to_owned(), port: 9093 }, "node-1", &security)
    }
}

/// The index of the server that answers.
async fn server_of(link: &Link) -> Option<i16> {
    link.call(&wait(0, 1), TIMEOUT).await.ok().map(|answer| answer.version)
}

#[test]
fn a_link_leaves_its_last_address_once_a_slow_lookup_ends() {
    Peers::play(async |peers| {
        let link = peers.link();
        assert_eq!(server_of(&link).await, Some(0));
        link.close("the peer restarts");
        peers.name(&[1]);
        peers.control.set_lookup_latency(Duration::from_millis(150));
        assert_eq!(server_of(&link).await, Some(0), "the lookup still runs");
        sleep(Duration::from_millis(60)).await;
        assert_eq!(server_of(&link).await, Some(1));
    });
}

#[test]
fn an_attempt_to_connect_does_not_wait_for_an_address_that_the_name_has_lost() {
    Peers::play(async |peers| {
        assert_eq!(server_of(&peers.link()).await, Some(0));
        peers.control.power_loss(peers.servers[0]);
        peers.name(&[1]);
        peers.control.set_lookup_latency(Duration::from_millis(150));
        let link = peers.link();
        let began = now();
        while server_of(&link).await.is_none() {}
        assert!(now().since(began) < Duration::from_millis(300));
    });
}

#[test]
fn idle_links_share_their_lookups_and_close_when_the_name_moves() {
    Peers::play(async |peers| {
        let links: Vec<_> = (0..20).map(|_| peers.link()).collect();
        for link in &links {
            assert_eq!(server_of(link).await, Some(0));
            sleep(Duration::from_millis(370)).await;
        }
        sleep(Duration::from_mins(1)).await;
        let before = peers.control.lookups();
        peers.name(&[1, 0]);
        sleep(Duration::from_secs(100)).await;
        assert!(peers.control.lookups() - before <= 11);
        assert_eq!(peers.control.open_handles(peers.servers[0]).1, links.len());
        peers.name(&[1]);
        sleep(Duration::from_secs(21)).await;
        assert_eq!(peers.control.open_handles(peers.servers[0]).1, 0);
        assert_eq!(server_of(&links[0]).await, Some(1));
    });
}

#[test]
fn a_new_link_takes_the_address_of_the_others_while_the_name_server_is_silent() {
    Peers::play(async |peers| {
        let open = peers.link();
        assert_eq!(server_of(&open).await, Some(0));
        peers.name(&[]);
        peers.control.set_lookup_latency(Duration::from_secs(20));
        for _ in 0..10 {
            assert_eq!(server_of(&peers.link()).await, Some(0));
            assert!(deadline(now().after(Duration::from_secs(7)), open.lost()).await.is_none());
        }
    });
}

#[test]
fn the_address_that_worked_is_tried_first() {
    Peers::play(async |peers| {
        peers.name(&[1, 0]);
        peers.control.cut(peers.client, peers.servers[1]);
        let link = peers.link();
        assert_eq!(server_of(&link).await, Some(0));
        peers.control.heal(peers.client, peers.servers[1]);
        for _ in 0..3 {
            link.close("a test");
            assert_eq!(server_of(&link).await, Some(0));
        }
    });
}

#[test]
fn the_first_call_reaches_the_only_address_that_is_served() {
    Peers::play(async |peers| {
        peers.control.cut(peers.client, peers.servers[1]);
        let machines = [peers.servers[0], peers.servers[1], peers.client];
        let [served, silent, refusing] = machines.map(|it| peers.control.address(it));
        let mut addresses = [served, silent, refusing];
        for _ in 0..addresses.len() {
            peers.control.set_name(PEER, &addresses);
            assert_eq!(server_of(&peers.link()).await, Some(0), "{addresses:?}");
            addresses.rotate_left(1);
        }
    });
}
