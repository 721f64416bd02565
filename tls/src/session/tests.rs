//! Our records against those of rustls, and against a peer that breaks the rules.

use super::record::{ALERT, DATA, HANDSHAKE};
use super::*;
use crate::settings::java_name;
use crate::settings::tests::{configs, with};
use crate::{ClientTls, ServerTls, crypto};
use rustls::client::Resumption;
use rustls::{ClientConnection, Connection, HandshakeKind, ServerConnection};
use std::io::Read;

const TLS13: &str = "TLS_AES_256_GCM_SHA384";
const TLS12: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";

fn sides(suite: &str) -> (ClientTls, ServerTls) {
    let values = [
        ("ssl.keystore.location", "self-signed.pem"),
        ("ssl.truststore.location", "self-signed.pem"),
        ("ssl.enabled.protocols", if suite.contains("WITH") { "TLSv1.2" } else { "TLSv1.3" }),
        ("ssl.cipher.suites", suite),
    ];
    with(&values, |it| (ClientTls::new(it, "").unwrap(), ServerTls::new(it, "").unwrap()))
}

/// Our client with a server of rustls, and the reverse.
fn mixed_pairs(suite: &str) -> [(Session, Connection); 2] {
    let (client, server) = sides(suite);
    let (of_client, of_server) = configs(&client, &server);
    let theirs = ClientConnection::new(of_client, "localhost".try_into().unwrap());
    [
        (client.connect("localhost").unwrap(), ServerConnection::new(of_server).unwrap().into()),
        (server.accept(), theirs.unwrap().into()),
    ]
}

/// Carries all bytes, to our side in pieces. Returns the data that our side got, and the data that rustls got.
fn exchange(ours: &mut Session, theirs: &mut Connection, piece: usize) -> [Vec<u8>; 2] {
    let [mut to_ours, mut to_theirs] = [Vec::new(), Vec::new()];
    while theirs.wants_write() || !ours.outgoing.is_empty() {
        let mut tls = take(&mut ours.outgoing);
        let mut unread = &tls[..];
        while !unread.is_empty() {
            theirs.read_tls(&mut unread).unwrap();
            theirs.process_new_packets().unwrap();
            let _ = theirs.reader().read_to_end(&mut to_theirs); // It ends with `WouldBlock`.
        }
        tls.clear();
        theirs.write_tls(&mut tls).unwrap();
        tls.chunks(piece).for_each(|piece| ours.receive(piece, &mut to_ours).unwrap());
    }
    [to_ours, to_theirs]
}

fn check_both_ways(ours: &mut Session, theirs: &mut Connection, bytes: usize) {
    let data: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
    let (first, second) = data.split_at(bytes / 3);
    ours.send(&[first, &[], second].map(IoSlice::new)).unwrap();
    theirs.writer().write_all(&data).unwrap();
    assert!(exchange(ours, theirs, 1 + bytes / 7).iter().all(|got| *got == data), "{bytes} bytes");
}

#[test]
fn rustls_understands_each_cipher_suite_to_the_end() {
    let suites = crypto::provider().cipher_suites.into_iter().map(java_name);
    for suite in suites.filter(|suite| !suite.contains("RSA")) {
        for piece in [1, usize::MAX] {
            for (mut ours, mut theirs) in mixed_pairs(&suite) {
                theirs.writer().write_all(b"right behind the handshake").unwrap();
                assert_eq!(
                    exchange(&mut ours, &mut theirs, piece)[0],
                    b"right behind the handshake"
                );
                for bytes in [0, 1, 16_384, 16_385, 50_000] {
                    check_both_ways(&mut ours, &mut theirs, bytes);
                }
                assert_eq!(ours.partial.capacity() + ours.outgoing.capacity(), 0, "it is idle");
                ours.close();
                theirs.send_close_notify();
                exchange(&mut ours, &mut theirs, piece);
                assert!(
                    ours.is_closed() && theirs.process_new_packets().unwrap().peer_has_closed()
                );
            }
        }
    }
}

/// RFC 8446, sections 4.6.3 and 5.5.
#[test]
fn keys_change_on_request_and_at_their_limit() {
    /// Whether a key update comes before the next data.
    fn updates(ours: &mut Session, theirs: &mut Connection) -> bool {
        ours.send(&[IoSlice::new(b"x")]).unwrap();
        let has_two_records = ours.outgoing.len() > record_bytes(&ours.outgoing);
        theirs.writer().write_all(b"y").unwrap();
        assert_eq!(exchange(ours, theirs, 3), [b"y", b"x"]);
        has_two_records
    }
    for (mut ours, mut theirs) in mixed_pairs(TLS13) {
        exchange(&mut ours, &mut theirs, 100);
        theirs.refresh_traffic_keys().unwrap();
        exchange(&mut ours, &mut theirs, 100);
        assert!(updates(&mut ours, &mut theirs) && !updates(&mut ours, &mut theirs));
        assert!(replace(&mut ours.stage.traffic().unwrap().records_max, 3) <= 1 << 24);
        for _ in 0..40 {
            assert!(updates(&mut ours, &mut theirs) && !updates(&mut ours, &mut theirs));
        }
        check_both_ways(&mut ours, &mut theirs, 50_000);
    }
}

#[test]
fn a_connection_with_tls_1_2_ends_before_its_limit_of_records() {
    for suite in [TLS12, TLS13] {
        let mut ours = connected(suite).1;
        assert!(!ours.is_expiring());
        assert!(replace(&mut ours.stage.traffic().unwrap().records_max, 100) <= 1 << 24);
        assert_eq!(ours.is_expiring(), suite == TLS12);
        let sent = (0..200).take_while(|_| ours.send(&[IoSlice::new(b"x")]).is_ok()).count();
        // The first record of TLS 1.2 has ended the handshake, and the last one is for close_notify.
        assert_eq!(sent, if suite == TLS12 { 98 } else { 200 });
    }
}

#[test]
fn a_client_resumes_its_session() {
    for suite in [TLS12, TLS13] {
        let (client, server) = sides(suite);
        let mut config = configs(&client, &server).0;
        Arc::make_mut(&mut config).resumption = Resumption::default();
        for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let theirs =
                ClientConnection::new(Arc::clone(&config), "localhost".try_into().unwrap());
            let mut ours = server.accept();
            let mut theirs = Connection::from(theirs.unwrap());
            exchange(&mut ours, &mut theirs, 100);
            assert_eq!(theirs.handshake_kind(), Some(kind));
            check_both_ways(&mut ours, &mut theirs, 100);
        }
    }
}

#[test]
fn a_handshake_and_its_tickets_may_come_in_small_records() {
    for suite in [TLS12, TLS13] {
        let (client, server) = sides(suite);
        let mut config = configs(&client, &server).1;
        Arc::make_mut(&mut config).max_fragment_size = Some(40);
        let mut ours = client.connect("localhost").unwrap();
        let mut theirs = Connection::from(ServerConnection::new(config).unwrap());
        exchange(&mut ours, &mut theirs, 7);
        check_both_ways(&mut ours, &mut theirs, 100);
    }
}

fn carry(from: &mut Session, to: &mut Session) -> Result<Vec<u8>, Refusal> {
    let mut plain = Vec::new();
    to.receive(&take(&mut from.outgoing), &mut plain).map(|()| plain)
}

fn connected(suite: &str) -> (Session, Session) {
    let (client, server) = sides(suite);
    let mut client = client.connect("localhost").unwrap();
    let mut server = server.accept();
    for _ in 0..2 {
        carry(&mut client, &mut server).unwrap();
        carry(&mut server, &mut client).unwrap();
    }
    (client, server)
}

/// Sends records to a server. `wanted` is the data that the server gets, or the alert that ends the connection.
fn check(suite: &str, records: &[(u8, &[u8])], wanted: Result<&str, &str>) {
    let (mut client, mut server) = connected(suite);
    for (kind, content) in records {
        client.send_record(*kind, content).unwrap();
    }
    let got = carry(&mut client, &mut server);
    let told = carry(&mut server, &mut client);
    assert_eq!(server.send(&[IoSlice::new(b"x")]).is_ok(), wanted.is_ok());
    assert_eq!(told.and(got), wanted.map(Vec::from).map_err(|alert| Refusal::Ended(alert.into())));
}

#[test]
fn records_against_the_rules_end_the_connection_with_an_alert() {
    let unexpected = Err("UnexpectedMessage");
    let data = (DATA, &b"a"[..]);
    for suite in [TLS12, TLS13] {
        check(suite, &[(DATA, &[]), data, (ALERT, &[1, 90]), (ALERT, &[1, 0]), data], Ok("a"));
        check(suite, &[(ALERT, &[2, 80]), data], Err("InternalError"));
        check(suite, &[(ALERT, &[1])], Err("DecodeError"));
        check(suite, &[(DATA, &b""[..]); 33], unexpected);
        check(suite, &[(20, &[1])], unexpected);
        check(suite, &[(0, &[])], unexpected);
        check(suite, &[(HANDSHAKE, &[])], unexpected);
        check(suite, &[(HANDSHAKE, &[24]), data], unexpected);
        check(suite, &[(HANDSHAKE, &[4, 0, 0, 0])], unexpected);
        for bytes in [16_385, 20_000] {
            check(suite, &[(DATA, &vec![1; bytes])], Err("RecordOverflow"));
        }
    }
    check(TLS13, &[(0, &[b'a', DATA, 0, 0])], Ok("a")); // With padding.
    check(TLS13, &[(HANDSHAKE, &[24, 0, 0, 1, 2])], Err("IllegalParameter"));
    check(TLS13, &[(HANDSHAKE, &[24, 0, 0, 2, 0, 0])], Err("DecodeError"));
    check(TLS13, &[(HANDSHAKE, &[24, 0, 0, 1, 0, 24])], unexpected);
    check(TLS13, &[(HANDSHAKE, &[24, 0]), (HANDSHAKE, &[0, 1, 0]), data], Err("BadRecordMac"));
    check(TLS12, &[(HANDSHAKE, &[24, 0, 0, 1, 0])], unexpected);
    let hello = (HANDSHAKE, &[1, 0, 0, 2, 3, 3][..]);
    check(TLS12, &[hello], Err("NoRenegotiation"));
    check(TLS13, &[hello], unexpected);
}

#[test]
fn a_changed_or_repeated_record_gives_no_data() {
    for suite in [TLS12, TLS13] {
        for at in 0..=30 {
            let (mut client, mut server) = connected(suite);
            client.send(&[IoSlice::new(b"x")]).unwrap();
            let mut record = take(&mut client.outgoing);
            let mut plain = Vec::new();
            if at < record.len() {
                record[at] ^= 1;
            }
            assert!(server.receive(&record.repeat(20), &mut plain).is_err());
            assert_eq!(plain.len(), usize::from(at >= record.len()), "byte {at}");
        }
    }
}
