use flowstone_backup::s3::{
    Bucket, Credentials, Exchange, Next, Request, error_code, listing, sign,
};
use flowstone_backup::{Action, Outcome, Page};
use flowstone_client::http::Response;
use flowstone_types::Timestamp;

/// The example "GET Object" of Amazon's description of Signature Version 4.
#[test]
fn the_signature_is_that_of_the_documented_example() {
    let file = "\u{feff}[other]\r\naws_session_token = x\r\n[default] \r\n# aws_session_token = y\r\n\
                aws_access_key_id = AKIAIOSFODNN7EXAMPLE\r\naws_secret_access_key=wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY \r\n";
    assert!(Credentials::parse(file, "other").is_none());
    let request = Request {
        method: "GET",
        host: "examplebucket.s3.amazonaws.com",
        path: "/test.txt",
        query: "",
        headers: &[("range", "bytes=0-9")],
        body_sha256: flowstone_tls::sha256(b""),
    };
    let headers = sign(
        &request,
        &Credentials::parse(file, "default").unwrap(),
        "us-east-1",
        "20130524T000000Z",
    );
    assert!(
        headers["authorization"]
            .ends_with("=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41")
    );
}

#[test]
fn only_a_whole_listing_is_taken() {
    let page = r#"<?xml version="1.0"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
        <IsTruncated>true</IsTruncated><Contents><Key>a&amp;b/1</Key></Contents>
        <NextContinuationToken>t</NextContinuationToken></ListBucketResult>"#;
    let expected = Page { names: vec!["1".to_owned()], next: Some("t".to_owned()) };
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
fn create(bucket: &Bucket, statuses: &[u16]) -> (String, Option<Outcome>) {
    let credentials = Credentials { id: "a".to_owned(), secret: "b".to_owned(), token: None };
    let (action, mut requests) = (Action::Create(vec![1]), Vec::new());
    let mut exchange = Exchange::new(bucket, "x", &action);
    for &status in statuses {
        let request = exchange.request(&credentials, Timestamp(0));
        let has = |header, word| if request.headers.contains_key(header) { word } else { "" };
        requests.push(
            [request.method, has("if-none-match", "+if"), has("x-amz-checksum-sha256", "+sum")]
                .concat(),
        );
        let body = if status == 404 { "<Error><Code>NoSuchKey</Code></Error>" } else { "" }.into();
        if let Next::End(outcome) = exchange.take(Ok(Response { status, body })) {
            return (requests.join(" "), outcome.ok());
        }
    }
    panic!("it wants more than {requests:?}");
}

#[test]
fn a_creation_does_without_the_headers_that_the_server_lacks() {
    let bucket = Bucket::default();
    for (statuses, requests, outcome) in [
        (&[503, 412][..], "PUT+if+sum PUT+if+sum", Some(Outcome::Exists)),
        (&[501, 404, 200], "PUT+if+sum GET PUT+sum", Some(Outcome::Done)),
        (&[200], "GET", Some(Outcome::Exists)),
        (&[404, 501, 200], "GET PUT+sum PUT", Some(Outcome::Done)),
        (&[404, 501], "GET PUT", None),
        (&[500; 9], "GET GET GET GET GET GET", None),
    ] {
        assert_eq!(create(&bucket, statuses), (requests.to_owned(), outcome));
    }
}
