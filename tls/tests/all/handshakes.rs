//! Handshakes with stores that keytool and openssl made (`golden/stores/make.sh`).

use crate::common::{NOW, client, pem, server, server_on_host, server_with_lists, set_clock, talk};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_tls::{
    ClientTls, OtherNames, Refusal, ServerTls, Session, Settings, SettingsError, StoreError, fips,
};
use flowstone_types::Timestamp;
use std::io::IoSlice;

/// The FIPS build gets the same key as PEM.
const BROKER: [(&str, &str); 3] = [
    ("keystore.location", if fips::IS_BUILD { "rsa.pem" } else { "rsa-jks" }),
    ("keystore.password", "store-secret"),
    ("key.password", "key-secret"),
];

fn store(file: &str) -> [(&str, &str); 2] {
    [("keystore.location", file), ("keystore.password", "store-secret")]
}

const TRUST: [(&str, &str); 3] = [
    ("client.auth", "required"),
    ("truststore.location", if fips::IS_BUILD { "ca.pem" } else { "trust-jks" }),
    ("truststore.password", "trust-secret"),
];

fn handshake(
    server: &ServerTls,
    client: &ClientTls,
    host: &str,
) -> (Session, Session, [Option<Refusal>; 2]) {
    let mut client = client.connect(host).unwrap();
    let mut server = server.accept();
    let errors = talk(&mut client, &mut server);
    (client, server, errors)
}

#[test]
#[cfg(feature = "ring")]
fn keystores_of_every_type_open() {
    let from = [
        ("rsa-jks", Some("key-secret")),
        ("ec-jks", None),
        ("ec-pkcs12", None),
        ("java8-pkcs12", None),
    ];
    for (file, key_password) in from {
        let mut properties = store(file).to_vec();
        properties.extend(key_password.map(|password| ("key.password", password)));
        let tls = server(&properties).unwrap_or_else(|error| panic!("{file}: {error}"));
        assert!(tls.warnings.is_empty(), "{file}: {:?}", tls.warnings);
        assert!(tls.certificate_ends > NOW, "{file}");
        for (host, trust) in [
            ("localhost", "trust-jks"),
            ("127.0.0.1", "trust-pkcs12"),
            ("localhost", "trust-openssl-pkcs12"),
            ("localhost", "trust.pem"),
            ("localhost", "ca.pem"),
            ("localhost", file),
        ] {
            let password = if trust == file { "store-secret" } else { "trust-secret" };
            let trust = [("truststore.location", trust), ("truststore.password", password)];
            let (client, server, errors) = handshake(&tls, &client(&trust).unwrap(), host);
            assert_eq!(errors, [None, None], "{file}, {trust:?}");
            assert!(!client.is_handshaking() && !server.is_handshaking());
            assert_eq!(client.peer_subject().unwrap(), "CN=localhost,OU=Brokers,O=Acme");
            assert_eq!(server.peer_subject(), None);
            assert_eq!(client.agreed().unwrap().protocol, "TLSv1.3");
        }
    }
}

/// Its lengths and strings are those of BER. It has many iterations, so it is opened once.
#[test]
#[cfg(feature = "ring")]
fn the_keystore_of_bouncy_castle_opens() {
    let tls = server(&store("bouncycastle-pkcs12")).unwrap();
    assert_eq!(handshake(&tls, &client(&[]).unwrap(), "localhost").2, [None, None]);
}

#[test]
fn clients_have_the_subject_of_their_certificate() {
    let tls = server(&[BROKER, TRUST].concat()).unwrap();
    let inline = pem("client.pem").replace('\n', " ");
    for identity in [
        vec![("keystore.type", "PEM"), ("keystore.location", "client.pem")],
        vec![("keystore.location", "client-encrypted.pem"), ("key.password", "key-secret")],
        vec![("keystore.location", "client-sec1.pem")],
        store(if fips::IS_BUILD { "client.pem" } else { "client-pkcs12" }).to_vec(),
        vec![("keystore.key", inline.as_str()), ("keystore.certificate.chain", inline.as_str())],
    ] {
        let (_, server, errors) = handshake(&tls, &client(&identity).unwrap(), "localhost");
        assert_eq!(errors, [None, None], "{identity:?}");
        assert_eq!(server.peer_subject().unwrap(), r"CN=reader,OU=Data,O=Acme\, Inc");
    }
}

/// As in Java, which then trusts the CAs of the JVM.
#[test]
fn without_a_truststore_the_cas_of_the_host_count() {
    let required = [&BROKER[..], &[("client.auth", "required")]].concat();
    let tls = server_on_host(&required, &pem("ca.pem")).unwrap();
    assert!(
        tls.warnings[0].starts_with("ssl.truststore.location is not set"),
        "{:?}",
        tls.warnings
    );
    let reason = |file| {
        let client = client(&[("keystore.location", file)]).unwrap();
        handshake(&tls, &client, "localhost").2[1].clone()
    };
    assert_eq!(reason("client.pem"), None);
    assert_eq!(reason("expired.pem"), Some(Refusal::Expired));
}

/// Both sides are told why.
#[test]
fn clients_are_refused_with_a_reason() {
    let lists = [pem("revoked-list.pem").into_bytes()];
    let tls = server_with_lists(&[BROKER, TRUST].concat(), &lists).unwrap();
    let refused = |identity: &[(&str, &str)]| {
        let (_, _, [told, reason]) = handshake(&tls, &client(identity).unwrap(), "localhost");
        assert!(told.is_some(), "the client knows: {reason:?}");
        reason.unwrap()
    };
    assert_eq!(refused(&[]), Refusal::NoCertificate);
    assert_eq!(refused(&[("keystore.location", "expired.pem")]), Refusal::Expired);
    assert_eq!(refused(&[("keystore.location", "revoked.pem")]), Refusal::Revoked);
    assert_eq!(refused(&[("keystore.location", "self-signed.pem")]), Refusal::UnknownIssuer);
    let (_, accepted, errors) =
        handshake(&tls, &client(&[("keystore.location", "client.pem")]).unwrap(), "localhost");
    assert_eq!(errors, [None, None]);
    assert!(accepted.peer_subject().is_some());

    let requested = [BROKER.as_slice(), &[("client.auth", "requested")], &TRUST[1..]].concat();
    let tls = server(&requested).unwrap();
    let (_, accepted, errors) = handshake(&tls, &client(&[]).unwrap(), "localhost");
    assert_eq!((errors, accepted.peer_subject()), ([None, None], None));
    let expired = client(&[("keystore.location", "expired.pem")]).unwrap();
    assert_eq!(handshake(&tls, &expired, "localhost").2[1], Some(Refusal::Expired));
}

/// The client's own certificate is in order each time.
#[test]
fn revocation_lists_must_be_there_and_new() {
    let check = |list: &str| {
        let lists = [pem(list).into_bytes()];
        let tls = server_with_lists(&[BROKER, TRUST].concat(), &lists).unwrap();
        let days = (tls.list_ends.unwrap().0 - NOW.0) / (24 * 3_600_000);
        assert!((300..400).contains(&days), "{days}");
        let client = client(&[("keystore.location", "client.pem")]).unwrap();
        handshake(&tls, &client, "localhost").2[1].clone()
    };
    assert_eq!(check("revoked-list.pem"), None);
    assert_eq!(check("other-list.pem"), Some(Refusal::NoRevocationList));
    set_clock(Timestamp(NOW.0 + 400 * 24 * 3_600_000));
    assert_eq!(check("revoked-list.pem"), Some(Refusal::RevocationListExpired));
    let error = server_with_lists(&[BROKER, TRUST].concat(), &[b"# none".to_vec()]).unwrap_err();
    assert!(error.to_string().starts_with("revocation list: "), "{error}");
}

#[test]
fn the_clock_decides_about_certificates() {
    let tls = server(&BROKER).unwrap();
    let client = client(&[]).unwrap();
    set_clock(Timestamp(0));
    assert_eq!(handshake(&tls, &client, "localhost").2[0], Some(Refusal::NotValidYet));
    set_clock(Timestamp(tls.certificate_ends.0 + 1000));
    assert_eq!(handshake(&tls, &client, "localhost").2[0], Some(Refusal::Expired));
    set_clock(Timestamp(tls.certificate_ends.0 - 1000));
    assert_eq!(handshake(&tls, &client, "localhost").2, [None, None]);
}

#[test]
fn servers_are_refused_with_a_reason() {
    let tls = server(&BROKER).unwrap();
    let wrong = handshake(&tls, &client(&[]).unwrap(), "broker.example.com").2;
    assert_eq!(wrong[0], Some(Refusal::WrongName("broker.example.com".into())));
    assert!(matches!(&wrong[1], Some(Refusal::NotTrusted(_))), "{wrong:?}");
    let any_name = client(&[("endpoint.identification.algorithm", "")]).unwrap();
    assert_eq!(handshake(&tls, &any_name, "broker.example.com").2, [None, None]);

    let stranger =
        [("truststore.location", "self-signed.pem"), ("endpoint.identification.algorithm", "")];
    let [refused, told] = handshake(&tls, &client(&stranger).unwrap(), "localhost").2;
    assert_eq!(refused, Some(Refusal::UnknownIssuer));
    assert!(matches!(&told, Some(Refusal::NotTrusted(_))), "{told:?}");
}

/// A truststore may have the certificates of clients instead of their CA. Such a client cannot make certificates for
/// others (Java's `jdk.security.allowNonCaAnchor` is off too).
#[test]
fn only_a_ca_signs_certificates() {
    let alone = [("client.auth", "required"), ("truststore.location", "client.pem")];
    let both = [pem("client.pem"), pem("ca.pem")].concat();
    let with_ca = [("client.auth", "required"), ("truststore.certificates", both.as_str())];
    for trust in [alone, with_ca] {
        let tls = server(&[&BROKER[..], &trust].concat()).unwrap();
        let reason = |file| {
            let client = client(&[("keystore.location", file)]).unwrap();
            handshake(&tls, &client, "localhost").2[1].clone()
        };
        assert_eq!(reason("client.pem"), None);
        assert_eq!(reason("forged.pem"), Some(Refusal::UnknownIssuer));
    }
}

/// The instructions of Kafka 2.4 make such certificates, and Java accepts them.
#[test]
fn certificates_of_version_1_are_checked_too() {
    let old = [("keystore.location", "version-1.pem")];
    for version in ["TLSv1.2", "TLSv1.3"] {
        let only = [("enabled.protocols", version)];
        let tls = server(&[&old[..], &TRUST, &only].concat()).unwrap();
        let old = client(&old).unwrap();
        let (client, accepted, errors) = handshake(&tls, &old, "old");
        assert_eq!(errors, [None, None], "{version}");
        assert_eq!(client.peer_subject().unwrap(), "CN=old");
        assert_eq!(accepted.peer_subject().unwrap(), "CN=old");
        let wrong = handshake(&tls, &old, "other").2[0].clone();
        assert_eq!(wrong, Some(Refusal::WrongName("other".into())));
    }

    let reason = |trust: &str, identity: &str| {
        let trust = [("client.auth", "required"), ("truststore.location", trust)];
        let tls = server(&[&BROKER[..], &trust].concat()).unwrap();
        let pem = [("keystore.key", identity), ("keystore.certificate.chain", identity)];
        handshake(&tls, &client(&pem).unwrap(), "localhost").2[1].clone()
    };
    let known = pem("version-1.pem");
    assert_eq!(reason("ca.pem", &known), None);
    assert_eq!(reason("self-signed.pem", &known), Some(Refusal::UnknownIssuer));
    assert_eq!(reason("client.pem", &known), Some(Refusal::UnknownIssuer));

    // The same certificate with another name, so that its signature is wrong.
    let (certificate, key) = known.split_once("-----END CERTIFICATE-----").unwrap();
    let digits: String = certificate.lines().skip(1).collect();
    let mut changed = STANDARD.decode(digits).unwrap();
    let name = changed.windows(3).position(|part| part == b"old").unwrap();
    changed[name..name + 3].copy_from_slice(b"top");
    let changed = STANDARD.encode(changed);
    let changed = format!("-----BEGIN CERTIFICATE-----{changed}-----END CERTIFICATE-----{key}");
    assert_eq!(reason("ca.pem", &changed), Some(Refusal::UnknownIssuer));

    let tls = server(&old).unwrap();
    set_clock(Timestamp(tls.certificate_ends.0 + 1000));
    assert_eq!(handshake(&tls, &client(&[]).unwrap(), "old").2[0], Some(Refusal::Expired));
}

/// One broker with `openssl req -x509`: its certificate is its own CA, and the truststore has just that. It has no
/// alternative names either.
#[test]
fn a_self_signed_certificate_is_trusted_if_it_is_in_the_truststore() {
    let tls = server(&[("keystore.location", "self-signed.pem")]).unwrap();
    let client = client(&[("truststore.location", "self-signed.pem")]).unwrap();
    assert_eq!(handshake(&tls, &client, "localhost").2, [None, None]);
    let other = handshake(&tls, &client, "example.com").2[0].clone();
    assert_eq!(other, Some(Refusal::WrongName("example.com".into())));
    set_clock(Timestamp(tls.certificate_ends.0 + 1000));
    assert_eq!(handshake(&tls, &client, "localhost").2[0], Some(Refusal::Expired));
}

#[test]
fn protocols_and_cipher_suites_have_the_names_of_java() {
    let agreed = |properties: &[(&str, &str)]| {
        let tls = server(&[&BROKER, properties].concat()).unwrap();
        let (client, _, errors) = handshake(&tls, &client(&[]).unwrap(), "localhost");
        assert_eq!(errors, [None, None]);
        let agreed = client.agreed().unwrap();
        (agreed.protocol, agreed.cipher_suite, tls.warnings.len())
    };
    let suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    assert_eq!(
        agreed(&[("enabled.protocols", "TLSv1.2,TLSv1.1"), ("cipher.suites", suite)]),
        ("TLSv1.2", suite.into(), 1)
    );
    let suites = "TLS_AES_128_GCM_SHA256, TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_256_GCM_SHA384";
    assert_eq!(
        agreed(&[("cipher.suites", suites)]),
        ("TLSv1.3", "TLS_AES_128_GCM_SHA256".into(), 1)
    );

    let only = |version| [BROKER.as_slice(), &[("enabled.protocols", version)]].concat();
    let old = server(&only("TLSv1.2")).unwrap();
    let new = client(&[("enabled.protocols", "TLSv1.3")]).unwrap();
    let [told, reason] = handshake(&old, &new, "localhost").2;
    assert!(matches!(told, Some(Refusal::NothingInCommon(_))), "{told:?}");
    assert!(matches!(reason, Some(Refusal::NothingInCommon(_))), "{reason:?}");

    let refused = |properties: &[(&str, &str)]| {
        server(&[&BROKER[..], properties].concat()).unwrap_err().to_string()
    };
    let error = refused(&[("enabled.protocols", "TLSv1.1")]);
    assert_eq!(error, "ssl.enabled.protocols: `TLSv1.1` is not supported; use TLSv1.3, TLSv1.2");
    let error = refused(&[("cipher.suites", suite), ("enabled.protocols", "TLSv1.3")]);
    assert!(error.starts_with("ssl.cipher.suites: "), "{error}");
    assert!(refused(&[("client.auth", "yes")]).contains("required, requested or none"));
}

#[test]
fn stores_that_do_not_open_say_why() {
    let error = |properties: &[(&str, &str)]| match server(properties).unwrap_err() {
        SettingsError::Store { error, .. } => error,
        other => panic!("{other}"),
    };
    let with =
        |file, password| error(&[("keystore.location", file), ("keystore.password", password)]);
    if fips::IS_BUILD {
        for file in ["rsa-jks", "ec-pkcs12", "java8-pkcs12"] {
            assert_eq!(with(file, "store-secret"), StoreError::TypeNotApproved);
        }
    } else {
        assert_eq!(with("rsa-jks", "wrong"), StoreError::WrongPassword);
        assert_eq!(with("rsa-jks", "store-secret"), StoreError::WrongKeyPassword);
        assert_eq!(with("ec-pkcs12", "wrong"), StoreError::WrongPassword);
        assert_eq!(error(&[("keystore.location", "ec-pkcs12")]), StoreError::PasswordMissing);
        assert_eq!(error(&[("keystore.location", "ec-jks")]), StoreError::PasswordMissing);
        assert_eq!(with("trust-jks", "trust-secret"), StoreError::NoKey);
        assert!(server(&store("p521-pkcs12")).is_ok());
    }
    assert_eq!(
        error(&[("keystore.location", "client-encrypted.pem")]),
        StoreError::PasswordMissing
    );
    assert_eq!(with("client-encrypted.pem", "wrong"), StoreError::WrongPassword);
    assert_eq!(with("../paths/short-key.pem", ""), StoreError::UnsupportedKey);
    assert_eq!(with("make.sh", ""), StoreError::UnknownType);

    let text = |properties: &[(&str, &str)]| server(properties).unwrap_err().to_string();
    assert!(text(&[]).starts_with("ssl.keystore.location is not set"));
    assert!(
        text(&[("keystore.location", "none")])
            .starts_with("ssl.keystore.location: cannot read none: No such")
    );
    assert!(
        text(&[&BROKER[..], &[("client.auth", "required")]].concat())
            .starts_with("ssl.truststore.location is not set")
    );
    let [chain, key] = [pem("ca.pem"), pem("client.pem")];
    let mixed = [("keystore.certificate.chain", chain.as_str()), ("keystore.key", key.as_str())];
    assert!(text(&mixed).contains("do not belong together"), "{}", text(&mixed));
    assert!(text(&mixed[..1]).contains("ssl.keystore.key is not set"));
    assert!(text(&[&BROKER[..], &mixed].concat()).contains("both set"));
    let old = key
        .replace("KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: DES-EDE3-CBC,00\n\n");
    let old = [("keystore.certificate.chain", chain.as_str()), ("keystore.key", old.as_str())];
    assert!(text(&old).contains("openssl pkcs8 -topk8"), "{}", text(&old));
}

/// Bytes of a store changed, and the store cut off: an error, never a panic, and never another certificate.
#[test]
fn damaged_stores_are_refused() {
    let broker = server(&BROKER).unwrap();
    for (file, step) in [("trust-jks", 1), ("trust-pkcs12", 31)] {
        let whole = crate::common::read(file).unwrap();
        let open = |store: &[u8]| {
            let value = |key: &str| match key {
                "ssl.truststore.location" => Some(file.to_owned()),
                "ssl.truststore.password" => Some("trust-secret".to_owned()),
                _ => None,
            };
            let read = |_: &str| Ok(store.to_vec());
            let value = &value;
            let read = &read;
            let settings = Settings { value, read, revocation_lists: &[], clock: || NOW };
            ClientTls::new(&settings, "")
        };
        for at in (0..whole.len()).step_by(step) {
            assert!(open(&whole[..at]).is_err(), "{file}, {at} bytes");
            let mut changed = whole.clone();
            changed[at] ^= 0x81;
            // Some bytes have no meaning, such as the empty parameters of an algorithm.
            if let Ok(client) = open(&changed) {
                assert_eq!(
                    handshake(&broker, &client, "localhost").2,
                    [None, None],
                    "{file}, {at}"
                );
            }
        }
    }
}

#[test]
fn bytes_go_through_in_both_directions() {
    let (mut client, mut server, errors) =
        handshake(&server(&BROKER).unwrap(), &client(&[]).unwrap(), "localhost");
    assert_eq!(errors, [None, None]);
    let sent: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
    check_sending(&mut client, &mut server, &sent);
    check_sending(&mut server, &mut client, &sent);
    server.close();
    check_sending(&mut server, &mut client, b"");
    assert!(client.is_closed() && !server.is_closed());
    check_sending(&mut client, &mut server, b"answer");
}

fn check_sending(from: &mut Session, to: &mut Session, sent: &[u8]) {
    let mut tls = Vec::new();
    let mut plain = Vec::new();
    let (start, end) = sent.split_at(sent.len() / 3);
    from.send(&[IoSlice::new(start), IoSlice::new(end)]).unwrap();
    from.take_outgoing(&mut tls);
    assert!(tls.len() < sent.len() + 1000);
    for part in tls.chunks(65_000) {
        to.receive(part, &mut plain).unwrap();
    }
    assert!(plain == sent);
}

#[test]
fn plaintext_is_no_handshake() {
    let tls = server(&BROKER).unwrap();
    let metadata_request =
        [0, 0, 0, 20, 0, 3, 0, 12, 0, 0, 0, 1, 0, 4, b't', b'e', b's', b't', 0, 1, 0, 0, 0, 0];
    for bytes in [&metadata_request[..], b"GET /metrics HTTP/1.1\r\n\r\n"] {
        let mut session = tls.accept();
        let error = session.receive(bytes, &mut Vec::new());
        assert_eq!(error, Err(Refusal::NotTls), "{bytes:?}");
        assert!(session.send(&[IoSlice::new(b"too late")]).is_err(), "a reply that was ready");
    }
}

/// Kafka: the certificate of a running listener may be renewed, but not be for another server.
#[test]
fn a_new_certificate_has_the_old_names() {
    let names = |file| server(&[("keystore.location", file)]).unwrap().names;
    let client = names("client.pem");
    let other = names("self-signed.pem");
    assert_eq!(client.check_new(&client, false, false), Ok(()));
    let error = client.check_new(&other, false, true).unwrap_err();
    assert!(error.to_string().contains("ssl.allow.dn.changes"), "{error}");
    let broker = server(&BROKER).unwrap().names;
    assert_eq!(broker.check_new(&client, true, false), Err(OtherNames::Alternative));
    assert_eq!(broker.check_new(&client, true, true), Ok(()));
    assert_eq!(client.check_new(&broker, true, false), Ok(()), "more names do no harm");
}

#[test]
fn brokers_see_whether_they_can_connect_to_each_other() {
    let tls = server(&BROKER).unwrap();
    assert_eq!(client(&[]).unwrap().check(&tls, "localhost"), Ok(()));
    let wrong_name = client(&[]).unwrap().check(&tls, "broker-1");
    assert_eq!(wrong_name, Err(Refusal::WrongName("broker-1".into())));
    let mutual = server(&[BROKER, TRUST].concat()).unwrap();
    assert_eq!(client(&[]).unwrap().check(&mutual, "localhost"), Err(Refusal::NoCertificate));
}

/// Whatever a peer sends, in whatever pieces, ends in an error or goes on. The node that has the session must not end.
#[test]
fn changed_bytes_do_no_harm() {
    let mutual = server(&[BROKER, TRUST].concat()).unwrap();
    let clients = ["TLSv1.2", "TLSv1.3"].map(|version| {
        client(&[("enabled.protocols", version), ("keystore.location", "client.pem")]).unwrap()
    });
    let mut random = 0x2545_f491_4f6c_dd1d_u64;
    let mut next = move |below: usize| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        (random % below as u64) as usize
    };
    let mut refused = 0;
    let mut done = 0;
    for turn in 0..600 {
        let mut sides = [clients[turn % 2].connect("localhost").unwrap(), mutual.accept()];
        let at = next(12);
        let mut error = None;
        for step in 0..12 {
            let [from, to] = if step % 2 == 0 { [0, 1] } else { [1, 0] };
            let sent = vec![7; [0, 10, 40_000][next(3)]];
            let _ = sides[from].send(&[IoSlice::new(&sent)]); // Not before the end of the handshake.
            let mut bytes = Vec::new();
            sides[from].take_outgoing(&mut bytes);
            if step == at && !bytes.is_empty() {
                let place = next(bytes.len());
                match next(4) {
                    0 => bytes[place] ^= 1 << next(8),
                    1 => bytes.truncate(place),
                    2 => drop(bytes.splice(place..place, [0; 9])),
                    _ => bytes.extend_from_within(place..),
                }
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let (piece, behind) = rest.split_at(1 + next(rest.len().min(20_000)));
                error = error.or(sides[to].receive(piece, &mut Vec::new()).err());
                rest = behind;
            }
        }
        if error.is_some() { refused += 1 } else { done += 1 }
    }
    assert!(refused > 100 && done > 20, "{refused} refused, {done} not");
}

/// A session that is resumed has no certificates, so nobody would notice that the client's has ended meanwhile.
#[test]
fn clients_with_certificates_show_them_each_time() {
    for version in ["TLSv1.2", "TLSv1.3"] {
        set_clock(NOW);
        let tls = server(&[BROKER, TRUST].concat()).unwrap();
        let same = [("enabled.protocols", version), ("keystore.location", "client.pem")];
        let same = client(&same).unwrap();
        assert_eq!(handshake(&tls, &same, "localhost").2, [None, None]);
        assert_eq!(handshake(&tls, &same, "localhost").2, [None, None]);
        set_clock(Timestamp(tls.certificate_ends.0 + 24 * 3_600_000));
        let errors = handshake(&tls, &same, "localhost").2;
        assert!(errors[0].is_some(), "{version}: {errors:?}");
    }
}

#[test]
fn a_first_message_that_comes_byte_by_byte_is_answered() {
    let mut client =
        client(&[("truststore.location", "ca.pem")]).unwrap().connect("localhost").unwrap();
    let mut server = server(&BROKER).unwrap().accept();
    let mut hello = Vec::new();
    client.take_outgoing(&mut hello);
    for byte in hello {
        server.receive(&[byte], &mut Vec::new()).unwrap();
    }
    let mut answer = Vec::new();
    server.take_outgoing(&mut answer);
    client.receive(&answer, &mut Vec::new()).unwrap();
    assert!(!client.is_handshaking(), "one round trip is enough");
}
