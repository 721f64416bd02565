use std::time::Duration;

use bytes::Bytes;
use flowstone_client::http::Head;
use flowstone_types::Timestamp;

use crate::signature::{Request, sign};
use crate::*;

const RETRIES: Retries =
    Retries { attempts: 6, first_pause: Duration::from_millis(50), has_quota: true };

fn credentials() -> Credentials {
    Credentials { id: "a".to_owned(), secret: "b".to_owned(), token: None }
}

fn head(status: u16, header: &str) -> Head {
    let headers = header.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned()));
    Head { status, headers: headers.into_iter().collect() }
}

/// The example "GET Object" of Amazon's description of Signature Version 4.
#[test]
fn the_signature_is_that_of_the_documented_example() {
    let file = "\u{feff}[other]\r\naws_session_token = x\r\n[default] \r\n# aws_session_token = y\r\n\
                aws_access_key_id = AKIAIOSFODNN7EXAMPLE\r\naws_secret_access_key=wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY \r\n";
    assert!(Credentials::parse(file.as_bytes(), "other").is_none());
    let request = Request {
        method: "GET",
        host: "examplebucket.s3.amazonaws.com",
        path: "/test.txt",
        query: "",
        headers: &[("range", "bytes=0-9".to_owned())],
        body_sha256: Some(flowstone_tls::sha256(b"")),
    };
    let headers = sign(
        &request,
        &Credentials::parse(file.as_bytes(), "default").unwrap(),
        "us-east-1",
        Timestamp(1_369_353_600_000),
    );
    assert!(
        headers["authorization"]
            .ends_with("=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41")
    );
}

#[test]
fn only_a_whole_listing_is_taken() {
    let page = r#"<?xml version="1.0"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
        <IsTruncated>true</IsTruncated><Contents><Key>a&amp;b/1</Key><Size>7</Size><LastModified>1970-01-01T00:00:01.500Z</LastModified></Contents>
        <NextContinuationToken>t</NextContinuationToken></ListBucketResult>"#;
    let object = Object { key: "1".to_owned(), bytes: 7, modified: Timestamp(1500) };
    let expected = Page { objects: vec![object], next: Some("t".to_owned()) };
    assert_eq!(listing(page.as_bytes(), "a&b/"), Some(expected));
    for wrong in
        [&page[..150], "<html></html>", "", &page.replace("NextContinuationToken", "NextMarker")]
    {
        assert_eq!(listing(wrong.as_bytes(), "a&b/"), None);
    }
    assert_eq!(error_code("<a>".repeat(100_000).as_bytes()), None, "the parser does not recurse");
    assert_eq!(error_code(b"<Error><Code>NoSuchKey</Code></Error>").as_deref(), Some("NoSuchKey"));
}

/// The requests of a creation that gets these statuses, each with its optional headers; and its outcome.
fn create(learned: &Learned, statuses: &[u16]) -> (String, Option<Outcome>) {
    let (bucket, mut requests) = (Bucket::default(), Vec::new());
    let mut exchange = Exchange::new(&bucket, learned, RETRIES, "x", Action::Create([0; 32]));
    for &status in statuses {
        let request = exchange.request(&credentials(), Timestamp(0));
        let has = |header, word| if request.headers.contains_key(header) { word } else { "" };
        requests.push(
            [request.method, has("if-none-match", "+if"), has("x-amz-checksum-sha256", "+sum")]
                .concat(),
        );
        let body = if status == 404 { "<Error><Code>NoSuchKey</Code></Error>" } else { "" }.into();
        if let Next::End(outcome) = exchange.take(&head(status, ""), body, Timestamp(0)) {
            return (requests.join(" "), outcome.ok());
        }
    }
    panic!("it wants more than {requests:?}");
}

#[test]
fn a_creation_does_without_the_headers_that_the_server_lacks() {
    let learned = Learned::default();
    for (statuses, requests, outcome) in [
        (&[503, 412][..], "PUT+if+sum PUT+if+sum", Some(Outcome::Exists)),
        (&[501, 404, 200], "PUT+if+sum GET PUT+sum", Some(Outcome::Done)),
        (&[200], "GET", Some(Outcome::Exists)),
        (&[404, 501, 200], "GET PUT+sum PUT", Some(Outcome::Done)),
        (&[404, 501], "GET PUT", None),
        (&[500; 9], "GET GET GET GET GET GET", None),
    ] {
        assert_eq!(create(&learned, statuses), (requests.to_owned(), outcome));
    }
}

#[test]
fn retries_cease_in_an_outage_and_return_with_successes() {
    let learned = Learned::default();
    let attempts = || create(&learned, &[500; 9]).0.split(' ').count();
    assert_eq!([(); 9].map(|()| attempts()), [6, 6, 6, 6, 6, 6, 6, 1, 1]);
    for _ in 0..14 {
        create(&learned, &[200]);
    }
    assert_eq!(attempts(), 2);
}

#[test]
fn only_the_requested_bytes_count_and_only_s3_says_that_an_object_is_absent() {
    let (bucket, learned, range) = (Bucket::default(), Learned::default(), 10..20);
    for (status, header, wanted, next) in [
        (206, "Content-Range: bytes 10-19/50", Wanted::Part(0..10), "Object"),
        (206, "Content-Range: bytes 8-31/*", Wanted::Part(2..12), "Object"),
        (200, "Content-Length: 50", Wanted::Part(10..20), "Object"),
        (206, "Content-Range: bytes 11-20/50", Wanted::Nothing, "Request(50ms)"),
        (206, "Content-Length: 10", Wanted::Nothing, "Request(50ms)"),
        (206, "Content-Range: bytes 10-14/15", Wanted::Nothing, "Damaged"),
        (416, "", Wanted::Document, "Damaged"),
        (404, "", Wanted::Document, "Refused"),
        (429, "", Wanted::Document, "Request(1s)"),
    ] {
        let mut exchange =
            Exchange::new(&bucket, &learned, RETRIES, "x", Action::Get(Some(&range)));
        assert_eq!(exchange.wanted(&head(status, header)), wanted);
        let got = format!("{:?}", exchange.take(&head(status, header), Bytes::new(), Timestamp(0)));
        assert!(got.contains(next), "{status} {header}: {got}");
    }
}

#[test]
fn a_refusal_corrects_the_clock_and_then_renews_the_credentials_once() {
    let (bucket, learned) = (Bucket::default(), Learned::default());
    let mut exchange = Exchange::new(&bucket, &learned, RETRIES, "x", Action::Delete);
    let refusal = head(403, "Date: Thu, 01 Jan 1970 01:00:00 GMT");
    for (date, next) in [
        ("19700101T000000Z", "Request"),
        ("19700101T010000Z", "Renew"),
        ("19700101T010000Z", "End"),
    ] {
        assert_eq!(exchange.request(&credentials(), Timestamp(0)).headers["x-amz-date"], date);
        assert!(
            format!("{:?}", exchange.take(&refusal, Bytes::new(), Timestamp(0))).starts_with(next)
        );
    }
}

#[test]
fn a_store_of_another_maker_gets_no_credentials_that_the_environment_does_not_name() {
    assert!(
        CredentialSource::of_environment(&|_| None, "r", is_amazon("amazonaws.com.lan")).is_none()
    );
}

#[test]
fn a_credentials_file_may_have_the_keys_of_a_broker() {
    let file =
        b"rsm.config.storage.aws.access.key.id=a\r\nrsm.config.storage.aws.secret.access.key = b";
    assert!(Credentials::parse(file, "default") == Some(credentials()));
}

#[test]
fn a_credentials_file_may_have_quotes_and_comments() {
    for (written, secret) in
        [("\"b\"", "b"), ("b= # c", "b="), ("'b #'\t; it's c", "b #"), ("#b;c'", "#b;c'")]
    {
        let file = format!(
            "[other]\n[default] # c\naws_access_key_id=a\naws_secret_access_key = {written}"
        );
        assert_eq!(Credentials::parse(file.as_bytes(), "default").unwrap().secret, secret);
    }
}
