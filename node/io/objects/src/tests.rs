//! Both kinds of store. All servers are in the simulated world, and no test reads the environment of the process.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_bucket::{Bucket, Fault, Request};
use flowstone_runtime::sim::World;
use flowstone_runtime::{block_on, deadline, local, now, sleep, spawn};
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::ObjectError::{Damaged, NotFound, Refused, Unavailable};
use crate::{BucketSettings, Location, ObjectError, ObjectStore};

const URL: &str = "http://127.0.0.1:9000";
const KEYS: &[(&str, &str)] = &[("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
/// It is no multiple of a piece.
const PART_BYTES: u64 = 250_000;
const SECOND: Duration = Duration::from_secs(1);

fn with_bucket(
    variables: &[(&str, &str)],
    test: impl AsyncFnOnce(ObjectStore, Rc<Bucket>) + 'static,
) {
    let settings = BucketSettings {
        endpoint: URL.into(),
        name: "bucket".into(),
        prefix: "p q/r".into(),
        ..BucketSettings::default()
    };
    let mut location = Location::bucket(settings, &|name| {
        Some(variables.iter().find(|it| it.0 == name)?.1.to_owned())
    })
    .unwrap();
    location.limits.part_bytes = PART_BYTES;
    let world = World::new(7);
    let bucket = Bucket::new();
    let (done, ended) = local::oneshot();
    world.spawn_on(world.machine("host"), async move {
        spawn(Rc::clone(&bucket).serve(SocketAddr::from(([127, 0, 0, 1], 9000))));
        sleep(SECOND).await;
        test(ObjectStore::new(&location), bucket).await;
        done.send(()).unwrap();
    });
    world.run(ended).unwrap();
}

struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path =
            std::env::temp_dir().join(format!("flowstone-objects-{}-{name}", std::process::id()));
        fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

fn content() -> Bytes {
    (0..100_000_u32).map(|at| (at % 251) as u8).collect()
}

/// The source fails after `pieces` of the ten.
async fn stream(store: &ObjectStore, key: &str, pieces: usize) -> Result<(), ObjectError> {
    let all = content();
    let pieces = all.chunks(10_000).take(pieces).map(Bytes::copy_from_slice);
    let written =
        store.put_stream(key, 100_000, pieces, async |it| it.next().ok_or(Damaged(String::new())));
    written.await
}

/// Five parts of eleven pieces, which all differ. The source fails after `pieces` of them.
async fn stream_parts(store: &ObjectStore, key: &str, pieces: u8) -> Result<(), ObjectError> {
    let piece = |number| Bytes::from(vec![number; 100_000]);
    let next =
        async |numbers: &mut Range<u8>| numbers.next().map(piece).ok_or(Damaged(String::new()));
    store.put_stream(key, 1_100_000, 0..pieces, next).await?;
    assert!(store.get(key, None).await? == (0..11).map(piece).collect::<Vec<_>>().concat());
    Ok(())
}

#[test]
fn a_large_object_goes_up_in_parts_despite_each_fault() {
    for fault in [
        Fault::error(503, "SlowDown"),
        Fault::LoseRequest,
        Fault::LoseResponse,
        Fault::Flip,
        Fault::Delay(1000 * SECOND),
    ] {
        with_bucket(KEYS, async move |store, bucket| {
            let mut count = 0;
            bucket.on_request(move |it| {
                assert!(it.body.len() < PART_BYTES as usize + 100, "it is not in parts");
                count += usize::from(it.values.contains_key("partNumber"));
                (it.values.contains_key("partNumber") && count % 2 == 1).then(|| fault.clone())
            });
            stream_parts(&store, "a", 11).await.unwrap();
            assert!(bucket.uploads.borrow().is_empty());
        });
    }
}

#[test]
fn an_upload_that_fails_leaves_no_object_and_no_parts() {
    with_bucket(KEYS, async |store, bucket| {
        assert_eq!(stream_parts(&store, "a", 7).await, Err(Damaged(String::new())));
        bucket.on_request(|it| {
            (it.method == "POST" && !it.body.is_empty()).then(|| Fault::error(200, "InternalError"))
        });
        assert!(matches!(stream_parts(&store, "a", 11).await, Err(Unavailable(_))));
        sleep(SECOND).await;
        assert!(bucket.uploads.borrow().is_empty() && bucket.objects.borrow().is_empty());
    });
}

#[test]
fn a_server_that_refuses_parts_gets_one_request() {
    for (refused, fault) in [
        ("uploads", Fault::error(501, "NotImplemented")),
        ("uploads", Fault::Answer(200, String::new())),
        ("uploads", Fault::LoseRequest),
        ("partNumber", Fault::error(403, "AccessDenied")),
    ] {
        with_bucket(KEYS, async move |store, bucket| {
            bucket.on_request(move |it| it.values.contains_key(refused).then(|| fault.clone()));
            stream_parts(&store, "a", 11).await.unwrap();
            assert!(bucket.uploads.borrow().is_empty());
            bucket.on_request(|it| {
                assert_ne!(it.method, "POST", "the refusal is remembered");
                None
            });
            stream_parts(&store, "b", 11).await.unwrap();
        });
    }
}

#[test]
fn a_server_may_take_long_to_store_a_stream() {
    with_bucket(KEYS, async |store, bucket| {
        let is_stored = |it: &Request| it.body.len() > 100 && it.method != "GET";
        bucket.on_request(move |it| is_stored(it).then_some(Fault::Delay(12 * SECOND)));
        stream(&store, "a", 10).await.unwrap();
        stream_parts(&store, "b", 11).await.unwrap();
    });
}

async fn check_all_calls(store: ObjectStore) {
    assert!(matches!(store.get("t/0/a", None).await, Err(NotFound(_))));
    stream(&store, "t/0/a", 10).await.unwrap();
    assert_eq!(stream(&store, "t/0/failed", 9).await, Err(Damaged(String::new())));
    for (key, is_new) in [("t/0/a", false), ("t/0/b+", true), ("t-1/a", true), ("u", true)] {
        assert_eq!(store.create(key, Bytes::new()).await, Ok(is_new));
    }
    store.put("u", "new".into()).await.unwrap();
    assert_eq!(store.get("u", None).await, Ok("new".into()));
    assert_eq!(store.get("t/0/a", Some(7..100_000)).await, Ok(content().slice(7..)));
    for range in [7..100_001, 100_000..100_001] {
        assert!(matches!(store.get("t/0/a", Some(range)).await, Err(Damaged(_))));
    }
    sleep(SECOND).await;
    let listed = async |prefix: &str| {
        let objects = store.list_all(prefix).await.unwrap();
        objects.iter().map(|it| format!("{}={}", it.key, it.bytes)).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(listed("t").await, "t-1/a=0 t/0/a=100000 t/0/b+=0");
    assert_eq!(store.list("", Some("t/0/a"), None).await.unwrap().objects[0].key, "t/0/b+");
    store.delete(&["t/0/a", "absent", "t/0/b+"]).await.unwrap();
    assert_eq!(listed("t/0/").await, "");
}

#[test]
fn a_bucket_and_a_directory_answer_alike() {
    with_bucket(KEYS, async |store, bucket| {
        bucket.page_keys.set(1);
        check_all_calls(store).await;
        let folder = Folder::new("alike");
        check_all_calls(ObjectStore::new(&Location::directory(&folder.0, "p q/r"))).await;
    });
}

#[test]
fn a_read_gets_its_bytes_despite_each_fault() {
    with_bucket(KEYS, async |store, bucket| {
        store.put("a", content()).await.unwrap();
        for (fault, new_connections) in [
            (Fault::error(503, "SlowDown"), 0),
            (Fault::Close, 1),
            (Fault::Cut, 1),
            (Fault::LoseResponse, 1),
            (Fault::Delay(1000 * SECOND), 1),
            (Fault::IgnoreRange, 0),
            (Fault::Chunked, 0),
        ] {
            let mut once = Some(fault.clone());
            bucket.on_request(move |_| once.take());
            bucket.connections.set(0);
            let ranges = [20_001..20_002, 20_002..60_000, 60_000..100_000];
            let parts =
                ranges.clone().map(|it| content().slice(it.start as usize..it.end as usize));
            assert_eq!(store.get_ranges("a", &ranges).await, Ok(parts.into()));
            for _ in 0..3 {
                assert_eq!(
                    store.get("a", Some(20_001..100_000)).await,
                    Ok(content().slice(20_001..))
                );
            }
            assert_eq!(bucket.connections.get(), new_connections, "{fault:?}");
        }
    });
}

#[test]
fn a_stream_that_is_damaged_in_transit_is_not_stored() {
    with_bucket(KEYS, async |store, bucket| {
        // One request, so that its body has several chunks.
        bucket.on_request(|it| (it.method == "POST").then(|| Fault::error(501, "NotImplemented")));
        store
            .put_stream::<_, ObjectError>("a", 1_100_000, (), async |()| Ok(content()))
            .await
            .unwrap();
        assert_eq!(store.get("a", Some(1_000_000..1_100_000)).await, Ok(content()));
        bucket.on_request(|_| Some(Fault::Flip));
        assert!(
            matches!(stream(&store, "b", 10).await, Err(Unavailable(why)) if why.contains("BadDigest"))
        );
        assert_eq!(bucket.objects.borrow().len(), 1);
    });
}

#[test]
fn a_server_without_trailing_checksums_gets_plain_streams() {
    for fault in
        [Fault::IgnoreTrailer, Fault::error(403, "SignatureDoesNotMatch"), Fault::LoseRequest]
    {
        with_bucket(KEYS, async move |store, bucket| {
            bucket.on_request(move |it| {
                it.values.contains_key("x-amz-trailer").then(|| fault.clone())
            });
            stream(&store, "a", 10).await.unwrap();
            assert_eq!(store.get("a", None).await, Ok(content()));
            assert_eq!(bucket.objects.borrow().len(), 1);
        });
    }
}

#[test]
fn a_busy_server_gets_no_upload_without_a_checksum() {
    with_bucket(KEYS, async |store, bucket| {
        let refuse_trailers = |fault: Fault| {
            bucket.on_request(move |it| {
                it.values.contains_key("x-amz-trailer").then(|| fault.clone())
            });
        };
        refuse_trailers(Fault::error(503, "SlowDown"));
        assert!(matches!(stream(&store, "a", 10).await, Err(Unavailable(_))));
        assert_eq!(bucket.objects.borrow().len(), 0);
        bucket.on_request(|_| None);
        stream(&store, "a", 10).await.unwrap();
        refuse_trailers(Fault::error(403, "AccessDenied"));
        assert!(matches!(stream(&store, "b", 10).await, Err(Refused(_))), "it has a trailer");
    });
}

#[test]
fn a_failing_bucket_is_neither_empty_nor_waited_for() {
    with_bucket(KEYS, async |store, bucket| {
        bucket.on_request(|_| Some(Fault::Delay(1000 * SECOND)));
        assert_eq!(deadline(now().after(SECOND), stream(&store, "a", 10)).await, None);
        assert!(matches!(
            deadline(now().after(31 * SECOND), store.get("a", None)).await,
            Some(Err(Unavailable(_)))
        ));
        bucket.on_request(|_| Some(Fault::Answer(200, "<html/>".into())));
        assert!(matches!(store.list_all("").await, Err(Unavailable(_))));
        bucket.on_request(|_| Some(Fault::error(404, "NoSuchBucket")));
        assert!(
            matches!(stream(&store, "a", 10).await, Err(Refused(why)) if why.contains("Create the bucket"))
        );
    });
}

/// The bucket takes only the newest key. Each issuer requires the token that it is documented to get.
#[test]
fn credentials_of_each_source_are_renewed() {
    let folder = Folder::new("credentials");
    let [file, token] = ["file", "token"].map(|name| folder.0.join(name).display().to_string());
    let sts = format!("{URL}/sts");
    let agent = format!("{URL}/agent");
    fs::write(&token, "to+ken\n").unwrap();
    let sources: [&[(&str, &str)]; 4] = [
        &[("AWS_SHARED_CREDENTIALS_FILE", &file)],
        &[
            ("AWS_WEB_IDENTITY_TOKEN_FILE", &token),
            ("AWS_ROLE_ARN", "r"),
            ("AWS_ENDPOINT_URL_STS", &sts),
        ],
        &[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token),
        ],
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", URL)],
    ];
    for variables in sources {
        let newest = Rc::new(Cell::new(0));
        let is_down = Rc::new(Cell::new(false));
        let refusals = Rc::new(Cell::new(0));
        let file = file.clone();
        let seen = (Rc::clone(&newest), Rc::clone(&is_down), Rc::clone(&refusals));
        let issue = move |key: u32, works: bool| {
            let text =
                format!("aws_access_key_id=i\naws_secret_access_key=s\naws_session_token={key}");
            fs::write(&file, if works { &*text } else { "" }).unwrap();
            newest.set(key);
            is_down.set(!works);
        };
        issue(1, true);
        with_bucket(variables, async move |store, bucket| {
            bucket.on_request(move |request| {
                let key = seen.0.get().to_string();
                let has = |name: &str, value: &str| request.values.get(name).is_some_and(|it| it == value);
                let json = format!(r#"{{"AccessKeyId":"i","SecretAccessKey":"s","Token":"{key}"}}"#);
                let body = match (&*request.method, request.key.trim_start_matches("/latest/meta-data/iam")) {
                    ("DELETE", _) if has("x-amz-security-token", &key) => return None,
                    ("DELETE", _) => {
                        seen.2.update(|count| count + 1);
                        return Some(Fault::error(400, "ExpiredToken"));
                    }
                    _ if seen.1.get() => return Some(Fault::Delay(1000 * SECOND)),
                    ("POST", "/sts") if request.body.ends_with(b"&WebIdentityToken=to%2Bken") => format!(
                        "<R><Credentials><AccessKeyId>i</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>{key}</SessionToken></Credentials></R>"
                    ),
                    ("PUT", "/latest/api/token") => "session".to_owned(),
                    ("GET", "/security-credentials/") => "role\n".to_owned(),
                    ("GET", "/security-credentials/role") if has("x-aws-ec2-metadata-token", "session") => json,
                    ("GET", "/agent") if has("authorization", "to+ken") => json,
                    _ => panic!("{request:?}"),
                };
                Some(Fault::Answer(200, body))
            });
            for (key, works, seconds, refused) in [
                (1, true, 0, 0),
                (2, true, 0, 1),
                (3, true, 3600, 0),
                (3, false, 3600, 0),
                (3, false, 9, 0),
            ] {
                issue(key, works);
                sleep(SECOND * seconds).await;
                store.delete(&["a"]).await.unwrap();
                assert_eq!(refusals.take(), refused, "key {key}");
            }
        });
    }
}

#[test]
fn nothing_is_written_below_an_empty_mount_point_or_outside_the_store() {
    with_bucket(KEYS, async |_, _| {
        let folder = Folder::new("unmounted");
        let store = ObjectStore::new(&Location::directory(&folder.0, "p/"));
        for store in [
            store.guarded_by("cluster"),
            ObjectStore::new(&Location::directory(folder.0.join("absent"), "")),
        ] {
            assert!(
                matches!(stream(&store, "t/a", 10).await, Err(Unavailable(why)) if why.contains("is mounted"))
            );
            assert!(matches!(store.get("t/a", None).await, Err(Unavailable(_))));
            assert!(matches!(store.list_all("").await, Err(Unavailable(_))));
        }
        assert!(matches!(store.put("../a", content()).await, Err(Refused(_))));
        assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 0);
    });
}

/// A pipe without a writer blocks its reader as a hung mount does.
#[test]
fn a_hung_directory_takes_only_its_own_threads_and_does_not_delay_the_end() {
    let folder = Folder::new("hung");
    mkfifoat(CWD, folder.0.join("pipe"), Mode::RWXU).unwrap();
    let mut hung = Location::directory(&folder.0, "");
    let other = Location::directory(&folder.0, "");
    hung.limits.call = Duration::from_millis(1);
    let test = async move {
        let store = ObjectStore::new(&hung);
        for _ in 0..100 {
            assert!(matches!(store.get("pipe", None).await, Err(Unavailable(_))));
        }
        ObjectStore::new(&other).put("a", content()).await
    };
    assert_eq!(block_on(test), Ok(()));
}
