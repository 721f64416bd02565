//! OAuth tokens and Kerberos names: what is taken, and what must fail.

use flowstone_tls::credentials::Credentials;
use flowstone_tls::kerberos::Rules;
use flowstone_tls::oauth::{
    ClientFirst, InvalidToken, Jwt, KeySet, MODULE, Signed, Source, Token, Unsigned, Validator,
};
use flowstone_tls::{Settings, jaas};
use flowstone_types::Timestamp;

/// A key set, then a token for each algorithm, signed by OpenSSL. They are valid from second 1000 to second 2000.
const SIGNED: &str = include_str!("../golden/jwt.txt");

fn rules() -> Signed {
    Signed {
        issuer: Some("https://issuer.example.com".into()),
        audiences: vec!["kafka".into()],
        skew_ms: 30_000,
        user_claim: "sub".into(),
        scope_claim: "scope".into(),
    }
}

fn check(rules: Signed, token: &str, second: i64) -> Result<String, InvalidToken> {
    let keys = KeySet::parse(SIGNED.lines().next().unwrap().as_bytes()).unwrap();
    let verified =
        Validator::Signed(rules).check(&Jwt::read(token)?, &keys, Timestamp(second * 1000));
    verified.map(|verified| verified.user)
}

#[test]
fn each_algorithm_is_verified() {
    assert_eq!(SIGNED.lines().count(), 9);
    for token in SIGNED.lines().skip(1) {
        assert_eq!(check(rules(), token, 1500).as_deref(), Ok("anna"));
        for at in (0..token.len()).step_by(23) {
            let other = if &token[at..=at] == "A" { "B" } else { "A" };
            let changed = [&token[..at], other, &token[at + 1..]].concat();
            assert!(check(rules(), &changed, 1500).is_err(), "{changed}");
            assert!(check(rules(), &token[..at], 1500).is_err());
        }
    }
}

#[test]
fn times_issuer_and_audience_are_checked() {
    let token = SIGNED.lines().nth(1).unwrap();
    let at = |second| check(rules(), token, second).err();
    assert_eq!([at(969), at(970)], [Some(InvalidToken::Early), None]);
    assert_eq!([at(2029), at(2030)], [None, Some(InvalidToken::Expired)]);
    let with = |rules| check(rules, token, 1500);
    assert!(with(Signed { issuer: None, ..rules() }).is_ok());
    assert!(matches!(
        with(Signed { issuer: Some("a".into()), ..rules() }),
        Err(InvalidToken::Issuer(_))
    ));
    assert!(with(Signed { audiences: vec![], ..rules() }).is_ok());
    assert!(matches!(
        with(Signed { audiences: vec!["a".into()], ..rules() }),
        Err(InvalidToken::Audience(_))
    ));
    assert_eq!(with(Signed { user_claim: "aud".into(), ..rules() }).as_deref(), Ok("kafka"));
    assert_eq!(
        with(Signed { user_claim: "exp".into(), ..rules() }),
        Err(InvalidToken::Claim("exp".into()))
    );
    assert_eq!(check(rules(), &"a".repeat(70_000), 1500), Err(InvalidToken::TooLong));
}

#[test]
fn keys_for_other_purposes_are_left_out() {
    let keys = SIGNED.lines().next().unwrap();
    assert!(!KeySet::parse(format!("\u{feff}{keys}\r\n").as_bytes()).unwrap().is_empty());
    assert!(KeySet::parse(keys.replace("\"sig\"", "\"enc\"").as_bytes()).unwrap().is_empty());
    assert!(KeySet::parse(br#"{"keys":[{"kty":"oct","k":"AAAA"},7]}"#).unwrap().is_empty());
    let standard = keys.replace('_', "/").replace('-', "+").replace("P+", "P-");
    let dropped = |keys: &str| KeySet::parse(keys.as_bytes()).unwrap().dropped;
    assert_ne!(standard, keys);
    assert_eq!(dropped(&standard).len(), dropped(keys).len(), "base64 has two alphabets");
    let short = dropped(r#"{"keys":[{"kty":"RSA","kid":"old","n":"AQAB","e":"AQAB"}]}"#);
    assert!(short[0].starts_with("key \"old\" of type \"RSA\" is not used"), "{short:?}");
    assert!(KeySet::parse(b"[]").unwrap_err().contains("jwks_uri"));
    let pinned =
        KeySet::parse(keys.replace("\"use\"", "\"alg\": \"RS256\", \"use\"").as_bytes()).unwrap();
    let lacks = |line| pinned.lacks_key_of(&Jwt::read(SIGNED.lines().nth(line).unwrap()).unwrap());
    assert_eq!([lacks(1), lacks(2)], [false, true]);
}

fn credentials(mechanism: &str, line: &str, keys: &[(&str, &str)]) -> Result<Credentials, String> {
    let value =
        |key: &str| keys.iter().find(|(own, _)| *own == key).map(|(_, it)| (*it).to_owned());
    let read = |_: &str| Err(std::io::ErrorKind::NotFound.into());
    let settings =
        Settings { value: &value, read: &read, revocation_lists: &[], clock: || Timestamp(0) };
    Credentials::new(mechanism, &jaas::parse(line).unwrap(), &settings, "")
}

#[test]
fn an_unsigned_token_is_taken_by_the_unsecured_validator_only() {
    let line = format!(
        "{MODULE} required unsecuredLoginStringClaim_sub=anna unsecuredLoginListClaim_scope=\"|a|b\" \
         unsecuredLoginExtension_trace=\"7\";"
    );
    let Ok(Credentials::Token(client)) = credentials("OAUTHBEARER", &line, &[]) else { panic!() };
    let Source::Unsigned(claims, seconds) = &client.source else { panic!() };
    let token = Token::unsigned(claims, *seconds, Timestamp(0));
    assert_eq!((token.stale, token.ends), (Timestamp(2_880_000), Timestamp(3_600_000)));
    let message = client.conversation(&token).answer(&[]).unwrap().unwrap();
    assert!(message.ends_with(b".\x01trace=7\x01\x01"));
    let text = ClientFirst::read(&message).unwrap().token;
    assert!(matches!(check(rules(), text, 1), Err(InvalidToken::Algorithm(..))));
    let unsecured = |scopes: &str, token| {
        let line = format!("{MODULE} required unsecuredValidatorRequiredScope=\"{scopes}\";");
        let validator = Validator::Unsigned(Unsigned::new(&jaas::parse(&line).unwrap()).unwrap());
        validator.check(&Jwt::read(token).unwrap(), &KeySet::default(), Timestamp(1_500_000))
    };
    assert_eq!(unsecured("a b", text).unwrap().user, "anna");
    let told = unsecured("a c", text).unwrap_err().told();
    assert_eq!(told, r#"{"status":"insufficient_scope", "scope":"[a, c]"}"#);
    assert!(unsecured("", SIGNED.lines().nth(1).unwrap()).is_err());
}

#[test]
fn a_first_message_has_the_form_of_rfc_7628() {
    let message = b"n,a=a=2Cb,\x01host=h\x01port=143\x01auth=bEARER  a.b-c==\x01\x01";
    let first = ClientFirst::read(message).unwrap();
    assert_eq!((first.authorization.as_deref(), first.token), (Some("a,b"), "a.b-c=="));
    for end in 0..message.len() {
        assert!(ClientFirst::read(&message[..end]).is_err());
        for byte in 0..=u8::MAX {
            let changed = [&message[..end], &[byte], &message[end + 1..]].concat();
            let token = ClientFirst::read(&changed).map(|first| first.token);
            assert!(
                token.is_ok_and(|it| it.bytes().all(|it| it.is_ascii_graphic())) || token.is_err()
            );
        }
    }
    for bad in [
        "y,,\x01auth=Bearer a\x01\x01",
        "n,,\x01auth=Basic a\x01\x01",
        "n,,\x01auth=Bearer a\x01k1=v\x01\x01",
    ] {
        assert!(ClientFirst::read(bad.as_bytes()).is_err(), "{bad:?}");
    }
}

#[test]
fn a_line_that_cannot_log_in_says_what_is_missing() {
    let handler = (
        "sasl.login.callback.handler.class",
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
    );
    let url = |url| ("sasl.oauthbearer.token.endpoint.url", url);
    let bare = format!("{MODULE} required clientSecret=hunter2;");
    for (keys, want) in [
        (&[][..], "where tokens come from"),
        (&[handler], "token.endpoint.url is missing"),
        (&[handler, url("ldap://h")], "must begin with https://"),
        (&[handler, url("http://h")], "clientId"),
        (&[(handler.0, "com.acme.Tokens")], "Java classes"),
    ] {
        let why = credentials("OAUTHBEARER", &bare, keys).unwrap_err();
        assert!(why.contains(want) && !why.contains("hunter2"), "{why}");
    }
    let line =
        "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true serviceName=kafka;";
    let why = credentials("GSSAPI", line, &[("sasl.kerberos.service.name", "other")]).unwrap_err();
    assert!(why.contains("remove one of them"), "{why}");
    let why = credentials("GSSAPI", line, &[]).unwrap_err();
    let want = if flowstone_tls::fips::IS_BUILD { "use SCRAM" } else { "needs principal" };
    assert!(why.contains(want), "{why}");
}

/// What Apache Kafka 4.3.1 makes of each name (`golden/KerberosNames.java`).
#[test]
fn kerberos_names_become_the_users_that_kafka_makes() {
    let cases = include_str!("../golden/kafka-kerberos-names.txt");
    assert!(cases.lines().count() > 100);
    for case in cases.lines() {
        let [rules, name, want] = case.split(' ').collect::<Vec<_>>()[..] else { panic!("{case}") };
        let rules: Vec<_> = rules.split(',').map(str::to_owned).collect();
        let user =
            Rules::parse(&rules, "EXAMPLE.COM").ok().and_then(|rules| rules.apply(name).ok());
        assert_eq!(user.as_deref().unwrap_or("!"), want, "{case}");
    }
}
