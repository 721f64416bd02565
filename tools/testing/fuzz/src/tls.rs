//! TLS records, during the handshake and after it. The keys are random, but they do not change the outcome.

use crate::bytes_in::Input;
use flowstone_tls::{ClientTls, Refusal, ServerTls, Session, Settings};
use flowstone_types::Timestamp;
use std::sync::LazyLock;

/// A piece with this type is not encrypted.
const RAW: u8 = 255;

static SIDES: LazyLock<[(ClientTls, ServerTls); 2]> = LazyLock::new(|| {
    let pem = include_str!("../../../../tls/tests/golden/stores/self-signed.pem");
    ["TLSv1.2", "TLSv1.3"].map(|version| {
        let value = |key: &str| match key {
            "ssl.keystore.location" => Some("pem".to_owned()),
            "ssl.enabled.protocols" => Some(version.to_owned()),
            _ => None,
        };
        let read = |_: &str| Ok(pem.replace("TEST KEY", "PRIVATE KEY").into_bytes());
        let clock = || Timestamp(1_800_000_000_000);
        let settings = Settings { value: &value, read: &read, revocation_lists: &[], clock };
        (
            ClientTls::new(&settings, pem).expect("valid"),
            ServerTls::new(&settings, "").expect("valid"),
        )
    })
});

/// Three bytes choose the version, the flights of the handshake, and the size of a receive. Each piece is a type and a content.
/// A refusal and close_notify are final, only encrypted records give data, and the answers to records are few.
pub(crate) fn records(data: &[u8]) {
    let mut input = Input(data);
    let (client, server) = input.one_of(&SIDES[..]);
    let mut from = client.connect("localhost").expect("a name");
    let mut to = server.accept();
    for _ in 0..input.byte() % 8 {
        to.receive(&outgoing(&mut from), &mut Vec::new()).expect("a handshake");
        std::mem::swap(&mut from, &mut to);
    }
    let step = 1 + usize::from(input.byte());
    let was_handshaking = to.is_handshaking();
    let mut refusal: Option<Refusal> = None;
    while let Some([kind, content @ ..]) = input.piece() {
        let is_sealed = *kind != RAW && from.send_record(*kind, content).is_ok();
        let tls = if is_sealed { outgoing(&mut from) } else { content.to_vec() };
        let may_give = is_sealed && refusal.is_none() && !to.is_closed();
        let mut plain = Vec::new();
        for piece in tls.chunks(step) {
            let outcome = to.receive(piece, &mut plain).err();
            assert!(refusal.is_none() || refusal == outcome);
            refusal = outcome;
        }
        assert!(plain.is_empty() || may_give && content.starts_with(&plain));
    }
    assert!(was_handshaking || outgoing(&mut to).len() <= 32, "one alert at most");
}

fn outgoing(session: &mut Session) -> Vec<u8> {
    let mut tls = Vec::new();
    session.take_outgoing(&mut tls);
    tls
}
