//! URLs, responses however they are cut, and calls to a small server in the simulated world.

use super::*;
use flowstone_http::Parser;
use flowstone_runtime::sim::World;
use flowstone_runtime::{Buffer, Listener, local, sleep, spawn};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

const LIMITS: Limits = Limits { body_bytes: 10, time: Duration::from_secs(2) };
const CHUNKED: &str = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n\
                       2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\nLate: yes\r\n\r\n";

fn read(bytes: &[u8], piece: usize) -> Result<Response, HttpError> {
    let mut parser = Parser::new(LIMITS.body_bytes);
    let done = bytes.chunks(piece).find_map(|piece| parser.take(piece).transpose());
    done.unwrap_or_else(|| parser.end())
}

#[test]
fn urls_are_read_and_shown_without_their_query() {
    let url: Url = " HTTPS://[::1]:8443?key=secret#top".parse().unwrap();
    assert_eq!((url.address().to_string(), url.target()), ("[::1]:8443".into(), "/?key=secret"));
    assert_eq!(url.to_string(), "https://[::1]:8443/");
    assert_eq!("http://opa/v1".parse::<Url>().unwrap().address().port, 80);
    for (text, why) in [
        ("opa:8181/v1", InvalidUrl::Scheme),
        ("http://me:secret@opa/", InvalidUrl::User),
        ("http:///v1", InvalidUrl::Malformed),
        ("http://opa:99999", InvalidUrl::Port),
        ("http://opa/a\r\nb", InvalidUrl::Malformed),
        ("http://opa/\u{e4}", InvalidUrl::Malformed),
        ("http://:8181", InvalidUrl::Malformed),
        ("http://::1/", InvalidUrl::Malformed),
        ("http://opa:0", InvalidUrl::Port),
        ("ftp://opa", InvalidUrl::Scheme),
    ] {
        assert_eq!(text.parse::<Url>(), Err(why), "{text}");
    }
}

#[test]
fn no_proxy_has_domains_addresses_and_networks() {
    let list = "example.org, .lan,*.corp:9000 10.0.0.0/8,::1,fd00::/8,1.2.3.4/99";
    let is_direct =
        |host: &str| Proxy::is_bypassed(list, &format!("http://{host}").parse().unwrap());
    for host in [
        "example.org",
        "s3.Example.org:1",
        "a.lan",
        "a.corp:9000",
        "10.9.8.7",
        "[::1]",
        "[fd01::2]",
    ] {
        assert!(is_direct(host), "{host}");
    }
    for host in ["anexample.org", "a.corp", "11.0.0.1", "[::2]", "1.2.3.4"] {
        assert!(!is_direct(host), "{host}");
    }
}

#[test]
fn a_response_is_the_same_however_it_is_cut() {
    let sized = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
    for text in [CHUNKED, sized, "HTTP/1.0 200 OK\r\n\r\nhello"] {
        for piece in 1..=text.len() {
            let hello = Response { status: 200, body: b"hello".into() };
            assert_eq!(read(text.as_bytes(), piece), Ok(hello), "{piece}: {text}");
        }
    }
}

#[test]
fn a_cut_or_changed_response_keeps_the_limit() {
    for end in 0..CHUNKED.len() {
        assert!(matches!(read(&CHUNKED.as_bytes()[..end], 7), Err(HttpError::Lost(_))), "{end}");
        for byte in 0..=u8::MAX {
            let mut changed = CHUNKED.as_bytes().to_vec();
            changed[end] = byte;
            assert!(read(&changed, 9).map_or(0, |it| it.body.len()) <= LIMITS.body_bytes);
        }
    }
    for rest in [
        "Content-Length: 11\r\n\r\n",
        "Transfer-Encoding: chunked\r\n\r\nffffffffffff\r\n",
        "\r\nhello world",
    ] {
        let text = format!("HTTP/1.1 200 OK\r\n{rest}");
        assert_eq!(read(text.as_bytes(), 3), Err(HttpError::TooLarge(10)));
    }
    let endless = format!("HTTP/1.1 200 OK\r\nA: {}", "a".repeat(100_000));
    assert!(matches!(read(endless.as_bytes(), 16_000), Err(HttpError::Malformed(_))));
}

/// The server answers with the number of the connection. It closes each after two requests, and its third is silent. The
/// fourth is idle for too long.
#[test]
fn a_connection_is_kept_replaced_and_given_up() {
    let world = World::new(7);
    let server = world.machine("server");
    let client = world.machine("client");
    let address = SocketAddr::new(world.address(server), 8181);
    let requests = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&requests);
    world.spawn_on(server, async move {
        let listener = Listener::bind(address).await.unwrap();
        for number in 1..10 {
            let socket = listener.accept().await.unwrap();
            let seen = Rc::clone(&seen);
            spawn(async move {
                for _ in 0..2 {
                    let mut request = Buffer::with_capacity(4096);
                    while !request.ends_with(b"{}") {
                        let received;
                        (received, request) = socket.recv(request).await;
                        if !received.is_ok_and(|bytes| bytes > 0) {
                            return;
                        }
                    }
                    seen.borrow_mut().push(String::from_utf8_lossy(&request).into_owned());
                    if number == 3 {
                        sleep(Duration::from_mins(1)).await;
                    }
                    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}");
                    drop(socket.send(vec![response.into()]).await);
                }
            });
        }
    });
    let (done, outcome) = local::oneshot();
    world.spawn_on(client, async move {
        let at = |port| {
            let url = format!("http://{}:{port}/v1?a", address.ip());
            Endpoint::new(url.parse().unwrap(), None)
        };
        let endpoint = at(8181);
        let mut bodies = Vec::new();
        for pause_ms in [100, 100, 100, 100, 100, 100, 60_000] {
            sleep(Duration::from_millis(pause_ms)).await;
            let response = endpoint.post(&[("A", "b")], b"{}", LIMITS).await;
            bodies.push(response.map(|response| response.body[0]));
        }
        let bad = endpoint.get(&[("A", "b\r\nC: d")], LIMITS).await;
        drop(done.send((bodies, bad, at(1).get(&[], LIMITS).await)));
    });
    let (bodies, bad, nobody) = world.run(outcome).unwrap();
    let late = Err(HttpError::TimedOut(LIMITS.time));
    assert_eq!(bodies, [Ok(b'1'), Ok(b'1'), Ok(b'2'), Ok(b'2'), late, Ok(b'4'), Ok(b'5')]);
    assert_eq!(bad, Err(HttpError::Header("A".into())));
    assert!(matches!(nobody, Err(HttpError::Connect(_))), "{nobody:?}");
    let want = format!(
        "POST /v1?a HTTP/1.1\r\nHost: {address}\r\nUser-Agent: flowstone\r\nA: b\r\nContent-Length: 2\r\n\r\n{{}}"
    );
    assert_eq!(requests.borrow()[0], want);
}
