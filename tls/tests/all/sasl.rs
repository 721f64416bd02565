//! Logins: the messages of the RFCs, both sides against each other, and what must fail.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_tls::jaas::{self, JaasError};
use flowstone_tls::plain::{self, PlainError, PlainUsers};
use flowstone_tls::scram::{
    Answered, Challenged, ClientFirst, Credential, Decoys, Greeting, Mechanism, ScramError, nonce,
};
use std::num::NonZeroU32;
use std::sync::LazyLock;

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
static DECOYS: LazyLock<Decoys> = LazyLock::new(|| Decoys::new(vec![7; 32], []));

/// RFC 7677, section 3.
#[test]
fn the_example_of_the_rfc() {
    let (client, first) =
        Greeting::new(Mechanism::Sha256, "user", false, "rOprNGfwEbeRWgbNEkqO".into());
    assert_eq!(first, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
    let salt = [
        0x5b, 0x6d, 0x99, 0x68, 0x9d, 0x12, 0x35, 0x8e, 0xec, 0xa0, 0x4b, 0x14, 0x12, 0x36, 0xfa,
        0x81,
    ];
    let credential = Credential::new(Mechanism::Sha256, "pencil", &salt, ITERATIONS);
    let server = ClientFirst::read(Mechanism::Sha256, &first).unwrap();
    let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let (server, challenge) = server.challenge(Some(credential), &DECOYS, nonce);
    let wanted =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    assert_eq!(str::from_utf8(&challenge), Ok(wanted));
    let (client, answer) = client.answer(&challenge, "pencil").unwrap();
    let wanted = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                  p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    assert_eq!(str::from_utf8(&answer), Ok(wanted));
    let login = server.finish(&answer).unwrap();
    assert_eq!(login.user, "user");
    assert_eq!(login.message, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    client.finish(&login.message).unwrap();
}

/// Logins between the client and the server of Apache Kafka 4.3.1 (`golden/KafkaScram.java`), with each side played by
/// ours.
#[test]
fn messages_are_those_of_kafka() {
    for line in include_str!("../golden/kafka-scram.txt").lines() {
        let (mechanism, parts) = line.split_once(' ').unwrap();
        let mechanism = Mechanism::ALL.into_iter().find(|one| one.name() == mechanism).unwrap();
        let parts: Vec<Vec<u8>> =
            parts.split(' ').map(|part| STANDARD.decode(part).unwrap()).collect();
        let [user, password, salt, stored_key, server_key, first, challenge, answer, last] =
            &parts[..]
        else {
            panic!("{line}");
        };
        let user = str::from_utf8(user).unwrap();
        let password = str::from_utf8(password).unwrap();
        let credential = Credential::new(mechanism, password, salt, ITERATIONS);
        assert_eq!((&credential.stored_key, &credential.server_key), (stored_key, server_key));

        let server = ClientFirst::read(mechanism, first).unwrap();
        assert_eq!((server.user.as_str(), server.is_token), (user, user == "token-id"));
        let nonce = |message: &[u8]| {
            let message = str::from_utf8(message).unwrap();
            message.split(',').find_map(|part| part.strip_prefix("r=")).unwrap().to_owned()
        };
        let ours = nonce(first);
        let both = nonce(challenge);
        let is_token = server.is_token;
        let (server, message) =
            server.challenge(Some(credential), &DECOYS, both.strip_prefix(&ours).unwrap());
        assert_eq!(&message, challenge);
        assert_eq!(&server.finish(answer).unwrap().message, last);

        let (client, message) = Greeting::new(mechanism, user, is_token, ours);
        assert_eq!(&message, first);
        let (client, message) = client.answer(challenge, password).unwrap();
        assert_eq!(&message, answer);
        client.finish(last).unwrap();
    }
}

/// The first two steps: the client's answer, and who waits for what.
fn challenged(
    user: &str,
    password: &str,
    credential: impl Into<Option<Credential>>,
) -> (Answered, Challenged, Vec<u8>) {
    let mechanism = Mechanism::Sha512;
    let (client, first) = Greeting::new(mechanism, user, false, nonce());
    let server = ClientFirst::read(mechanism, &first).unwrap();
    assert_eq!(server.user, user);
    let (server, challenge) = server.challenge(credential.into(), &DECOYS, &nonce());
    let (client, answer) = client.answer(&challenge, password).unwrap();
    (client, server, answer)
}

fn credential(password: &str) -> Credential {
    Credential::new(Mechanism::Sha512, password, nonce().as_bytes(), ITERATIONS)
}

#[test]
fn only_the_right_password_logs_in() {
    for user in ["anna", "a=b,c", "Zo\u{eb}"] {
        let (client, server, answer) = challenged(user, "p=,\u{e9}", credential("p=,\u{e9}"));
        let login = server.finish(&answer).unwrap();
        assert_eq!(login.user, user);
        client.finish(&login.message).unwrap();
    }
    let (_, server, answer) = challenged("anna", "wrong", credential("right"));
    assert_eq!(server.finish(&answer), Err(ScramError::InvalidCredentials));
    // Another server, which does not know the password.
    let (client, ..) = challenged("anna", "right", credential("right"));
    assert_eq!(client.finish(b"v=AAAA"), Err(ScramError::WrongServer));
    assert_eq!(client_refused(b"e=other-error"), ScramError::Refused("other-error".into()));
}

fn client_refused(message: &[u8]) -> ScramError {
    challenged("anna", "right", credential("right")).0.finish(message).unwrap_err()
}

/// An unknown user gets the same challenge each time, which looks like that of a user who exists.
#[test]
fn an_unknown_user_looks_like_a_wrong_password() {
    let salt = |user: &str| {
        let (_, first) = Greeting::new(Mechanism::Sha256, user, false, nonce());
        let first = ClientFirst::read(Mechanism::Sha256, &first).unwrap();
        let (_, challenge) = first.challenge(None, &DECOYS, &nonce());
        let challenge = String::from_utf8(challenge).unwrap();
        challenge.split_once(",s=").unwrap().1.to_owned()
    };
    assert_eq!(salt("nobody"), salt("nobody"));
    assert_ne!(salt("nobody"), salt("no one"));
    assert!(salt("nobody").ends_with(",i=4096"));
    let (_, server, answer) = challenged("nobody", "any", None);
    assert_eq!(server.finish(&answer), Err(ScramError::InvalidCredentials));
}

/// A recorded login does not work again: its nonce ends with the old one (CVE-2024-56128).
#[test]
fn a_login_cannot_be_repeated() {
    let known = credential("right");
    let (_, server, recorded) = challenged("anna", "right", known.clone());
    server.finish(&recorded).unwrap();
    let (_, server, _) = challenged("anna", "right", known.clone());
    assert_eq!(server.finish(&recorded), Err(ScramError::Invalid("another nonce than before")));

    let (_, server, answer) = challenged("anna", "right", known);
    let longer = String::from_utf8(answer).unwrap().replace(",r=", ",r=x");
    assert_eq!(
        server.finish(longer.as_bytes()),
        Err(ScramError::Invalid("another nonce than before"))
    );
}

#[test]
fn the_refusal_of_an_old_librdkafka_names_it() {
    let first = ClientFirst::read(Mechanism::Sha512, b"n,,n=anna,r=client").unwrap();
    let (server, _) = first.challenge(None, &DECOYS, "server");
    let why = server.finish(b"c=biws,r=clientclientserver,p=AAAA").unwrap_err();
    assert!(why.to_string().contains("librdkafka before 2.6.1"), "{why}");
}

/// Each byte of a login changed, and each length: never a panic, never a login.
#[test]
fn damaged_messages_do_not_log_in() {
    let known = credential("right");
    let (_, first) = Greeting::new(Mechanism::Sha512, "anna", false, nonce());
    let damaged = |message: &[u8]| {
        let changed = |at| {
            [0, b',', b'=', b'A', b'z', 0xff].map(|value| {
                let mut changed = message.to_vec();
                changed[at] = value;
                changed
            })
        };
        let cut = (0..message.len()).map(|at| message[..at].to_vec());
        let all = cut.chain((0..message.len()).flat_map(changed));
        all.filter(|changed| changed != message).collect::<Vec<_>>()
    };
    for changed in damaged(&first) {
        let _ = ClientFirst::read(Mechanism::Sha512, &changed);
    }
    let (client, first) = Greeting::new(Mechanism::Sha512, "anna", false, nonce());
    let nonce = nonce();
    let challenged = || {
        let server = ClientFirst::read(Mechanism::Sha512, &first).unwrap();
        server.challenge(Some(known.clone()), &DECOYS, &nonce)
    };
    let (_, answer) = client.answer(&challenged().1, "right").unwrap();
    assert!(challenged().0.finish(&answer).is_ok());
    for changed in damaged(&answer) {
        let login = challenged().0.finish(&changed);
        assert!(login.is_err(), "{}", String::from_utf8_lossy(&changed));
    }
}

#[test]
fn invalid_messages_are_refused() {
    let read = |message: &str| ClientFirst::read(Mechanism::Sha256, message.as_bytes());
    for message in [
        "",
        "n",
        "n,",
        "n,,",
        "n,,n=",
        "n,,n=a",
        "n,,n=a,r=",
        "n,,n=,r=b",
        "n,,n=a=b,r=c",
        "n,,n=a,r=b c",
        "y,,n=a,r=b",
        "p=tls-unique,,n=a,r=b",
        "n,,m=x,n=a,r=b",
        "n,b,n=a,r=b",
    ] {
        assert!(matches!(read(message), Err(ScramError::Invalid(_))), "{message}");
    }
    assert_eq!(read("n,a=b,n=a,r=c"), Err(ScramError::OtherUser));
    assert!(read("n,a=a,n=a,r=c").is_ok());
    let is_taken = |bytes: usize| read(&format!("{:c<bytes$}", "n,,n=a,r=")).is_ok();
    assert_eq!([4096, 4097].map(is_taken), [true, false]);
    assert!(read("n,,n=id,r=c,tokenauth=true").unwrap().is_token);
    assert!(!read("n,,n=id,r=c,x=y").unwrap().is_token);
    for end in ["", "c=biws", "c=biws,r=x", "c=biws,r=x,p=*", "c=,r=x,p=AAAA"] {
        let (_, server, _) = challenged("anna", "right", credential("right"));
        assert!(matches!(server.finish(end.as_bytes()), Err(ScramError::Invalid(_))), "{end}");
    }

    let answer = |challenge: &str| {
        let (client, _) = Greeting::new(Mechanism::Sha256, "anna", false, "ours".into());
        client.answer(challenge.as_bytes(), "right").unwrap_err()
    };
    assert_eq!(answer("r=oursx,s=AAAA,i=4095"), ScramError::Iterations(4095));
    assert_eq!(answer("r=oursx,s=AAAA,i=2000000000"), ScramError::Iterations(2_000_000_000));
    for challenge in [
        "r=ours,s=AAAA,i=4096",
        "r=theirs,s=AAAA,i=4096",
        "r=oursx,s=AAAA,i=0",
        "r=oursx,i=4096",
        "x",
    ] {
        assert!(matches!(answer(challenge), ScramError::Invalid(_)), "{challenge}");
    }
}

#[test]
fn plain_checks_the_users_of_the_jaas_line() {
    let line = r#"org.apache.kafka.common.security.plain.PlainLoginModule required
        username="admin" password="admin-secret"
        user_admin="admin-secret"
        user_anna="a \"quoted\" one";"#;
    let module = jaas::parse(line).unwrap();
    let users = PlainUsers::new(&module).unwrap();
    assert!(!format!("{users:?}").contains("secret"));
    let log_in = |message: &[u8]| users.log_in(message);
    assert_eq!(log_in(&plain::message("anna", "a \"quoted\" one")), Ok("anna".into()));
    assert_eq!(log_in(b"admin\0admin\0admin-secret"), Ok("admin".into()));
    assert_eq!(log_in(b"anna\0admin\0admin-secret"), Err(PlainError::OtherUser));
    assert_eq!(log_in(b"\0admin\0wrong"), Err(PlainError::InvalidCredentials));
    assert_eq!(log_in(b"\0nobody\0admin-secret"), Err(PlainError::InvalidCredentials));
    assert_eq!(log_in(b"\0\0x"), Err(PlainError::NoUser));
    assert_eq!(log_in(b"\0admin\0"), Err(PlainError::NoPassword));
    assert_eq!(log_in(b"admin"), Err(PlainError::Parts(1)));
    assert_eq!(log_in(b"\0admin\0admin-secret\0"), Err(PlainError::Parts(4)));
    assert_eq!(log_in(b"\0\xff\0x"), Err(PlainError::NotText));
    let other = jaas::parse("org.apache.kafka.common.security.scram.ScramLoginModule required;");
    assert!(PlainUsers::new(&other.unwrap()).unwrap_err().to_string().contains("ScramLoginModule"));
}

#[test]
fn jaas_lines_are_read_as_people_write_them() {
    let options = |line: &str| {
        let module = jaas::parse(line).unwrap();
        assert!(!format!("{module:?}").contains("value"));
        module
            .options
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect::<Vec<_>>()
    };
    let none: [&str; 0] = [];
    assert_eq!(options("a.B required;"), none);
    assert_eq!(options("a.B REQUIRED\n x='value 1' y = value_2 ;"), ["x=value 1", "y=value_2"]);
    assert_eq!(
        options(r#"a.B required x="value=1, \"2\"; \\ \101 \u";"#),
        [r#"x=value=1, "2"; \ A u"#]
    );
    assert_eq!(
        options("a.B required // why\n x=value /* more */ \"y z\"=value;"),
        ["x=value", "y z=value"]
    );
    assert_eq!(options("a.B required x=\"\" useKeyTab=true;"), ["useKeyTab=true", "x="]);

    let error = |line: &str| jaas::parse(line).unwrap_err();
    assert_eq!(error("  "), JaasError::NoModule);
    assert_eq!(error("; a required;"), JaasError::NoModule);
    assert_eq!(error("a required; b optional x=y;"), JaasError::Several("a".into()));
    assert_eq!(error("a.LoginModule x=y;"), JaasError::NoFlag("a.LoginModule".into()));
    assert_eq!(error("a required x;"), JaasError::NoValue(1, "a".into()));
    assert_eq!(error("a required x=@y;"), JaasError::NoValue(1, "a".into()));
    assert_eq!(error("a required x=y@z;"), JaasError::NoValue(1, "a".into()));
    assert_eq!(error("a required @x=y;"), JaasError::NoEnd("a".into()));
    assert_eq!(error("a required x=y"), JaasError::NoEnd("a".into()));
    for (line, option) in [
        ("a required x=secret@y;", 1),
        ("a required x=my secret;", 1),
        ("a required x=\"my\" secret=;", 2),
    ] {
        assert_eq!(error(line), JaasError::NoValue(option, "a".into()));
    }
}

#[test]
fn no_error_of_a_jaas_line_has_a_part_of_a_secret() {
    for (line, cause) in [
        ("'a.LoginModule required password=\"secret\";'", "remove the quotes"),
        ("\"a.LoginModule required password='secret';\"", "remove the quotes"),
        ("\u{201c}a.LoginModule required password='secret';\u{201d}", "remove the quotes"),
        ("'a.LoginModule password=secret' required;", "remove the quotes"),
        ("a.LoginModule required 'password=secret';", "option number 1"),
        ("a.LoginModule required password=\"a\"secret=b@\";", "option number 2"),
        ("my.secret", "class name"),
    ] {
        let error = jaas::parse(line).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("secret"), "{line}: {error}");
    }
}
