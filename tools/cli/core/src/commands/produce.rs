//! `flowstone produce`: lines of standard input become records.

mod encoded;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};
use std::mem;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use clap::{Args, ValueEnum};
use flowstone_batch::Codec;
use flowstone_client::partition_of;
use flowstone_wire::ErrorCode;
use serde_json::json;

use super::key_value;
use crate::client::{Acks, Cluster, Header, Outgoing, Producer, Topic, block_on};
use crate::failure::Failure;
use crate::output::done;
use crate::{Common, record_json, time, units};
use encoded::{EncodeOptions, Encoding};

const EXAMPLES: &str = "\
Examples:
  echo hello | flowstone produce orders
  printf 'k1:one\\nk2:two\\n' | flowstone produce orders -K :
  flowstone produce orders -H source=cli -z zstd < lines.txt
  flowstone produce orders -K : --null-value - < changes.txt      `k1:-` is a tombstone
  flowstone produce orders --encode --schema-registry http://registry:8081 < orders.jsonl
  flowstone consume orders -e --from -10 --decode -f json | flowstone produce test -f json --encode --subject orders-value
  flowstone consume orders --from beginning -e --isolation-level read_committed -f json \\
    | flowstone produce copy -f json

The last example copies a topic. `copy` needs as many partitions as `orders`. Bytes that are not
UTF-8 are copied unchanged, in fields such as value_base64. Aborted records are left out, and an
open transaction ends its partition.

With --encode, each value is JSON as `consume --decode` prints it, and `null` is a tombstone. Keys
are encoded too if their subject exists. A value that fits two records of an Avro union is refused,
unless value_type, --message or {\"@NAME\":...} names one.

Java's tools print Avro's own JSON encoding, which has other texts for bytes and decimals. Such lines
need --avro-json. Without it, a branch such as {\"string\":\"a\"} or a decimal such as \"09\" is refused
if it is another valid value in Avro's encoding.

Lines may end as on Unix or Windows. Empty lines are skipped with -K, -f json and --encode. The
command stops at the first line that it cannot read. The lines before it are stored. With --acks
all (the default) a batch is stored once, even if it is sent again.";

/// Send lines of standard input as records.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, mut_arg("schema_registry", |it| it.requires("encode")))]
pub struct Produce {
    /// The topic
    topic: String,
    /// The text between key and value of a line. Without this option records have no keys
    #[arg(short = 'K', long, value_name = "SEPARATOR")]
    key_separator: Option<String>,
    /// Add this header to every record; may be given several times
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = key_value)]
    header: Vec<(String, String)>,
    /// Store null for lines with this value
    #[arg(long, value_name = "TEXT")]
    null_value: Option<String>,
    /// Format of the lines
    #[arg(short, long, value_enum, default_value = "text")]
    format: InputFormat,
    /// Send all records to this partition. Default: by key; batches without keys go to the partitions in turn
    #[arg(short, long)]
    partition: Option<i32>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "none", value_parser = codec)]
    compression: Codec,
    /// Which replicas must have a batch before it counts as sent
    #[arg(long, value_parser = crate::client::acks(), default_value = "all")]
    acks: Acks,
    /// Largest batch, before compression. A longer record is sent alone [default: 256KiB, or half of the topic's
    /// max.message.bytes if that is less]
    #[arg(long, value_name = "BYTES", value_parser = units::bytes)]
    batch_bytes: Option<u64>,
    #[command(flatten)]
    encoding: EncodeOptions,
}

/// How a line becomes a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum InputFormat {
    /// The value, or key and value (-K)
    Text,
    /// A JSON object with key, value, headers, partition and timestamp, as `consume -f json` prints it
    Json,
}

/// The default of `--batch-bytes`.
const BATCH_BYTES: usize = 256 << 10;
/// How long a line may wait for others to fill its batch.
const LINGER: Duration = Duration::from_millis(5);
/// Bytes that are read at once: what a pipe holds.
const READ_BYTES: usize = 64 << 10;
/// Chunks of lines read ahead of what is sent, at most.
const CHUNKS_AHEAD: usize = 64;
/// Their bytes, at most; a longer line is read alone. As much as Kafka's producer buffers by default.
const BYTES_AHEAD: usize = 32 << 20;
/// The longest line: no broker takes a larger request by default (socket.request.max.bytes).
const LINE_BYTES_MAX: usize = 100 << 20;
/// Bytes that a record takes beside its key, value and headers, about.
const RECORD_OVERHEAD: usize = 16;
/// The warning for a CR within a line. It may be data, so the line is not split there.
const LONE_CR: &str = "a carriage return (CR) alone does not end a line; if it should, convert the input first: tr '\\r' '\\n'";
/// The warning for a timestamp that may be in another unit. A copy must keep it, so it is stored.
const UNUSUAL_TIME: &str =
    "the timestamp is read as milliseconds since 1970, and is then outside the years 2000 to 2286";

/// Records of the batches that are being filled.
#[derive(Default)]
struct Filling {
    records: BTreeMap<i32, Vec<Outgoing>>,
    bytes: usize,
}

impl Produce {
    /// Sends until the input ends.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        if self.format == InputFormat::Json {
            for (option, text) in [("-K", &self.key_separator), ("--null-value", &self.null_value)]
            {
                if text.is_some() {
                    eprintln!(
                        "flowstone: {option} has no effect with -f json: the fields give key and value"
                    );
                }
            }
        }
        let mut cluster = common.connect()?;
        let topic = cluster.topic(&self.topic)?;
        if let Some(partition) = self.partition {
            topic.partition(partition)?;
        }
        let has_keys = self.format == InputFormat::Json || self.key_separator.is_some();
        let encoding = self.encoding.fetch(common, &self.topic, has_keys)?;
        let producer =
            block_on(Producer::new(&mut cluster, &self.topic, self.acks, self.compression))?;
        let led = topic.led(&topic.indices());
        let filling = Filling::default();
        let batch_bytes = self.batch_bytes.map(|bytes| bytes as usize);
        let mut sending =
            Sending { cluster, producer, topic, led, filling, batch_bytes, turn: 0, sent: 0 };
        let result = self.send_lines(&mut sending, encoding.as_ref());
        let Sending { filling, sent, .. } = sending;
        if let Err(error) = result {
            let unsure = filling.records.values().map(Vec::len).sum::<usize>();
            let unsure = if unsure == 0 {
                String::new()
            } else {
                format!(", and perhaps some of the next {unsure}")
            };
            return Err(
                error.context(format!("{sent} records are stored in {}{unsure}", self.topic))
            );
        }
        if common.json {
            done(true, &json!({ "topic": self.topic, "records": sent }), "")?;
        } else {
            eprintln!("{sent} records to {}", self.topic); // Standard output stays for programs.
        }
        Ok(())
    }

    fn send_lines(&self, sending: &mut Sending, encoding: Option<&Encoding>) -> anyhow::Result<()> {
        let input = Input::read(|| io::stdin().lock());
        let mut number = 0_u64;
        let mut warned = BTreeSet::new();
        loop {
            let chunk = match input.next(&sending.filling) {
                Next::Chunk(Ok(chunk)) => chunk,
                Next::Chunk(Err(error)) => {
                    sending.flush()?;
                    let line = format!("line {}", number + 1);
                    return Err(error).context("standard input").context(line);
                }
                Next::Rest => {
                    sending.flush()?;
                    continue;
                }
                Next::End => return sending.flush(),
            };
            let now = now_ms();
            for line in lines_of(&chunk) {
                number += 1;
                if self.is_skipped(line) {
                    continue;
                }
                let mut warn = |warning: &str| {
                    if !warned.contains(warning) {
                        warned.insert(warning.to_owned());
                        eprintln!(
                            "flowstone: line {number}: {warning} (not repeated for later lines)"
                        );
                    }
                };
                let read = self.record(line, now, encoding, &mut warn);
                if let Ok((_, record)) = &read {
                    sending.make_room(record)?;
                }
                let placed = read.and_then(|(partition, record)| {
                    Ok((self.place(sending, partition, &record)?, record))
                });
                match placed {
                    Ok((partition, record)) => sending.add(partition, record)?,
                    Err(why) => {
                        sending.flush()?; // What came before is stored, so that one can go on from here.
                        return Err(Failure::Usage(why)).context(format!("line {number}"));
                    }
                }
            }
        }
    }

    /// Whether a line is empty and cannot be a record. Without -K, an empty line of text is an empty value.
    fn is_skipped(&self, line: &[u8]) -> bool {
        match self.format {
            InputFormat::Text if !self.encoding.encode => {
                self.key_separator.is_some() && line.is_empty()
            }
            InputFormat::Text | InputFormat::Json => line.trim_ascii().is_empty(),
        }
    }

    /// The partition that a record goes to; `wanted` is what its line says.
    fn place(
        &self,
        sending: &Sending,
        wanted: Option<i32>,
        record: &Outgoing,
    ) -> Result<i32, String> {
        let Sending { topic, led, turn, .. } = sending;
        if let Some(partition) = self.partition.or(wanted) {
            topic.partition(partition).map_err(|failure| failure.to_string())?;
            return Ok(partition);
        }
        let partitions = topic.partitions.len();
        Ok(match &record.key {
            Some(key) => partition_of(key, partitions),
            None if led.is_empty() => (turn % partitions) as i32,
            None => led[turn % led.len()],
        })
    }

    /// The record of a line, and the partition where the line says one.
    fn record(
        &self,
        line: &[u8],
        now: i64,
        encoding: Option<&Encoding>,
        warn: &mut impl FnMut(&str),
    ) -> Result<(Option<i32>, Outgoing), String> {
        if line.contains(&b'\r') {
            warn(LONE_CR);
        }
        let mut headers: Vec<Header> = self
            .header
            .iter()
            .map(|(name, value)| (name.clone().into_bytes(), Some(value.clone().into_bytes())))
            .collect();
        if self.format == InputFormat::Json {
            let (partition, mut record) = record_json::read(line, now, warn)?;
            if time::unusual(record.timestamp).is_some() {
                warn(UNUSUAL_TIME);
            }
            if let Some(encoding) = encoding {
                encoding.json_line(line, &mut record)?;
            }
            headers.append(&mut record.headers);
            return Ok((partition, Outgoing { headers, ..record }));
        }
        let (key, value) = match &self.key_separator {
            None => (None, line),
            Some(separator) => {
                let from = if encoding.is_some() { encoded::json_bytes(line) } else { 0 };
                let at = from
                    + find(&line[from..], separator.as_bytes()).ok_or_else(|| {
                        format!(
                            "the line has no key: the separator {separator:?} (-K) is not in it"
                        )
                    })?;
                (Some(line[..at].to_vec()), &line[at + separator.len()..])
            }
        };
        let is_null = self.null_value.as_ref().is_some_and(|null| null.as_bytes() == value);
        let value = (!is_null).then(|| value.to_vec());
        let mut record = Outgoing { key, value, headers, timestamp: now };
        if let Some(encoding) = encoding {
            encoding.text_line(&mut record)?;
        }
        Ok((None, record))
    }
}

/// Records on their way.
struct Sending {
    cluster: Cluster,
    producer: Producer,
    topic: Topic,
    /// Its partitions that have a leader. Records without keys go there.
    led: Vec<i32>,
    filling: Filling,
    /// The largest batch. Its default is looked up once a batch gets a second record.
    batch_bytes: Option<usize>,
    /// Batches so far: those without keys take turns.
    turn: usize,
    /// Records that count as sent.
    sent: usize,
}

impl Sending {
    /// Sends what is there if this record does not fit beside it.
    fn make_room(&mut self, record: &Outgoing) -> anyhow::Result<()> {
        if self.filling.records.is_empty() {
            return Ok(());
        }
        let known = self.batch_bytes;
        let bytes_max = known.unwrap_or_else(|| self.default_batch_bytes());
        self.batch_bytes = Some(bytes_max);
        if self.filling.has_room(record, bytes_max) { Ok(()) } else { self.flush() }
    }

    /// Adds a record, and sends the batches if they are full.
    fn add(&mut self, partition: i32, record: Outgoing) -> anyhow::Result<()> {
        self.filling.add(partition, record);
        let is_full = self.filling.bytes >= self.batch_bytes.unwrap_or(BATCH_BYTES);
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Half of max.message.bytes leaves room for the headers of the batch and of its records. The principal may not see that key.
    fn default_batch_bytes(&mut self) -> usize {
        let configs = block_on(self.cluster.topic_config(&self.topic.name)).unwrap_or_default();
        let limit = configs.effective.get("max.message.bytes").and_then(|it| it.parse().ok());
        limit.map_or(BATCH_BYTES, |limit: usize| BATCH_BYTES.min(limit / 2))
    }

    /// Sends what is there. Where that fails it stays: nobody knows whether it is stored.
    fn flush(&mut self) -> anyhow::Result<()> {
        if !self.filling.records.is_empty() {
            let sent = block_on(self.producer.send(&mut self.cluster, &self.filling.records));
            if let Err(failure) = sent.map_err(Failure::from) {
                let is_batch_too_large = self.filling.records.values().any(|it| it.len() > 1)
                    && [ErrorCode::MessageTooLarge, ErrorCode::RecordListTooLarge]
                        .into_iter()
                        .any(|code| failure.is(code));
                if is_batch_too_large {
                    let advice = "a batch is too large for the topic, so lower --batch-bytes";
                    return Err(failure).context(advice);
                }
                return Err(failure.into());
            }
            // The topic may have more partitions by now. If no broker tells, the next batch is sent as before.
            if let Ok(topic) = self.cluster.topic(&self.topic.name) {
                self.led = topic.led(&topic.indices());
                self.topic = topic;
            }
            self.sent += self.filling.records.values().map(Vec::len).sum::<usize>();
            self.filling = Filling::default();
            self.turn += 1;
        }
        Ok(())
    }
}

enum Next {
    Chunk(io::Result<Vec<u8>>),
    /// None for now, and what is there already should not wait any longer.
    Rest,
    End,
}

/// Lines that are read beside the sending, so that a batch need not wait for a line.
struct Input {
    chunks: Receiver<io::Result<Vec<u8>>>,
    ahead: Arc<Ahead>,
}

impl Input {
    /// Reads what `open` gives, in a thread of its own.
    fn read<R: Read>(open: impl FnOnce() -> R + Send + 'static) -> Self {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_AHEAD);
        let ahead = Arc::<Ahead>::default();
        let noted = Arc::clone(&ahead);
        std::thread::spawn(move || {
            for chunk in Chunks::new(open()) {
                let failed = chunk.is_err();
                noted.add(chunk.as_ref().map_or(0, Vec::len));
                if sender.send(chunk).is_err() || failed {
                    return; // Nobody listens any more.
                }
            }
        });
        Self { chunks, ahead }
    }

    fn next(&self, filling: &Filling) -> Next {
        let received = if filling.records.is_empty() {
            self.chunks.recv().map_err(|_| RecvTimeoutError::Disconnected)
        } else {
            self.chunks.recv_timeout(LINGER)
        };
        match received {
            Ok(chunk) => {
                self.ahead.remove(chunk.as_ref().map_or(0, Vec::len));
                Next::Chunk(chunk)
            }
            Err(RecvTimeoutError::Timeout) => Next::Rest,
            Err(RecvTimeoutError::Disconnected) => Next::End,
        }
    }
}

/// The bytes of the lines that are read and not taken yet.
#[derive(Default)]
struct Ahead {
    bytes: Mutex<usize>,
    fewer: Condvar,
}

impl Ahead {
    /// Waits until there is room for a chunk.
    fn add(&self, chunk: usize) {
        let bytes = self.bytes.lock().expect("no thread panics and lives");
        let is_full = |bytes: &mut usize| *bytes > 0 && *bytes + chunk > BYTES_AHEAD;
        *self.fewer.wait_while(bytes, is_full).expect("no thread panics and lives") += chunk;
    }

    fn remove(&self, chunk: usize) {
        *self.bytes.lock().expect("no thread panics and lives") -= chunk;
        self.fewer.notify_one();
    }
}

impl Filling {
    /// Whether a batch stays within `bytes_max` with this record. A longer record goes alone: it may fit into
    /// max.message.bytes, and with others it may not.
    fn has_room(&self, record: &Outgoing, bytes_max: usize) -> bool {
        self.bytes == 0 || self.bytes + bytes_of(record) <= bytes_max
    }

    fn add(&mut self, partition: i32, record: Outgoing) {
        self.bytes += bytes_of(&record);
        self.records.entry(partition).or_default().push(record);
    }
}

/// Bytes that a record takes in its batch, about.
fn bytes_of(record: &Outgoing) -> usize {
    let field = |field: &Option<Vec<u8>>| field.as_ref().map_or(0, Vec::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + field(value));
    field(&record.key) + field(&record.value) + headers.sum::<usize>() + RECORD_OVERHEAD
}

/// Whole lines, without a byte-order mark. A chunk has the next line, and those that were read with it. So the threads meet once for many
/// lines, and no line waits for a later one.
struct Chunks<R> {
    input: BufReader<R>,
    begun: bool,
}

impl<R: Read> Chunks<R> {
    fn new(input: R) -> Self {
        Self { input: BufReader::with_capacity(READ_BYTES, input), begun: false }
    }
}

impl<R: Read> Iterator for Chunks<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
        let mut line = Vec::new();
        let mut upto = self.input.by_ref().take(LINE_BYTES_MAX as u64 + 1);
        match upto.read_until(b'\n', &mut line) {
            Ok(0) => return None,
            Ok(count) if count > LINE_BYTES_MAX && !line.ends_with(b"\n") => {
                let why = format!(
                    "it is longer than {} MiB, which no broker takes",
                    LINE_BYTES_MAX >> 20
                );
                return Some(Err(io::Error::new(io::ErrorKind::InvalidData, why)));
            }
            Ok(_) => {}
            Err(error) => return Some(Err(error)),
        }
        if !mem::replace(&mut self.begun, true) {
            if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
                let advice = "it is UTF-16; convert it first: iconv -f UTF-16 -t UTF-8";
                return Some(Err(io::Error::new(io::ErrorKind::InvalidData, advice)));
            }
            if line.starts_with(UTF8_MARK) {
                line.drain(..UTF8_MARK.len());
                if line.is_empty() {
                    return None; // An empty file, with a mark.
                }
            }
        }
        let buffered = self.input.buffer();
        let whole = buffered.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        line.extend_from_slice(&buffered[..whole]);
        self.input.consume(whole);
        Some(Ok(line))
    }
}

/// The lines of a chunk, without the line ends of Unix or Windows.
fn lines_of(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let before = rest;
        // Unlike `split`, it tests many bytes at a time.
        let length = rest.skip_until(b'\n').ok().filter(|length| *length > 0)?;
        let line = &before[..length];
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        Some(line.strip_suffix(b"\r").unwrap_or(line))
    })
}

fn find(line: &[u8], separator: &[u8]) -> Option<usize> {
    if separator.is_empty() {
        return None;
    }
    line.windows(separator.len()).position(|window| window == separator)
}

/// Milliseconds since 1970.
pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Reads a codec's name.
pub fn codec(text: &str) -> Result<Codec, String> {
    Codec::ALL.into_iter().find(|codec| codec.name() == text).ok_or_else(|| {
        let names: Vec<_> = Codec::ALL.iter().map(|codec| codec.name()).collect();
        format!("expected one of {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn parse(options: &[&str], line: &str) -> Result<(Option<i32>, Outgoing), String> {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            produce: Produce,
        }
        let options = ["produce", "t"].iter().chain(options);
        Line::try_parse_from(options).unwrap().produce.record(line.as_bytes(), 0, None, &mut |_| {})
    }

    #[test]
    fn lines_become_records() {
        let plain = parse(&[], "k:v").unwrap().1;
        assert_eq!((plain.key, plain.value), (None, Some(b"k:v".to_vec())));
        let keyed = parse(&["-K", ":", "-H", "h=1"], "k:v:w").unwrap().1;
        assert_eq!((keyed.key, keyed.value), (Some(b"k".to_vec()), Some(b"v:w".to_vec())));
        assert_eq!(keyed.headers, [(b"h".to_vec(), Some(b"1".to_vec()))]);
        assert!(parse(&["-K", ":"], "none").is_err());
        let tombstone = parse(&["-K", ":", "--null-value", "-"], "k:-").unwrap().1;
        assert_eq!(tombstone.value, None);
    }

    #[test]
    fn a_long_line_goes_alone() {
        let mut filling = Filling::default();
        let long = parse(&[], &"x".repeat(1_000_000)).unwrap().1;
        assert!(filling.has_room(&long, 256 << 10), "nothing is there yet");
        for _ in 0..1000 {
            let short = parse(&[], "a short line").unwrap().1;
            assert!(filling.has_room(&short, 256 << 10));
            filling.add(0, short);
        }
        assert!(!filling.has_room(&long, 256 << 10));
    }

    /// A line of 1 MiB again and again, which counts what is taken.
    struct Endless(Arc<AtomicUsize>);

    impl Read for Endless {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            buffer.fill(b'x');
            buffer[0] =
                if self.0.load(Ordering::Relaxed).is_multiple_of(1 << 20) { b'\n' } else { b'x' };
            self.0.fetch_add(buffer.len(), Ordering::Relaxed);
            Ok(buffer.len())
        }
    }

    #[test]
    fn long_lines_wait_until_there_is_room() {
        let taken = Arc::<AtomicUsize>::default();
        let endless = Endless(Arc::clone(&taken));
        let input = Input::read(move || endless);
        let now = || taken.load(Ordering::Relaxed);
        while now() < BYTES_AHEAD {
            std::thread::yield_now();
        }
        std::thread::sleep(Duration::from_millis(50));
        assert!(now() <= BYTES_AHEAD + (2 << 20), "{}", now());
        for _ in 0..40 {
            assert!(matches!(input.next(&Filling::default()), Next::Chunk(Ok(_))));
        }
    }

    #[test]
    fn a_line_that_no_broker_takes_is_refused_before_it_is_read_whole() {
        let endless = io::repeat(b'x');
        let error = Chunks::new(endless).next().unwrap().unwrap_err();
        assert!(error.to_string().contains("100 MiB"), "{error}");
    }

    #[test]
    fn json_lines_become_records() {
        let line = r#"{"key":"k","value":"v","headers":[{"name":"h","value":null}],"partition":2,"timestamp":7}"#;
        let (partition, record) = parse(&["-f", "json", "-H", "own=1"], line).unwrap();
        let want = Outgoing {
            key: Some(b"k".to_vec()),
            value: Some(b"v".to_vec()),
            headers: vec![(b"own".to_vec(), Some(b"1".to_vec())), (b"h".to_vec(), None)],
            timestamp: 7,
        };
        assert_eq!((partition, record), (Some(2), want));
    }

    fn lines(input: &[u8]) -> Vec<Vec<u8>> {
        let chunks: Vec<_> = Chunks::new(input).map(Result::unwrap).collect();
        chunks.iter().flat_map(|chunk| lines_of(chunk)).map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn the_end_of_a_read_cuts_no_line() {
        for length in READ_BYTES - 5..READ_BYTES + 2 {
            let long = vec![b'x'; length];
            let input = [&b"a\n"[..], &long, b"\r\nb\nc"].concat();
            assert_eq!(lines(&input), [&b"a"[..], &long, b"b", b"c"]);
        }
    }

    #[test]
    fn line_ends_and_byte_order_marks_are_no_data() {
        for input in [&b"k1:-\nk2:two"[..], b"k1:-\r\nk2:two\r\n", b"\xef\xbb\xbfk1:-\nk2:two\r\n"]
        {
            assert_eq!(lines(input), [&b"k1:-"[..], b"k2:two"]);
        }
        assert_eq!(lines(b"a\r\r\n\n\xef\xbb\xbfb"), [&b"a\r"[..], b"", b"\xef\xbb\xbfb"]);
        assert_eq!(lines(b"\xef\xbb\xbf").len() + lines(b"").len(), 0);
        for utf16 in [&b"\xff\xfea\0\n\0"[..], b"\xfe\xff\0a\0\n"] {
            let error = Chunks::new(utf16).next().unwrap().unwrap_err();
            assert!(error.to_string().contains("iconv"), "{error}");
        }
    }
}
