//! Logins by each mechanism, and what a client must not do.

use super::*;
use crate::login::decoys::LastDecoys;
use crate::login::settings::{Bearer, Method, NodesUser, Scram};
use flowstone_config::SaslMechanism;
use flowstone_metadata::Delta;
use flowstone_metadata::records::{DelegationTokenRecord, UserScramCredentialRecord};
use flowstone_tls::account::{Account, Mechanism};
use flowstone_tls::delegation::SecretKey;
use flowstone_tls::jaas;
use flowstone_tls::oauth::{Unsigned, Validator};
use flowstone_tls::plain::PlainUsers;
use flowstone_tls::scram::{self, Credential};
use std::num::NonZeroU32;

const START: Instant = Instant(1_000_000_000_000);
const WALL: Timestamp = Timestamp(1_000_000);
const TOKEN_LIFE_MS: i64 = 5000;
/// The base64 of the HMAC of the token `id`, by the key `key`.
const TOKEN_PASSWORD: &str =
    "aSA7IkWyB8Yvd5QD6kFnqpTOWxStWVN2+Jx9S1KGvERNr7Vtzbym26dQs3UQ858IduHslsBkS5g2QsF591iFjA==";
const SESSION: Duration = Duration::from_mins(1);
const LINE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                    user_anna=\"plain secret\" user_ben=\"b\";";

fn logins() -> Arc<Logins> {
    let users = PlainUsers::new(&jaas::parse(LINE).unwrap()).unwrap();
    let enabled = |mechanism, method, session_max| Enabled { mechanism, method, session_max };
    let validator =
        Validator::Unsigned(Unsigned::new(&jaas::parse("a.B required;").unwrap()).unwrap());
    let bearer = Method::Bearer(Arc::new(Bearer { validator, keys: None }));
    Arc::new(Logins {
        mechanisms: vec![
            enabled(SaslMechanism::Plain, Method::Plain(users), Some(SESSION)),
            enabled(SaslMechanism::ScramSha512, scram(None), None),
            enabled(SaslMechanism::OAuthBearer, bearer, Some(SESSION)),
        ],
        request_bytes_max: 1000,
        failure_delay: Duration::ZERO,
    })
}

fn scram(nodes: Option<NodesUser>) -> Method {
    let mechanism = scram::Mechanism::Sha512;
    let secret_key = SecretKey::new("key");
    Method::Scram(Box::new(Scram { mechanism, nodes, secret_key, decoys: LastDecoys::default() }))
}

/// Takes a message, and does the slow work at once.
fn take(login: &mut Login, message: &[u8], steady: Instant) -> Result<Answer, Refused> {
    let now = Now { steady, wall: Timestamp(WALL.0 + steady.since(START).as_millis() as i64) };
    let mut next = login.take(message, &image(), "cluster", now)?;
    loop {
        match next {
            Next::Answer(answer) => return Ok(answer),
            Next::Work(work) => next = login.go_on((work.run)(), now)?,
        }
    }
}

/// A cluster that knows anna's password for SCRAM-SHA-512, and a delegation token of ben.
fn image() -> Image {
    let iterations = NonZeroU32::new(4096).unwrap();
    let known = Credential::new(scram::Mechanism::Sha512, "scram secret", b"salt", iterations);
    let record = UserScramCredentialRecord {
        name: "anna".into(),
        mechanism: 2,
        salt: known.salt.into(),
        stored_key: known.stored_key.into(),
        server_key: known.server_key.into(),
        iterations: 4096,
        ..UserScramCredentialRecord::default()
    };
    let mut image = Image::default();
    image.apply(record.into(), &mut Delta::default()).unwrap();
    let token = DelegationTokenRecord {
        token_id: "id".into(),
        owner: "User:ben".into(),
        expiration_timestamp: WALL.0 + TOKEN_LIFE_MS,
        ..DelegationTokenRecord::default()
    };
    image.apply(token.into(), &mut Delta::default()).unwrap();
    image
}

fn account(mechanism: &str, user: &str, password: &str) -> Account {
    let mechanism = Mechanism::named(mechanism).unwrap();
    Account { mechanism, user: user.into(), password: password.into(), is_token: false }
}

/// Logs in at `now`. Returns the length of the session.
fn log_in(login: &mut Login, account: &Account, now: Instant) -> Result<i64, Refused> {
    login.expects(Api::SaslHandshake as i16)?;
    login.choose(account.mechanism.name(), 1)?;
    let (mut awaited, mut message) = account.begin();
    loop {
        login.expects(Api::SaslAuthenticate as i16)?;
        let answer = take(login, &message, now)?;
        match account.take(awaited, &answer.message).unwrap() {
            Some(next) => (awaited, message) = next,
            None => return Ok(answer.session_ms),
        }
    }
}

fn fresh() -> Login {
    Login::new(logins())
}

#[test]
fn each_mechanism_logs_in() {
    for (account, session_ms) in [
        (account("PLAIN", "anna", "plain secret"), SESSION.as_millis() as i64),
        (account("SCRAM-SHA-512", "anna", "scram secret"), 0),
    ] {
        let mut login = fresh();
        assert!(!login.is_done() && login.who().is_none());
        assert_eq!(log_in(&mut login, &account, START), Ok(session_ms));
        assert!(login.is_done());
        assert_eq!(&*login.who().unwrap().principal, "User:anna");
    }
}

#[test]
fn an_unknown_user_is_told_what_a_wrong_password_is_told() {
    for mechanism in ["PLAIN", "SCRAM-SHA-512"] {
        let refused = [("anna", "wrong"), ("nobody", "plain secret")].map(|(user, password)| {
            let mut login = fresh();
            let refused = log_in(&mut login, &account(mechanism, user, password), START);
            assert!(!login.is_done() && login.who().is_none());
            refused.unwrap_err()
        });
        assert_eq!(refused[0].told(false), refused[1].told(false));
        assert!(refused[0].told(false).starts_with("Authentication failed"));
    }
    // The credential of another mechanism.
    assert!(log_in(&mut fresh(), &account("PLAIN", "anna", "scram secret"), START).is_err());
}

#[test]
fn the_salt_of_an_unknown_user_depends_on_the_cluster_and_on_no_password() {
    let salt = |method: &Method, image: &Image, cluster_id| {
        let users = Users { method, image, cluster_id, now: WALL };
        let step = Exchange::Start.take(b"n,,n=nobody,r=1", &users).unwrap();
        let Step::Challenge(_, challenge) = step else { panic!("a challenge is next") };
        String::from_utf8(challenge).unwrap().split_once(",s=").unwrap().1.to_owned()
    };
    let method = scram(None);
    let mut image = image();
    let before = salt(&method, &image, "a");
    assert_ne!(salt(&scram(None), &image, "b"), before);
    let mut anna = (**image.scram.values().next().unwrap()).clone();
    anna.server_key = vec![7; 64].into();
    image.apply(anna.clone().into(), &mut Delta::default()).unwrap();
    assert_eq!(salt(&method, &image, "a"), before);
    let mechanism = scram::Mechanism::Sha512;
    let decoys = LastDecoys::default();
    let keyless =
        Method::Scram(Box::new(Scram { mechanism, nodes: None, secret_key: None, decoys }));
    let of_cluster_id = salt(&keyless, &image, "a");
    let log_dirs = vec![flowstone_types::Uuid(1 << 100)];
    let broker =
        flowstone_metadata::records::RegisterBrokerRecord { log_dirs, ..Default::default() };
    image.apply(broker.into(), &mut Delta::default()).unwrap();
    assert_ne!(salt(&keyless, &image, "a"), of_cluster_id, "the cluster id is not enough");
    assert_eq!(salt(&method, &image, "a"), before, "a key is enough");
    anna.iterations = 8192;
    image.apply(anna.into(), &mut Delta::default()).unwrap();
    assert!(salt(&method, &image, "a").ends_with(",i=8192"));
}

/// `SaslServerAuthenticator`: ApiVersions once, then SaslHandshake, then the messages.
#[test]
fn requests_come_in_order() {
    let allowed = |login: &Login| {
        for api in Api::ALL.iter().filter(|api| !api.row().before_authentication) {
            assert!(login.expects(*api as i16).is_err(), "{api:?}");
        }
        let all = [Api::ApiVersions, Api::SaslHandshake, Api::SaslAuthenticate];
        all.map(|api| login.expects(api as i16).is_ok())
    };
    let mut login = fresh();
    assert_eq!(allowed(&login), [true, true, false]);
    login.told_versions(false);
    assert_eq!(allowed(&login), [true, true, false], "the answer was an error");
    login.told_versions(true);
    assert_eq!(allowed(&login), [false, true, false]);
    assert_eq!(login.choose("SCRAM-SHA-256", 1), Err(Refused::Mechanism("SCRAM-SHA-256".into())));
    login.choose("PLAIN", 0).unwrap();
    assert!(login.is_bare());
    login.choose("PLAIN", 1).unwrap();
    assert_eq!(allowed(&login), [false, false, true]);
    assert!(!login.is_bare());
}

/// KIP-368.
#[test]
fn a_login_with_an_end_is_renewed() {
    let anna = account("PLAIN", "anna", "plain secret");
    let mut login = fresh();
    log_in(&mut login, &anna, START).unwrap();
    let end = START.after(SESSION);
    assert!(!login.is_expired(|| end));
    assert!(login.is_expired(|| end.after(Duration::from_millis(1))));

    assert!(login.renews(end) && login.is_renewal() && !fresh().is_renewal());
    log_in(&mut login, &anna, end).unwrap();
    assert!(!login.is_expired(|| end.after(SESSION)));
    assert!(!login.renews(end.after(RENEWAL_MIN / 2)), "once a second");

    let later = end.after(RENEWAL_MIN);
    assert!(login.renews(later));
    let other = log_in(&mut login, &account("SCRAM-SHA-512", "anna", "scram secret"), later);
    assert_eq!(other, Err(Refused::OtherMechanism("SCRAM-SHA-512".into(), "PLAIN")));
    let other = log_in(&mut login, &account("PLAIN", "ben", "b"), later);
    assert!(matches!(other, Err(Refused::OtherPrincipal { .. })), "{other:?}");
    assert!(!login.is_done());
}

/// The words of `SaslServerAuthenticator`.
#[test]
fn a_refused_renewal_is_told_as_a_reauthentication() {
    let logins = Arc::new(Logins {
        mechanisms: vec![Enabled {
            mechanism: SaslMechanism::ScramSha512,
            method: scram(None),
            session_max: Some(SESSION),
        }],
        ..Arc::into_inner(logins()).unwrap()
    });
    let mut login = Login::new(logins);
    let told = |login: &mut Login| {
        let refused = log_in(login, &account("SCRAM-SHA-512", "anna", "wrong"), START);
        refused.unwrap_err().told(login.is_renewal())
    };
    let words = |when| {
        format!(
            "Authentication failed during {when} due to invalid credentials with SASL mechanism SCRAM-SHA-512"
        )
    };
    assert_eq!(told(&mut Login::new(Arc::clone(login.logins()))), words("authentication"));
    log_in(&mut login, &account("SCRAM-SHA-512", "anna", "scram secret"), START).unwrap();
    assert!(login.renews(START));
    assert_eq!(told(&mut login), words("re-authentication"));
}

#[test]
fn a_login_without_an_end_stays() {
    let mut login = fresh();
    log_in(&mut login, &account("SCRAM-SHA-512", "anna", "scram secret"), START).unwrap();
    assert!(!login.is_expired(|| Instant::NEVER));
    assert!(!login.renews(START.after(SESSION)), "SaslHandshake is then refused, as in Kafka");
}

/// Controllers cannot read the credentials in their log before they have talked to each other. What they know may be old.
#[test]
fn controllers_know_the_user_of_the_nodes_by_their_configuration_too() {
    let own = NodesUser::new(scram::Mechanism::Sha512, account("SCRAM-SHA-512", "anna", "own"));
    let method = scram(Some(own));
    let logs_in = |user: &str, password: &str, image: &Image| {
        let account = account("SCRAM-SHA-512", user, password);
        let users = Users { method: &method, image, cluster_id: "cluster", now: WALL };
        let (awaited, first) = account.begin();
        let step = Exchange::Start.take(&first, &users).unwrap();
        let Step::Challenge(exchange, challenge) = step else { panic!("a challenge is next") };
        let (awaited, answer) = account.take(awaited, &challenge).unwrap().unwrap();
        let Ok(Step::Done(_, message)) = exchange.take(&answer, &users) else { return false };
        account.take(awaited, &message).expect("the server knows the password").is_none()
    };
    let empty = Image::default();
    let known = image();
    assert!(logs_in("anna", "own", &empty) && !logs_in("anna", "scram secret", &empty));
    assert!(logs_in("anna", "own", &known) && logs_in("anna", "scram secret", &known));
    assert!(!logs_in("anna", "wrong", &known) && !logs_in("ben", "own", &known));
}

/// KIP-48.
#[test]
fn a_delegation_token_logs_in_as_its_owner_until_it_ends() {
    let plain = account("SCRAM-SHA-512", "id", TOKEN_PASSWORD);
    let token = Account { is_token: true, ..plain.clone() };
    let mut login = fresh();
    assert_eq!(log_in(&mut login, &token, START), Ok(TOKEN_LIFE_MS));
    let who = login.who().unwrap();
    assert_eq!((&*who.principal, who.is_delegated), ("User:ben", true));
    let end = START.after(Duration::from_millis(TOKEN_LIFE_MS as u64));
    assert!(login.is_expired(|| end.after(Duration::from_millis(1))));
    assert!(log_in(&mut fresh(), &token, end).is_err());
    assert!(log_in(&mut fresh(), &plain, START).is_err(), "a token is no user");
    let user = Account { is_token: true, ..account("SCRAM-SHA-512", "anna", "scram secret") };
    assert!(log_in(&mut fresh(), &user, START).is_err(), "a user is no token");
}

/// RFC 7628, section 3.2.3, and KIP-368.
#[test]
fn an_oauth_token_bounds_the_session_and_an_error_is_acknowledged() {
    // {"alg":"none"} and {"sub":"anna","exp":1100}
    let token = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbm5hIiwiZXhwIjoxMTAwfQ.";
    let send = |header: &str, seconds| {
        let mut login = fresh();
        login.choose("OAUTHBEARER", 1).unwrap();
        let message = format!("n,{header},\x01auth=Bearer {token}\x01trace=7\x01\x01");
        let answer =
            take(&mut login, message.as_bytes(), START.after(Duration::from_secs(seconds)));
        (login, answer)
    };
    let (login, answer) = send("", 0);
    assert_eq!(answer.unwrap().session_ms, 60_000, "connections.max.reauth.ms is shorter");
    assert_eq!(login.who().unwrap().claims.as_ref().unwrap().all()["sub"], "anna");
    assert_eq!(send("a=anna", 70).1.unwrap().session_ms, 30_000);
    assert_eq!(send("a=ben", 0).1, Err(Refused::Invalid(Invalid::OtherUser, "OAUTHBEARER")));

    let (mut login, answer) = send("", 100);
    let error = r#"{"status":"invalid_token"}"#;
    assert_eq!(answer.unwrap().message, error.as_bytes());
    assert!(!login.is_done() && login.refusal().is_some());
    let refused = take(&mut login, b"\x01", START).unwrap_err();
    assert_eq!(refused.told(false), error);
    assert!(refused.to_string().contains("expired") && login.who().is_none());
}
