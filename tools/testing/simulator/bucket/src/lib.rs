//! An S3 server in memory that fails on command. It has one bucket, `bucket`, and checks no signature.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use flowstone_http::unescaped;
use flowstone_runtime::{Buffer, Connection, Listener, now, random_u64, sleep, spawn, wall_clock};
use flowstone_types::{Instant, Timestamp};

/// The objects and the faults of a server.
pub struct Bucket {
    /// The objects by their keys.
    pub objects: RefCell<BTreeMap<String, Stored>>,
    /// The parts of the unfinished uploads, by their ids and numbers.
    pub uploads: RefCell<BTreeMap<String, BTreeMap<u32, Bytes>>>,
    /// A new object appears in listings after a random delay of at most this time.
    pub lists_late: Cell<Duration>,
    /// The most keys in one page of a listing.
    pub page_keys: Cell<usize>,
    /// How many connections were accepted.
    pub connections: Cell<usize>,
    fault: RefCell<Box<Choice>>,
}

type Choice = dyn FnMut(&Request) -> Option<Fault>;

/// An object.
#[derive(Clone)]
pub struct Stored {
    /// Its content.
    pub bytes: Bytes,
    modified: Timestamp,
    /// Earlier listings lack it.
    pub listed_from: Instant,
}

/// A request that has arrived whole.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its method. A listing has `LIST`.
    pub method: String,
    /// The key, the prefix of a listing, or a path outside the bucket.
    pub key: String,
    /// The headers, with names in lower case, and the parameters of the query.
    pub values: BTreeMap<String, String>,
    /// Its body.
    pub body: Bytes,
}

/// What happens to a request.
#[derive(Clone, Debug)]
pub enum Fault {
    /// It is not performed, and gets this status and body.
    Answer(u16, String),
    /// It is performed after this time, even if the client has left.
    Delay(Duration),
    /// The connection is closed before it is performed.
    LoseRequest,
    /// The connection is closed after it was performed.
    LoseResponse,
    /// The connection is closed before the last byte of the response.
    Cut,
    /// The connection is closed after the response, without a notice.
    Close,
    /// The response has the whole object.
    IgnoreRange,
    /// The server does not know trailing checksums, and stores the body as it is.
    IgnoreTrailer,
    /// A bit in the middle of the request's body changes.
    Flip,
    /// The body of the response comes in chunks.
    Chunked,
}

impl Fault {
    /// An error of S3, such as 503 `SlowDown`.
    pub fn error(status: u16, code: &str) -> Self {
        Self::Answer(status, error(code))
    }
}

/// The status, further header lines, and the body.
type Response = (u16, String, Bytes);

impl Bucket {
    /// An empty bucket without faults.
    pub fn new() -> Rc<Self> {
        let (objects, lists_late, connections) = Default::default();
        Rc::new(Self {
            objects,
            uploads: RefCell::default(),
            lists_late,
            connections,
            page_keys: Cell::new(1000),
            fault: RefCell::new(Box::new(|_| None)),
        })
    }

    /// From now on, `choose` sees each request, and chooses its fault.
    pub fn on_request(&self, choose: impl FnMut(&Request) -> Option<Fault> + 'static) {
        *self.fault.borrow_mut() = Box::new(choose);
    }

    /// Serves requests on `address` forever.
    pub async fn serve(self: Rc<Self>, address: SocketAddr) {
        let listener = Listener::bind(address).await.expect("the port is free");
        while let Ok(socket) = listener.accept().await {
            self.connections.update(|count| count + 1);
            let bucket = Rc::clone(&self);
            spawn(async move { while bucket.answer(&socket).await.is_some() {} });
        }
    }

    /// Receives and answers one request. `None` closes the connection.
    async fn answer(&self, socket: &Connection) -> Option<()> {
        let mut request = receive(socket).await?;
        let fault = self.fault.borrow_mut()(&request);
        match fault {
            Some(Fault::LoseRequest) => return None,
            Some(Fault::Delay(time)) => sleep(time).await,
            Some(Fault::IgnoreRange) => drop(request.values.remove("range")),
            Some(Fault::IgnoreTrailer) => drop(request.values.remove("x-amz-trailer")),
            Some(Fault::Flip) => {
                let mut body = request.body.to_vec();
                body[request.body.len() / 2] ^= 1;
                request.body = body.into();
            }
            _ => {}
        }
        let (status, headers, body) = match &fault {
            Some(Fault::Answer(status, body)) => plain(*status, body.clone()),
            _ => self.perform(&request),
        };
        let mut response = format!("HTTP/1.1 {status} -\r\n{headers}").into_bytes();
        if let Some(Fault::Chunked) = fault {
            response.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
            for chunk in body.chunks(5000).chain([&[][..]]) {
                response
                    .extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
            }
        } else {
            response.extend(
                [format!("Content-Length: {}\r\n\r\n", body.len()).as_bytes(), &body].concat(),
            );
        }
        match fault {
            Some(Fault::LoseResponse) => return None,
            Some(Fault::Cut) => _ = response.pop(),
            _ => {}
        }
        let sent = socket.send(vec![response.into()]).await;
        sent.ok().filter(|()| !matches!(fault, Some(Fault::Cut | Fault::Close)))
    }

    fn perform(&self, request: &Request) -> Response {
        let Request { method, key, values, .. } = request;
        if values.contains_key("uploads") || values.contains_key("uploadId") {
            return self.upload(request);
        }
        let before = self.objects.borrow().get(key).cloned();
        match (&**method, before) {
            ("LIST", _) => return plain(200, self.list(request)),
            ("GET", None) => return plain(404, error("NoSuchKey")),
            ("GET", Some(object)) => return read(object.bytes, values.get("range")),
            ("PUT", Some(_)) if values.contains_key("if-none-match") => {
                return plain(412, error("PreconditionFailed"));
            }
            ("PUT", _) => {
                let Some(bytes) = content(request) else { return plain(400, error("BadDigest")) };
                self.store(key, bytes);
            }
            ("DELETE", _) => drop(self.objects.borrow_mut().remove(key)),
            _ => return plain(405, error("MethodNotAllowed")),
        }
        plain(200, "")
    }

    fn store(&self, key: &str, bytes: Bytes) {
        let mut objects = self.objects.borrow_mut();
        let late = self.lists_late.get() * u32::from(random_u64() as u8) / 255;
        let listed_from = objects.get(key).map_or(now().after(late), |it| it.listed_from);
        objects.insert(key.to_owned(), Stored { bytes, modified: wall_clock(), listed_from });
    }

    /// The calls of a multipart upload. A part may have any size, and its ETag is its checksum.
    fn upload(&self, request: &Request) -> Response {
        let Request { method, key, values, body } = request;
        let mut uploads = self.uploads.borrow_mut();
        let Some(id) = values.get("uploadId") else {
            let id = format!("{}+", random_u64());
            uploads.insert(id.clone(), BTreeMap::new());
            return plain(
                200,
                format!(
                    "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
                ),
            );
        };
        let Some(parts) = uploads.get_mut(id) else { return plain(404, error("NoSuchUpload")) };
        let etag = |part: &Bytes| format!("\"{}\"", crc_fast::crc32_iscsi(part));
        match &**method {
            "PUT" => {
                let Some(part) = content(request) else { return plain(400, error("BadDigest")) };
                let header = format!("ETag: {}\r\n", etag(&part));
                parts.insert(values["partNumber"].parse().expect("it is a number"), part);
                return (200, header, Bytes::new());
            }
            "POST" => {
                let text = String::from_utf8_lossy(body);
                let listed = text.split("<ETag>").skip(1).filter_map(|it| it.split('<').next());
                if !listed.eq(parts.values().map(etag)) {
                    return plain(400, error("InvalidPart"));
                }
                self.store(
                    key,
                    parts.values().map(|it| &it[..]).collect::<Vec<_>>().concat().into(),
                );
            }
            _ => {}
        }
        uploads.remove(id);
        plain(200, if method == "POST" { "<CompleteMultipartUploadResult/>" } else { "" })
    }

    /// Lists one page. As in Amazon S3, a page may have few keys or none, although another follows.
    fn list(&self, Request { key: prefix, values, .. }: &Request) -> String {
        let after = values.get("continuation-token").or(values.get("start-after"));
        let objects = self.objects.borrow();
        let mut text = String::new();
        let all = objects.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(prefix));
        let page: Vec<_> =
            all.filter(|(key, _)| Some(*key) > after).take(self.page_keys.get()).collect();
        for (key, object) in page.iter().filter(|(_, object)| object.listed_from <= now()) {
            let size = object.bytes.len();
            let time = jiff::Timestamp::from_millisecond(object.modified.0).unwrap_or_default();
            _ = write!(
                text,
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>"
            );
        }
        if let Some((last, _)) = page.get(self.page_keys.get() - 1) {
            _ = write!(
                text,
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
            );
        }
        format!("<ListBucketResult>{text}</ListBucketResult>")
    }
}

/// What a PUT writes, unless its checksum is wrong.
fn content(Request { values, body, .. }: &Request) -> Option<Bytes> {
    if values.contains_key("x-amz-trailer") { unframed(body) } else { Some(body.clone()) }
}

/// The object in a body with the encoding `aws-chunked`, if its checksum is right.
fn unframed(mut body: &[u8]) -> Option<Bytes> {
    let mut object = Vec::new();
    while let Ok(httparse::Status::Complete((head, bytes @ 1..))) = httparse::parse_chunk_size(body)
    {
        let (chunk, rest) = body[head..].split_at_checked(bytes as usize)?;
        object.extend_from_slice(chunk);
        body = rest.strip_prefix(b"\r\n")?;
    }
    let crc = BASE64_STANDARD.encode(crc_fast::crc32_iscsi(&object).to_be_bytes());
    (body == format!("0\r\nx-amz-checksum-crc32c:{crc}\r\n\r\n").as_bytes()).then(|| object.into())
}

fn read(object: Bytes, range: Option<&String>) -> Response {
    let Some((first, last)) = range.and_then(|it| it.strip_prefix("bytes=")?.split_once('-'))
    else {
        return plain(200, object);
    };
    let [first, last] =
        [first, last].map(|it| it.parse::<usize>().expect("a range has two numbers"));
    if first >= object.len() {
        return plain(416, error("InvalidRange"));
    }
    let last = last.min(object.len() - 1);
    (
        206,
        format!("Content-Range: bytes {first}-{last}/{}\r\n", object.len()),
        object.slice(first..=last),
    )
}

fn plain(status: u16, body: impl Into<Bytes>) -> Response {
    (status, String::new(), body.into())
}

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code></Error>")
}

async fn receive(socket: &Connection) -> Option<Request> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut bytes = Vec::new();
    loop {
        let (received, buffer) = socket.recv(Buffer::with_capacity(16 << 10)).await;
        received.ok().filter(|count| *count > 0)?;
        bytes.extend_from_slice(&buffer);
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut head = httparse::Request::new(&mut headers);
        let httparse::Status::Complete(head_bytes) =
            head.parse(&bytes).expect("the client speaks HTTP")
        else {
            continue;
        };
        let mut values: BTreeMap<_, _> =
            head.headers.iter().map(|it| (it.name.to_ascii_lowercase(), text(it.value))).collect();
        let (path, query) = head.path?.split_once('?').unwrap_or((head.path?, ""));
        let parameters = query.split('&').filter_map(|it| it.split_once('='));
        values.extend(parameters.map(|(name, value)| (name.to_owned(), text(&unescaped(value)))));
        let (method, key) = match values.get("prefix") {
            Some(prefix) => ("LIST", prefix.clone()),
            None => (head.method?, text(&unescaped(path.strip_prefix("/bucket/").unwrap_or(path)))),
        };
        let length =
            values.get("content-length").map_or(0, |it| it.parse().expect("it is a number"));
        let mut body = Buffer::with_capacity(length);
        body.extend_from_slice(&bytes[head_bytes..]);
        let (received, body) = socket.recv_exact(body, length).await;
        return received.ok().map(|()| Request {
            method: method.to_owned(),
            key,
            values,
            body: body.to_vec().into(),
        });
    }
}
