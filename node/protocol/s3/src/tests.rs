use std::time::Duration;

use bytes::Bytes;
use flowstone_http::Head;
use flowstone_types::Timestamp;

use crate::signature::{Request, sign};
use crate::*;

const RETRIES: Retries = Retries { attempts: 6, first_pause: Duration::from_millis(50) };

fn credentials() -> Credentials {
    Credentials { id: "a".to_owned(), secret: "b".to_owned(), token: None }
}

fn parse(file: &[u8], profile: &str) -> Result<Credentials, String> {
    let CredentialSource::Profile(files) = CredentialSource::file("f", profile) else { panic!() };
    files.access_key(&|_| Ok(file.to_vec()))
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
    assert!(parse(file.as_bytes(), "other").is_err());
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
        &parse(file.as_bytes(), "default").unwrap(),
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
    let bucket = Bucket::default();
    let mut requests = Vec::new();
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
fn only_the_requested_bytes_count_and_only_s3_says_that_an_object_is_absent() {
    let bucket = Bucket::default();
    let learned = Learned::default();
    let range = 10..20;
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
    let bucket = Bucket::default();
    let learned = Learned::default();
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

/// The access key id, the kind of source, or the error. Nothing is contacted.
fn chosen(only: Option<Provider>, variables: &[(&str, &str)]) -> String {
    let read = |path: &str| {
        let text = match path {
            "/home/.aws/credentials" => {
                "[default]\naws_access_key_id=home\naws_secret_access_key=s\n[split]\naws_access_key_id=split"
            }
            "/home/.aws/config" => {
                "[default]\naws_access_key_id=config\n[profile split]\naws_secret_access_key=s\n\
                 [profile pod]\nrole_arn=r\nweb_identity_token_file=/t\n[profile role]\nrole_arn=r\nsource_profile=default\n\
                 [plain]\naws_access_key_id=plain\naws_secret_access_key=s"
            }
            "/named" => "[default]\naws_access_key_id=named\naws_secret_access_key=s",
            _ => return Err("no such file".to_owned()),
        };
        Ok(text.into())
    };
    let variable = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
    let is_amazon = is_amazon("amazonaws.com.lan");
    let environment = Environment { variable: &variable, read: &read, region: "r", is_amazon };
    match environment.source(only, "the file") {
        Ok(CredentialSource::Static(key)) => format!("{}:{}:{:?}", key.id, key.secret, key.token),
        Ok(CredentialSource::Profile(files)) => files.access_key(&read).unwrap().id,
        Ok(CredentialSource::WebIdentity { token_file, .. }) => format!("web {token_file}"),
        Ok(CredentialSource::Container { url, .. } | CredentialSource::Instance { url }) => url,
        Err(why) => why,
    }
}

/// Each value ends as a Kubernetes Secret from `echo` does.
const ALL_SOURCES: [(&str, &str); 8] = [
    ("AWS_ACCESS_KEY_ID", " id\n"),
    ("AWS_SECRET_ACCESS_KEY", "secret\r\n"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token\n"),
    ("AWS_ROLE_ARN", "r\n"),
    ("AWS_SHARED_CREDENTIALS_FILE", "/named\n"),
    ("HOME", "/home"),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1\n"),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:2/\n"),
];

#[test]
fn the_chain_takes_the_first_source_and_a_class_only_its_own() {
    let found =
        ["id:secret:None", "web /token", "named", "http://127.0.0.1:1", "http://127.0.0.1:2"];
    for ((provider, first), want) in Provider::CHAIN.into_iter().zip([0, 2, 4, 6, 7]).zip(found) {
        assert_eq!(chosen(Some(provider), &ALL_SOURCES), want);
        assert_eq!(chosen(None, &ALL_SOURCES[first..]), want);
        let refusal = chosen(Some(provider), &[("AWS_EC2_METADATA_DISABLED", "TRUE\n")]);
        assert!(
            refusal.starts_with(&format!("{}CredentialsProvider finds no", provider.name())),
            "{refusal}"
        );
    }
    assert!(chosen(None, &[]).starts_with("S3 needs credentials"), "the store is not Amazon's");
}

#[test]
fn a_profile_is_found_in_both_files_of_the_home_directory() {
    for (profile, want) in [
        ("", "home"),
        ("split\n", "split"),
        ("pod", "web /t"),
        ("role", "the profile role has source_profile, which is not supported"),
        ("plain", "the profile plain lacks aws_access_key_id"),
    ] {
        let found = chosen(None, &[("HOME", "/home"), ("AWS_PROFILE", profile)]);
        assert!(found == want || found.contains(&format!(": {want}")), "{profile}: {found}");
    }
}

#[test]
fn no_line_of_a_credentials_file_is_silently_misread() {
    for (lines, want) in [
        ("[other]# comment\naws_access_key_id=other", "a"),
        ("[other];\naws_access_key_id=other", "a"),
        ("[profile default]\naws_access_key_id=other", "a"),
        ("s3 =\n  aws_access_key_id=other", "a"),
        ("s3 =\n  x=y\naws_access_key_id=later", "later"),
        ("a note\n[other]\ncredential_process=x\naws_x", "a"),
        ("[other\naws_access_key_id=other", "f: line 4 lacks its ]"),
        ("aws_session_token: t==", "f: line 4 is not written as KEY = VALUE"),
        ("credential_process=x", "f: the profile default has credential_process"),
        (
            "role_arn=r\ncredential_source=Environment",
            "f: the profile default has credential_source",
        ),
    ] {
        let file =
            format!("[default]\r\naws_access_key_id=a\r\naws_secret_access_key=b\r\n{lines}");
        match parse(file.as_bytes(), "default") {
            Ok(key) => assert_eq!(key.id, want, "{lines}"),
            Err(why) => assert!(why.starts_with(want), "{lines}: {why}"),
        }
    }
}

#[test]
fn only_the_beginning_of_an_upload_has_the_headers_of_the_object() {
    let write_headers = vec![("x-amz-server-side-encryption", "aws:kms".to_owned())];
    let bucket = Bucket { write_headers, ..Bucket::default() };
    let learned = Learned::default();
    for (action, line, has_header) in [
        (Action::BeginUpload { has_checksums: true }, "POST /a/b?uploads=", true),
        (
            Action::Part { upload: "u+", number: 2, framed: None },
            "PUT /a/b?partNumber=2&uploadId=u%2B",
            false,
        ),
        (Action::CompleteUpload("u", [0; 32]), "POST /a/b?uploadId=u", false),
        (Action::AbortUpload("u"), "DELETE /a/b?uploadId=u", false),
    ] {
        let sent = Exchange::new(&bucket, &learned, RETRIES, "a/b", action)
            .request(&credentials(), Timestamp(0));
        assert_eq!(format!("{} {}", sent.method, sent.target), line);
        assert_eq!(sent.headers.contains_key("x-amz-server-side-encryption"), has_header);
    }
}

#[test]
fn an_upload_is_complete_only_if_the_body_says_so() {
    let bucket = Bucket::default();
    let learned = Learned::default();
    for (body, next) in [
        (" \n<?xml version=\"1.0\"?><CompleteMultipartUploadResult/>", "End(Ok(Done"),
        ("<Error><Code>InternalError</Code></Error>", "Request"),
        ("", "End(Err"),
    ] {
        let action = Action::CompleteUpload("u", [0; 32]);
        let mut exchange = Exchange::new(&bucket, &learned, RETRIES, "x", action);
        let got = format!("{:?}", exchange.take(&head(200, ""), body.into(), Timestamp(0)));
        assert!(got.starts_with(next), "{body}: {got}");
    }
}

#[test]
fn a_version_id_shows_that_deleted_objects_are_kept() {
    for (header, keeps) in
        [("", false), ("x-amz-version-id: null", false), ("x-amz-version-id: 3", true)]
    {
        let bucket = Bucket::default();
        let learned = Learned::default();
        let mut exchange = Exchange::new(&bucket, &learned, RETRIES, "x", Action::Delete);
        exchange.take(&head(204, header), Bytes::new(), Timestamp(0));
        assert_eq!(learned.keeps_versions.get(), keeps, "{header}");
    }
}

#[test]
fn a_credentials_file_may_have_the_keys_of_a_broker() {
    let file =
        b"rsm.config.storage.aws.access.key.id=a\r\nrsm.config.storage.aws.secret.access.key = b";
    assert!(parse(file, "default") == Ok(credentials()));
}

#[test]
fn a_credentials_file_may_have_quotes_and_comments() {
    for (written, secret) in
        [("\"b\"", "b"), ("b= # c", "b="), ("'b #'\t; it's c", "b #"), ("#b;c'", "#b;c'")]
    {
        let file = format!(
            "[other]\n[default] # c\naws_access_key_id=a\naws_secret_access_key = {written}"
        );
        assert_eq!(parse(file.as_bytes(), "default").unwrap().secret, secret);
    }
}

#[test]
fn the_list_of_parts_counts_from_one_and_escapes_the_etags() {
    assert_eq!(
        list_of_parts(&[("a&<".to_owned(), Some("c".to_owned())), ("b".to_owned(), None)]),
        "<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
         <Part><ETag>a&amp;&lt;</ETag><ChecksumCRC32C>c</ChecksumCRC32C><PartNumber>1</PartNumber></Part>\
         <Part><ETag>b</ETag><PartNumber>2</PartNumber></Part></CompleteMultipartUpload>"
    );
}
