use flowstone_backup::Page;
use flowstone_backup::s3::{Credentials, Request, error_code, listing, sign};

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
