//! Certificate paths, revocation lists, key types and the choice of a key, with the files of `golden/paths/make.sh`.

use crate::common::{client, pem, read, server, server_with_lists, talk};
use flowstone_tls::{ClientTls, ServerTls, cas_of_host, fips};
use openssl::asn1::{Asn1Object, Asn1OctetString, Asn1Time};
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::x509::extension::BasicConstraints;
use openssl::x509::{X509, X509Extension, X509Name};
use std::io::ErrorKind;
use std::time::{Duration, Instant};

const VERSIONS: [&str; 2] = ["TLSv1.2", "TLSv1.3"];

fn path(file: &str) -> String {
    format!("../paths/{file}")
}

/// A listener that requires a certificate from one of `trusted`, which is PEM.
fn listener(trusted: &str, lists: &[&str]) -> ServerTls {
    let lists: Vec<_> = lists.iter().map(|it| read(&path(&format!("{it}.crl"))).unwrap()).collect();
    let properties = [
        ("keystore.location", "../paths/plain.pem"),
        ("client.auth", "required"),
        ("truststore.certificates", trusted),
    ];
    server_with_lists(&properties, &lists).unwrap()
}

fn roots() -> String {
    pem("../paths/roots.crt")
}

fn client_with(properties: &[(&str, &str)]) -> ClientTls {
    client(&[properties, &[("truststore.location", "../paths/root.crt")]].concat()).unwrap()
}

/// The subjects of the client and of the server, or the reason of the side that refuses the other.
fn connect(client: &ClientTls, server: &ServerTls, host: &str) -> Result<[String; 2], String> {
    client.check(server, host).map_err(|why| why.to_string())?;
    let mut client = client.connect(host).unwrap();
    let mut server = server.accept();
    assert_eq!(talk(&mut client, &mut server), [None, None]);
    Ok([server, client].map(|side| side.peer_subject().unwrap_or_default()))
}

/// Why a listener refuses the client with this file. Empty if the client is accepted.
fn refusal(server: &ServerTls, name: &str) -> String {
    let client = client_with(&[("keystore.location", &path(&format!("{name}.pem")))]);
    connect(&client, server, "localhost").err().unwrap_or_default()
}

#[test]
fn clients_that_kafka_accepts_are_accepted() {
    let server = listener(&roots(), &[]);
    let names = "plain issued version-1 by-p521 by-sha512 by-pss longest-salt by-limited-root by-expired-root \
                 by-renewed-root is-ca any-usage critical-policies server-ca with-policy within-directory within-uris \
                 within-domain";
    let outcomes = names.split(' ').map(|name| (name, refusal(&server, name)));
    assert_eq!(outcomes.filter(|(_, why)| !why.is_empty()).collect::<Vec<_>>(), []);
}

#[test]
fn clients_are_refused_with_the_cause() {
    let server = listener(&roots(), &[]);
    let cases = [
        ("encryption-only", "digitalSignature"),
        ("netscape-server", "nsCertType"),
        ("server-only", "clientAuth"),
        ("unknown-extension", "critical extension"),
        ("by-sha1", "SHA-1"),
        ("by-short-key", "2048"),
        ("by-expired-ca", "CN=expired-ca,O=Acme has expired"),
        ("cannot-sign", "keyCertSign"),
        ("without-policy", "policy"),
        ("outside-directory", "name constraints"),
        ("outside-domain", "name constraints"),
    ];
    let outcomes = cases.map(|(name, cause)| (name, cause, refusal(&server, name)));
    let wrong: Vec<_> = outcomes.iter().filter(|(_, cause, why)| !why.contains(cause)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_certificate_may_have_the_name_of_its_ca() {
    let trusted = pem("../paths/same-name-root.crt");
    let client = client_with(&[("keystore.location", &path("same-name.pem"))]);
    for lists in [&[][..], &["same-name-root"]] {
        let subjects = connect(&client, &listener(&trusted, lists), "localhost");
        assert_eq!(subjects.unwrap()[0], "CN=localhost,O=Acme");
    }
    for (name, lists, cause) in [
        ("same-name", &["same-name-revoked"][..], "was revoked"),
        ("same-name-sha1", &[], " CN=localhost,O=Acme is signed with SHA-1"),
        ("same-name-forged", &[], "signature"),
    ] {
        let why = refusal(&listener(&trusted, lists), name);
        assert!(why.contains(cause), "{name}: {why}");
    }
}

#[test]
fn a_root_can_revoke_a_trusted_ca_with_its_own_name() {
    let trusted = pem("../paths/same-name-root.crt") + &pem("../paths/same-name-ca.crt");
    let why = |list| refusal(&listener(&trusted, &["same-name-ca", list]), "by-same-name-ca");
    assert_eq!(why("same-name-root"), "");
    assert!(why("same-name-revoked").contains("CN=localhost,O=Acme was revoked"));
}

/// Java 17 refuses each of these, and libcrypto alone accepts them.
#[test]
fn other_curves_of_a_ca_and_critical_extensions_that_java_lacks_are_refused() {
    let server = listener(&pem("../paths/other-roots.crt"), &[]);
    // The FIPS module cannot read a key on a Brainpool curve.
    let brainpool = if fips::IS_BUILD {
        "does not have the issuer"
    } else {
        "CN=brainpool-root,O=Acme has a key on a curve"
    };
    let cases = [
        ("by-p224", "CN=p224-ca,O=Acme has a key on a curve"),
        ("by-brainpool", brainpool),
        ("by-netscape-ca", "CN=netscape-ca,O=Acme has an unknown critical extension"),
        ("critical-netscape", "CN=critical-netscape,O=Acme has an unknown critical extension"),
        ("critical-no-check", "CN=critical-no-check,O=Acme has an unknown critical extension"),
    ];
    let outcomes = cases.map(|(name, cause)| (name, cause, refusal(&server, name)));
    let wrong: Vec<_> = outcomes.iter().filter(|(_, cause, why)| !why.contains(cause)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(refusal(&server, "netscape-client"), "", "only its root has a critical nsCertType");
    let itself = listener(&pem("../paths/critical-netscape.pem"), &[]);
    assert_eq!(refusal(&itself, "critical-netscape"), "", "it is in the truststore");
}

/// RFC 5280, 4.2.1.13, allows that. Java refuses it.
#[test]
fn distribution_points_may_be_critical() {
    let server = listener(&pem("../paths/other-roots.crt"), &[]);
    assert_eq!(refusal(&server, "critical-distribution"), "");
}

#[test]
fn the_cas_of_the_host_are_found_on_each_distribution() {
    for bundle in [
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem",
    ] {
        let read = |path: &str| {
            if path == bundle { Ok(b"CAs".to_vec()) } else { Err(ErrorKind::NotFound.into()) }
        };
        assert_eq!(cas_of_host(read).as_deref(), Some("CAs"), "{bundle}");
    }
}

#[test]
fn name_constraints_apply_to_a_host_name_in_the_common_name() {
    let refusal = |file: &str, host| {
        let server = server(&[("keystore.location", &path(file))]).unwrap();
        connect(&client_with(&[]), &server, host).err().unwrap_or_default()
    };
    assert_eq!(refusal("within-domain.pem", "broker.acme.example"), "");
    for file in ["outside-domain.pem", "star-outside-domain.pem"] {
        let why = refusal(file, "broker.other.example");
        assert!(why.contains("name constraints"), "{file}: {why}");
    }
    assert!(refusal("encryption-only.pem", "localhost").contains("digitalSignature"));
    assert!(refusal("client-only.pem", "localhost").contains("serverAuth"));
}

#[test]
fn p521_and_pss_keys_work_on_both_sides() {
    for name in ["p521", "pss"] {
        let file = path(&format!("{name}.pem"));
        let subject = format!("CN={name},O=Acme");
        let own = server(&[("keystore.location", &file)]).unwrap();
        // rustls signs with an RSASSA-PSS key in TLS 1.3 only.
        for version in VERSIONS.into_iter().filter(|version| (name, *version) != ("pss", "TLSv1.2"))
        {
            let client =
                client_with(&[("keystore.location", &file), ("enabled.protocols", version)]);
            let mutual = connect(&client, &listener(&roots(), &[]), "localhost");
            assert_eq!(mutual.unwrap()[0], subject, "{version}");
            assert_eq!(connect(&client, &own, "localhost").unwrap()[1], subject, "{version}");
        }
    }
}

#[test]
fn the_clients_of_a_revoked_ca_are_refused() {
    for trusted in
        [roots(), roots() + &pem("../paths/issuing.crt"), roots() + &pem("../paths/issued.pem")]
    {
        let why = |lists: &[&str]| refusal(&listener(&trusted, lists), "issued");
        assert_eq!(why(&["issuing"]), "", "a CA needs no list from its issuer");
        assert_eq!(why(&["issuing", "root"]), "");
        let revoked = why(&["issuing", "root-revokes-issuing"]);
        assert!(revoked.contains("CN=issuing,O=Acme was revoked"), "{revoked}");
    }
}

#[test]
fn a_list_of_another_distribution_point_revokes_a_ca() {
    let trusted = pem("../paths/scoped-root.crt");
    let why = |list| refusal(&listener(&trusted, &["scoped-ca", list]), "by-scoped-ca");
    assert_eq!(why("scoped-root"), "");
    let revoked = why("scoped-root-revokes-ca");
    assert!(revoked.contains("CN=scoped-ca,O=Acme was revoked"), "{revoked}");
}

/// Both lists have the same dates.
#[test]
fn the_list_with_the_highest_number_counts() {
    for lists in [["root", "root-revokes-plain"], ["root-revokes-plain", "root"]] {
        assert!(refusal(&listener(&roots(), &lists), "plain").contains("revoked"), "{lists:?}");
    }
}

#[test]
fn each_key_of_a_renewed_ca_has_its_own_list() {
    for lists in [["root", "renewed-root"], ["renewed-root", "root"]] {
        let server = listener(&roots(), &lists);
        assert_eq!([refusal(&server, "plain"), refusal(&server, "by-renewed-root")], ["", ""]);
    }
    let why = refusal(&listener(&roots(), &["root"]), "by-renewed-root");
    assert!(why.contains("no revocation list"), "{why}");
}

#[test]
fn a_certificate_of_version_1_can_be_revoked() {
    let why = |list| refusal(&listener(&roots(), &[list]), "version-1");
    assert_eq!(why("issuing"), "");
    assert!(why("issuing-revokes-version-1").contains("was revoked"));
}

/// The limit is checked before any certificate is read, so it bounds the work that a stranger can cause.
#[test]
fn a_peer_may_send_ten_certificates() {
    let server = listener(&roots(), &[]);
    let refusal = |more| {
        let all = pem("../paths/plain.pem") + &pem("../paths/issuing.crt").repeat(more);
        let client = client_with(&[("keystore.key", &all), ("keystore.certificate.chain", &all)]);
        connect(&client, &server, "localhost").err().unwrap_or_default()
    };
    assert_eq!(refusal(9), "");
    assert!(refusal(10).contains("more than 10 certificates"), "{}", refusal(10));
}

/// A CA whose subject and issuer are `CN=issuing,O=Acme`, as PEM. No key in the test has signed it.
fn false_ca(serial: u32, padding: usize) -> String {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
    let key = || PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap();
    let mut name = X509Name::builder().unwrap();
    name.append_entry_by_text("O", "Acme").unwrap();
    name.append_entry_by_text("CN", "issuing").unwrap();
    let name = name.build();
    let mut ca = X509::builder().unwrap();
    ca.set_version(2).unwrap();
    ca.set_serial_number(&BigNum::from_u32(serial).unwrap().to_asn1_integer().unwrap()).unwrap();
    ca.set_subject_name(&name).unwrap();
    ca.set_issuer_name(&name).unwrap();
    ca.set_not_before(&Asn1Time::from_unix(0).unwrap()).unwrap();
    ca.set_not_after(&Asn1Time::days_from_now(3650).unwrap()).unwrap();
    ca.set_pubkey(&key()).unwrap();
    ca.append_extension(BasicConstraints::new().critical().ca().build().unwrap()).unwrap();
    let id = Asn1Object::from_str("2.999.1").unwrap();
    let padding = Asn1OctetString::new_from_bytes(&vec![0; padding]).unwrap();
    ca.append_extension(X509Extension::new_from_der(&id, false, &padding).unwrap()).unwrap();
    ca.sign(&key(), MessageDigest::sha256()).unwrap();
    String::from_utf8(ca.build().to_pem().unwrap()).unwrap()
}

/// Why a listener refuses the client with this key and these certificates. Empty if the client is accepted.
fn refusal_of_chain(all: &str) -> String {
    let client = client_with(&[("keystore.key", all), ("keystore.certificate.chain", all)]);
    connect(&client, &listener(&roots(), &[]), "localhost").err().unwrap_or_default()
}

#[test]
fn a_peer_may_send_32_kib_of_certificates() {
    let refusal = |padding| refusal_of_chain(&(pem("../paths/plain.pem") + &false_ca(1, padding)));
    assert_eq!(refusal(31 << 10), "");
    let why = refusal(32 << 10);
    assert!(why.contains("more than 32 KiB"), "{why}");
}

/// Each CA can be the issuer of each other one, so a search that tries all paths has 9! of them.
fn refuse_nine_cas_of_one_subject(limit: Duration) {
    let issued = pem("../paths/issued.pem");
    let mut all = issued.strip_suffix(&pem("../paths/issuing.crt")).unwrap().to_owned();
    all.extend((1..=9).map(|serial| false_ca(serial, 1)));
    let began = Instant::now();
    let why = refusal_of_chain(&all);
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
    assert!(why.contains("truststore"), "{why}");
}

#[test]
fn nine_cas_of_one_subject_are_refused() {
    refuse_nine_cas_of_one_subject(Duration::MAX);
}

#[test]
fn timing_nine_cas_of_one_subject_are_refused_at_once() {
    refuse_nine_cas_of_one_subject(Duration::from_millis(250));
}

/// The subjects of the truststore do not fit into the request for a certificate.
#[test]
fn a_large_truststore_works() {
    use base64::Engine;
    let base64 = base64::engine::general_purpose::STANDARD;
    let issuing = pem("../paths/issuing.crt");
    let digits: String = issuing.lines().filter(|line| !line.starts_with('-')).collect();
    let mut certificate = base64.decode(digits).unwrap();
    let name = certificate.windows(7).position(|part| part == b"issuing").unwrap();
    let mut trusted = roots();
    for number in 0..1800 {
        certificate[name..name + 7].copy_from_slice(format!("{number:07}").as_bytes());
        let digits = base64.encode(&certificate);
        trusted.extend(["-----BEGIN CERTIFICATE-----", &digits, "-----END CERTIFICATE-----"]);
    }
    assert_eq!(refusal(&listener(&trusted, &[]), "plain"), "");
}

#[cfg(feature = "ring")]
fn store(file: &str) -> [(&str, &str); 2] {
    [("keystore.location", file), ("keystore.password", "store-secret")]
}

#[test]
#[cfg(feature = "ring")]
fn the_key_that_fits_the_purpose_is_chosen() {
    let both = store("../paths/purposes-pkcs12");
    let trust = [("client.auth", "required"), ("truststore.location", "../paths/root.crt")];
    let server = server(&[both, trust].concat()).unwrap();
    let subjects = connect(&client_with(&both), &server, "localhost");
    assert_eq!(subjects.unwrap(), ["CN=client-only,O=Acme", "CN=server-only,O=Acme"]);
}

#[test]
#[cfg(feature = "ring")]
fn the_key_that_fits_the_peer_is_chosen() {
    let several = store("../paths/issuers-pkcs12");
    let one_root = listener(&pem("../paths/root.crt"), &[]);
    let subjects = connect(&client_with(&several), &one_root, "localhost");
    assert_eq!(subjects.unwrap()[0], "CN=plain,O=Acme");
    let rsa_only = client_with(&[
        ("enabled.protocols", "TLSv1.2"),
        ("cipher.suites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
    ]);
    let subjects = connect(&rsa_only, &server(&several).unwrap(), "localhost");
    assert_eq!(subjects.unwrap()[1], "CN=rsa,O=Acme");
}

#[test]
#[cfg(feature = "ring")]
fn a_keystore_of_the_type_jceks_opens() {
    let file = store("../paths/plain-jceks");
    let subjects = connect(&client_with(&[]), &server(&file).unwrap(), "localhost");
    assert_eq!(subjects.unwrap()[1], "CN=plain,O=Acme");
    let wrong = server(&[&file[..], &[("key.password", "wrong")]].concat()).unwrap_err();
    assert!(wrong.to_string().contains("password of the private key is wrong"), "{wrong}");
}
