"""The rows of the comparison, each once: what is sent, to whom, what counts, and what is to be reached."""

from dataclasses import dataclass, replace

import brokers
import bulk
import clients
import commands
import compacted
import coordinated
import drives
import keyed
import latency
import mirroring
import omb
import paired
import printed
import registry
import remote_fetch
import saturated
import secured
import server
import shared
import starts
import steady
import tiered
import volume
import whole_machine
import wide
from harness.cgroups import has_memory_cgroups
from steady import Fetch, Produce, Tool


@dataclass(frozen=True)
class Goal:
    """`side` is to be better than `against` by a factor: at least, and aimed at."""

    against: str
    at_least: float
    aim: float
    side: str = "flowstone"
    metric: str | None = None  # The key of another metric than the row's first.


@dataclass(frozen=True)
class Limit:
    """Flowstone's own figure, by its key in a sample: at most `at_least`, and aimed at; at least, where more is better."""

    metric: str
    at_least: float
    aim: float
    side: str = "flowstone"


@dataclass(frozen=True)
class Metric:
    """A figure of a sample by its key there; less is better, unless said."""

    key: str
    title: str
    digits: int = 2
    more_is_better: bool = False


CPU_GB = Metric("cpu_per_gb", "broker CPU-s/GB")
US_REQUEST = Metric("us_per_request", "broker us/request", 1)
MIB = Metric("resident_mib", "MiB resident", 0)
MB_S = Metric("mb_s", "MB/s", 0, more_is_better=True)
P99 = Metric("p99_ms", "p99 ms", 1)
WRITTEN = Metric("disk_written_per_byte", "bytes written for a byte")
DISK_SHARE = Metric("disk_share", "% of a bare synchronous writer", 0, more_is_better=True)


@dataclass(frozen=True)
class Row:
    """One line of the comparison, for each of its sides."""

    name: str
    title: str
    sides: tuple
    metric: Metric
    load: object = None  # None where a row starts brokers of its own.
    goals: tuple = ()
    limits: tuple = ()
    run: object = steady.run
    new: object = brokers.new  # Makes the broker of a row with a load.
    seconds: float | None = None
    is_latency: bool = False
    drive_ms: float | None = None  # The broker of its load has a drive in memory with this latency.
    rounds_max: int = 9  # Fewer where a round takes minutes.
    agree: float = 0.05  # How far apart the windows of a warm broker may be.
    extra: tuple = ()  # Further metrics that a summary shows.

    @property
    def is_paired(self):
        """Whether its sides run at once. It keeps the brokers of the row before, if that has the same `new`."""
        return isinstance(self.load, paired.Load)

    @property
    def cost(self):
        """What windows are held against each other by: CPU per GB or per request."""
        return CPU_GB if self.metric == CPU_GB else US_REQUEST

    def metric_of(self, key):
        """The metric with this key among the row's own."""
        return next(metric for metric in (self.metric, *self.extra) if metric.key == key)


RECORD = 16, 5  # Connections and requests in flight on each.

RATE = Metric("rate", "records/s within the bound", 0, more_is_better=True)
SATURATED = (Metric("saturated_rate", "records/s at saturation", 0, more_is_better=True), Metric("saturated_us", "broker us/record at saturation"))

WAIT = Metric("wait_l", "x L in the median")
DRIVES_MS = (0.1, 1, 2)
# Both brokers with both promises, and the build of BASELINE=.
PROMISES = ("flowstone", "baseline", "flowstone-written", "kafka", "kafka-flush")
STORED = Metric("stored_share", "% of the bandwidth in the segments", 0, more_is_better=True)

ROWS = [
    *(
        Row(
            name,
            search.title,
            (*PROMISES, "cluster"),
            RATE,
            run=search,
            goals=(Goal("baseline", 1, 2), *([] if search.is_omb else [Goal("kafka", 1, 2), Goal("kafka", 3.5, 5, metric="saturated_us")])),
            extra=(P99, *(() if search.is_omb else SATURATED)),
        )
        for name, search in (
            ("keyed", keyed.Search("keyed records, one replica", 1)),
            ("keyed-rf3", keyed.Search("keyed records, three replicas", 3)),
            ("omb-keyed", keyed.Search("the OpenMessaging Benchmark with keys, one replica", 1, is_omb=True)),
            ("omb-keyed-rf3", keyed.Search("the OpenMessaging Benchmark with keys, three replicas", 3, is_omb=True)),
        )
    ),
    Row(
        "produce-16k",
        "produce, 16 KiB batches of 1000-byte records, 16 partitions, 16 connections x 2 in flight",
        ("flowstone", "kafka", "kafka-tuned", "kafka-flush", "flowstone-memory", "flowstone-epoll"),
        CPU_GB,
        Produce(16, 2, batch_bytes=16 << 10),
        (Goal("kafka", 3, 5), Goal("kafka-flush", 8, 20)),
    ),
    Row(
        "produce-64k",
        "produce, 64 KiB batches, 16 partitions, 16 connections x 2 in flight",
        ("flowstone", "kafka", "flowstone-epoll"),
        CPU_GB,
        Produce(16, 2, batch_bytes=64 << 10),
        (Goal("kafka", 2.5, 4),),
    ),
    Row(
        "produce-1m",
        "produce, 1 MB batches, 16 partitions, 4 connections x 2 in flight",
        ("flowstone", "kafka"),
        CPU_GB,
        Produce(4, 2, batch_bytes=1_000_000),
        (Goal("kafka", 2.5, 5),),
    ),
    *(
        Row(
            f"saturate-{kib}k-{partitions}",
            f"produce as fast as the disk takes it, {kib} KiB batches, {partitions} partitions, 16 connections x {in_flight} in flight",
            ("flowstone", "baseline", "kafka"),
            WRITTEN,
            saturated.Produce(kib << 10, in_flight, partitions),
            limits=(Limit(WRITTEN.key, 1.3, 1.1),) if kib == 64 else (),
            run=saturated.run,
            extra=(DISK_SHARE, MB_S, P99),
        )
        for kib, in_flight in ((16, 5), (64, 2))
        for partitions in (16, 100)
    ),
    Row(
        "one-record",
        "produce, one 100-byte record a request, 16 partitions, 16 connections x 5 in flight",
        ("flowstone", "kafka", "kafka-tuned", "kafka-flush", "flowstone-memory", "flowstone-epoll"),
        US_REQUEST,
        Produce(*RECORD, value_bytes=100),
        (Goal("kafka", 5, 7), Goal("kafka-flush", 8, 20)),
    ),
    Row(
        "connections-200",
        "produce, one 100-byte record a request, 200 connections x 1 in flight",
        ("flowstone", "kafka"),
        US_REQUEST,
        Produce(200, 1, value_bytes=100),
        (Goal("kafka", 3, 5),),
    ),
    Row(
        "connections-2000",
        "produce, one 100-byte record a request, 2,000 connections x 1 in flight",
        ("flowstone", "kafka"),
        US_REQUEST,
        Produce(2000, 1, value_bytes=100),
        (Goal("kafka", 3, 5),),
    ),
    Row(
        "fetch-warm",
        "fetch on the same host of 2 GB that was written just before, 1 MiB a partition, 4 connections",
        ("flowstone", "kafka", "flowstone-epoll"),
        CPU_GB,
        Fetch(2),
        (Goal("kafka", 1, 1.4),),
    ),
    Row(
        "fetch-remote",
        "fetch from another network namespace of 2 GB that was written just before, 1 MiB a partition, 4 connections; needs root",
        ("flowstone", "kafka"),
        CPU_GB,
        run=remote_fetch.run,
        goals=(Goal("kafka", 1, 1.4),),
        extra=(MB_S,),
    ),
    Row(
        "fetch-disk",
        "fetch on the same host of 1.5 times Flowstone's memory, which Flowstone reads from disk and Kafka from its page cache, 1 MiB a partition, 4 connections",
        ("flowstone", "kafka"),
        CPU_GB,
        Fetch(1.5 * brokers.memory_share() / 1e9),
        extra=(MB_S,),
    ),
    Row(
        "latency-1k",
        "latency from the intended send time, 1,000 requests/s of one 1 KiB record, 4 connections",
        PROMISES,
        Metric("p99.9_ms", "p99.9 ms"),
        Produce(4, 250, value_bytes=1024, rate=1000, spin=True),
        (Goal("kafka", 1, 5), Goal("kafka", 1, 1 / 0.7, "flowstone-written", "p50_ms")),
        seconds=20,
        is_latency=True,
        agree=0.15,  # Two thousand requests a window, each on a core that slept.
        run=latency.run,
        extra=(Metric("p50_ms", "p50 ms", 3), Metric("p99_ms", "p99 ms"), Metric("p99_by_bare", "x the p99 of a bare synchronous write")),
        limits=(Limit("p50_ms", 0.3, 0.3), Limit("p99_by_bare", 1.5, 1.2)),
    ),
    Row(
        "two-shards",
        "produce, 16 KiB batches, one shard on one core against two shards on two (of which the client uses a part)",
        ("flowstone", "flowstone-2"),
        MB_S,
        Produce(16, 2, batch_bytes=16 << 10),
        (Goal("flowstone", 1.6, 1.9, side="flowstone-2"),),
        extra=(CPU_GB,),
    ),
    Row(
        "kafka-producer-perf",
        "kafka-producer-perf-test with its defaults: 1000-byte records, acks=all, idempotent",
        ("flowstone", "kafka"),
        CPU_GB,
        Tool("kafka-produce", clients.kafka_produce, 1_000_000, printed=printed.of_producer),
        run=steady.run_tool,
        extra=(MB_S, P99),
    ),
    Row(
        "kafka-consumer-perf",
        "kafka-consumer-perf-test with its defaults",
        ("flowstone", "kafka"),
        CPU_GB,
        Tool("kafka-consume", clients.kafka_consume, 2_000_000, reads=True, printed=printed.of_consumer),
        run=steady.run_tool,
        extra=(MB_S,),
    ),
    Row(
        "tls-produce-16k",
        "produce over TLS, 16 KiB batches, 16 partitions, 16 connections x 2 in flight",
        ("flowstone", "kafka"),
        CPU_GB,
        secured.Produce(16, 2, batch_bytes=16 << 10),
        (Goal("kafka", 3, 5),),
        new=secured.new,
    ),
    Row(
        "tls-fetch-16k",
        "fetch over TLS on the same host of 1 GB in 16 KiB batches that was written just before, 1 MiB a partition, 4 connections",
        ("flowstone", "kafka"),
        CPU_GB,
        secured.Fetch(1, 16 << 10),
        (Goal("kafka", 2, 3),),
        new=secured.new,
    ),
    Row(
        "login-storm",
        "producers over SASL_SSL, 1,000 requests/s, beside 1,000 new connections a second with TLS and SCRAM: p99 with them by p99 without",
        ("flowstone", "kafka"),
        Metric("p99_factor", "x p99"),
        secured.LoggedIn(),
        run=secured.login_storm,
        new=secured.new,
        seconds=10,
        is_latency=True,
        extra=(Metric("p99_alone_ms", "p99 ms alone"), Metric("p99_ms", "p99 ms beside"), Metric("logins_s", "logins/s", 0, more_is_better=True)),
        limits=(Limit("p99_ms", 10, 10), Limit("logins_s", 990, 990)),
    ),
    Row(
        "shards-light",
        "3 brokers, 3 replicas, 96 partitions, acks=all: 90 requests/s with 16 batches of one 1000-byte record; the sum of all brokers",
        ("flowstone", "flowstone-16", "kafka"),
        US_REQUEST,
        run=server.wide_requests,
        goals=(
            Goal("flowstone", 1 / 1.5, 1 / 1.2, "flowstone-16"),
            Goal("flowstone", 1 / 2, 1 / 1.2, "flowstone-16", "writes"),
            Goal("kafka", 3, 5, "flowstone-16"),
        ),
        extra=(
            Metric("writes", "writes to the drive/request", 1),
            Metric("p50_ms", "p50 ms", 1),
            Metric("commits", "group commits/request", 1),
            Metric("wake_ups", "wake-ups/request", 1),
            Metric("fetches", "fetches/request", 1),
        ),
        limits=tuple(Limit(key, most, most, "flowstone-16") for key, most in server.BUDGETS.items()),
        seconds=20,
        rounds_max=2,
    ),
    Row(
        "shards-unequal",
        "3 brokers with 31, 32 and 32 shards, 3 replicas, 100 partitions, acks=all: 6 requests/s with 22 batches; the sum of all brokers",
        ("flowstone",),
        Metric("messages", "messages between shards/request", 0),
        run=server.unequal_shards,
        limits=(Limit("messages", 250, 220, "flowstone"),),
        rounds_max=1,
    ),
    Row(
        "shards-even",
        "a light load, then as many requests as go, with 16 batches of 16 KiB: 96 partitions on 16 shards",
        ("flowstone-16",),
        Metric("busiest", "x the mean CPU time on the busiest shard"),
        run=server.evenness,
        extra=(MB_S,),
        limits=(Limit("busiest", 1.5, 1.2, "flowstone-16"),),
    ),
    Row(
        "replay-4",
        "four consumers begin together, and each reads 4 GB that are on disk only",
        ("flowstone", "kafka"),
        Metric("read_per_byte", "bytes read for a fetched byte"),
        run=server.replay,
        extra=(MB_S, CPU_GB),
        limits=(Limit("read_per_byte", 0.3, 0.25),),
    ),
    *(
        Row(
            f"omb-{name}",
            f"OpenMessaging Benchmark, 100 partitions, {workload.records_s:,} records/s of 1 KiB, {title}",
            ("flowstone", "kafka"),
            Metric("us_per_record", "broker us/record", 1),
            run=workload.run,
            goals=(Goal("kafka", p99_factor, 5, metric="p99_ms"),),
            extra=(
                Metric("records_s", "records/s", 0, more_is_better=True),
                Metric("cores", "cores used"),
                Metric("p50_ms", "end-to-end p50 ms", 0),
                Metric("p99_ms", "end-to-end p99 ms", 0),
            ),
        )
        for name, title, workload, p99_factor in (
            ("plain", "no keys", omb.Workload(20_000), 3),
            ("tls", "random keys, TLS", omb.Workload(10_000, has_keys=True, has_tls=True), 1.5),
            ("rf3", "random keys, 3 replicas", omb.Workload(3_000, has_keys=True, replicas=3), 4),
        )
    ),
    Row(
        "mirror-cpu",
        "a backlog of 16 KiB batches in 16 partitions is mirrored without rules; the side of Kafka is MirrorMaker 2",
        ("flowstone", "kafka"),
        Metric("cpu_per_gb", "mirror CPU-s/GB"),
        run=mirroring.cpu,
        goals=(Goal("kafka", 5, 8),),
        extra=(Metric("exact_cpu_per_gb", "CPU-s/GB with mode = exact"), MB_S, MIB),
        rounds_max=1,
    ),
    Row(
        "mirror-rules",
        "1000-byte JSON records are mirrored with a field rule",
        ("flowstone",),
        Metric("keep_cpu_per_gb", "mirror CPU-s/GB with keep"),
        run=mirroring.rules,
        extra=(Metric("all_cpu_per_gb", "CPU-s/GB with mask, token and encrypt too"),),
        rounds_max=1,
    ),
    Row(
        "mirror-distant",
        "a backlog in 16 partitions is mirrored over a round trip of 100 ms, beside a bare TCP stream; needs root",
        ("flowstone",),
        Metric("exact_percent", "% of the stream with mode = exact", 0, more_is_better=True),
        run=mirroring.distant,
        extra=(Metric("copy_percent", "% with mode = copy", 0, more_is_better=True), Metric("bare_mb_s", "MB/s of the stream", 0, more_is_better=True)),
        limits=(Limit("exact_percent", 80, 95), Limit("copy_percent", 80, 90)),
        rounds_max=1,
    ),
    Row(
        "mirror-cut",
        f"the mirror's link is cut for {mirroring.CUT_SECONDS} s under 10 MB/s; the worse of both modes; needs root",
        ("flowstone",),
        Metric("first_byte_seconds", "s to the first new record", 1),
        run=mirroring.cut,
        extra=(MIB,),
        limits=(Limit("first_byte_seconds", 5, 2), Limit("resident_mib", 256, 160)),
        rounds_max=1,
    ),
    Row(
        "start",
        "empty folder to the first answer; idle",
        ("flowstone", "kafka"),
        Metric("start_seconds", "s to the first answer", 3),
        run=starts.empty_start,
        extra=(Metric("idle_percent", "% of a core idle"), MIB),
        limits=(Limit("start_seconds", 0.1, 0.05), Limit("resident_mib", 48, 32)),
    ),
    Row(
        "cold-read",
        "50 MB/s of 64 KiB batches beside a reader of what is on disk only: p99 with the reader by p99 without",
        ("flowstone", "kafka"),
        Metric("p99_factor", "x p99"),
        run=starts.cold_read,
        extra=(Metric("p99_alone_ms", "p99 ms alone"), Metric("p99_beside_ms", "p99 ms beside"), Metric("read_mb_s", "MB/s read", 0, more_is_better=True)),
        limits=(Limit("p99_factor", 2, 1.2),),
    ),
    Row(
        "groups-1000",
        "1,000 consumer groups of 10 members on 10,000 connections, each with a heartbeat and an offset commit every 5 s",
        ("flowstone", "kafka"),
        US_REQUEST,
        coordinated.Members(1000, 10),
        (Goal("kafka", 4, 6),),
        new=coordinated.new,
        agree=0.15,
        extra=(P99, MIB),
    ),
    Row(
        "keys-10m",
        "compaction of 20 million records with 10 million keys in one partition; log.cleaner.dedupe.buffer.size is 128 MiB",
        ("flowstone",),
        Metric("more_mib", "MiB more at the peak", 0),
        run=lambda bench, _row, side: compacted.cost(bench, side, compacted.LARGE),
        extra=(Metric("seconds", "s", 1), CPU_GB),
        limits=(Limit("more_mib", 144, 136),),
        rounds_max=2,
    ),
    Row(
        "tiered-s3",
        "1 GB of 64 KiB batches is uploaded to SeaweedFS and replayed; Kafka has Aiven's plugin",
        ("flowstone", "kafka"),
        CPU_GB,
        goals=(Goal("kafka", 2, 3),),
        run=lambda bench, _row, side: tiered.cost(bench, side),
        extra=(Metric("upload_per_gb", "CPU-s/GB uploaded"), Metric("replay_per_gb", "CPU-s/GB replayed"), MB_S),
    ),
    Row(
        "offsets-10m",
        "SIGKILL with 10 million committed offsets of 10,000 groups: from the start of the process until all groups are served",
        ("flowstone",),
        Metric("load_seconds", "s until all are served", 1),
        run=coordinated.offsets_load,
        extra=(Metric("cpu_seconds", "broker CPU-s", 1), MIB, Metric("committed_mib", "MiB before the SIGKILL", 0)),
        limits=(Limit("load_seconds", 10, 5),),
        rounds_max=2,
    ),
    Row(
        "registry-100k",
        "A schema registry with 100,000 schemas: from the start of the process to the last schema, its memory, and lookups by id",
        ("flowstone",),
        Metric("start_seconds", "s until all are served"),
        run=registry.many_schemas,
        extra=(
            Metric("table_times", "x their text in the table"),
            Metric("process_times", "x in the whole process"),
            Metric("lookups_s", "lookups/CPU-s", 0, more_is_better=True),
        ),
        limits=(Limit("start_seconds", 2, 1), Limit("table_times", 3, 2), Limit("lookups_s", 20_000, 50_000)),
    ),
    Row(
        "registry-validation",
        "flowstone.value.validation=refuse with values of 1 KiB: MB for each CPU second that the validation adds",
        ("flowstone",),
        Metric("avro_mb_s", "MB/s of Avro", 0, more_is_better=True),
        run=registry.validation,
        extra=(Metric("protobuf_mb_s", "MB/s of Protobuf", 0, more_is_better=True), Metric("json_mb_s", "MB/s of JSON", 0, more_is_better=True)),
        limits=(Limit("avro_mb_s", 200, 400), Limit("protobuf_mb_s", 200, 400), Limit("json_mb_s", 80, 160)),
    ),
]


WIDE_SIDES = ("flowstone", "baseline", "kafka")
BOTH_PROMISES = ("flowstone", "baseline", "flowstone-written", "kafka")


def wide_row(name, title, load, at_least=1.5, aim=2, new=wide.new):
    return Row(f"wide-{name}", title, WIDE_SIDES, US_REQUEST, load, (Goal("kafka", at_least, aim),), new=new)


JSON = "produce 200 JSON records of 270 bytes"
# Small requests come before large ones of the same kind: they warm a JVM sooner.
WIDE_ROWS = [
    wide_row("zstd-small", "produce 5 JSON records, with zstd", wide.ProduceJson(5, "zstd")),
    *(wide_row(codec, f"{JSON}, with {codec}", wide.ProduceJson(200, codec), 1.8, 2.2) for codec in ("snappy", "zstd", "lz4")),
    wide_row("gzip", f"{JSON}, with gzip", wide.ProduceJson(200, "gzip"), 2.3, 3),
    wide_row("json", f"{JSON}, uncompressed", wide.ProduceJson(200, "none"), 1.7, 2.2),
    wide_row("append-time", f"{JSON}, with lz4 and LogAppendTime", wide.ProduceJson(200, "lz4", {"message.timestamp.type": "LogAppendTime"}), 1.8, 2.2),
    wide_row("recompress", f"{JSON}, with lz4 for compression.type=zstd", wide.ProduceJson(200, "lz4", {"compression.type": "zstd"}), 1.8, 2.2),
    Row(
        "wide-keyed",
        "keyed records of 1 KiB at saturation: 100 partitions, four producers and four consumers",
        BOTH_PROMISES,
        Metric("us_per_record", "broker us/record"),
        bulk.Keyed(),
        (Goal("kafka", 1.5, 2, "flowstone-written"),),
        new=wide.new,
    ),
    wide_row("by-time-lz4", "ListOffsets by time, in 200,000 records with lz4", wide.SearchByTime(200_000, "lz4"), 1.5, 2.5),
    wide_row("by-time", "ListOffsets by time, in 200,000 uncompressed records", wide.SearchByTime(200_000, "none"), 1.5, 2.5),
    wide_row("ends-10", "ListOffsets of 10 ends", wide.Ends(10)),
    wide_row("metadata-10", "Metadata of 10 partitions", wide.Metadata(10)),
    wide_row("ends", "ListOffsets of 3,000 ends", wide.Ends(3000), 1.5, 3),
    wide_row("metadata", "Metadata of 3,000 partitions", wide.Metadata(3000), 3, 6),
    Row(
        "transactions",
        "64 producers, each with one transaction of one 1000-byte record after the other",
        WIDE_SIDES,
        Metric("us_per_record", "broker us/transaction", 1),
        paired.Restarted(coordinated.Transact(64)),
        (Goal("kafka", 3, 5),),
        new=wide.new,
        extra=(Metric("records_s", "transactions/s", 0, more_is_better=True),),
    ),
    wide_row("aborts", "a read_committed fetch of 500 aborted transactions", wide.ReadCommitted(500)),
    wide_row("share", "200 JSON records are produced, acquired by a share group and accepted; the three requests count as one", shared.Share(200)),
    wide_row("rebalance", "a rebalance of 500 members; all its requests count as one", wide.Rebalance(500)),
    Row(
        "tls-handshakes",
        "new connections, 32 at a time: a full TLS 1.3 handshake with a P-256 certificate, and one ApiVersions",
        WIDE_SIDES,
        Metric("us_per_request", "broker us/handshake", 0),
        paired.Restarted(secured.Handshakes()),
        (Goal("kafka", 1.5, 2),),
        new=wide.new,
        extra=(Metric("requests_s", "handshakes/s", 0, more_is_better=True),),
    ),
    wide_row("topics", "create and delete a topic of 10 partitions; all its requests count as one", wide.ChangeTopic(10)),
    Row(
        "wide-behind",
        "four consumers catch up with 3 GiB in 100 partitions, beside 2,000 records/s; each broker has 2 GiB with its page cache; needs root",
        BOTH_PROMISES,
        MB_S,
        bulk.Behind(),
        (Goal("kafka", 1.1, 1.5), Goal("kafka", 1.1, 1.5, "flowstone-written")),
        new=bulk.new_limited,
        extra=(Metric("drive_percent", "% read from the drive", 0), CPU_GB),
    ),
    Row(
        "wide-replica",
        "a new replica copies 500 MB of 16 KiB batches, and is removed; the sum of both brokers",
        WIDE_SIDES,
        CPU_GB,
        bulk.NewReplica(),
        (Goal("kafka", 1.5, 2),),
        new=bulk.Pair,
    ),
    wide_row("acls", "create and delete one ACL beside 20,000; both requests count as one", wide.ChangeAcl(20_000), new=wide.new_with_acls),
    Row(
        "compaction",
        "compaction of 1 GB: 100-byte values, 1 million keys",
        WIDE_SIDES,
        CPU_GB,
        goals=(Goal("kafka", 3, 5),),
        run=lambda bench, _row, side: compacted.cost(bench, side, compacted.USUAL),
        extra=(MB_S,),
    ),
]
# What ROWS=wide runs.
WIDE = [row.name for row in WIDE_ROWS if row.name != "wide-behind" or has_memory_cgroups()]

ROWS += [
    *WIDE_ROWS,
    Row(
        "commands-records",
        "the command beside kcat: 1 million JSON lines of 270 bytes, into one partition and back",
        ("flowstone", "baseline"),
        Metric("ours_produce_us", "us/record of produce"),
        run=commands.records,
        extra=(Metric("kcat_produce_us", "of kcat -P"), Metric("ours_consume_us", "of consume"), Metric("kcat_consume_us", "of kcat -C")),
    ),
    Row(
        "commands-30k",
        "commands and a scrape, with 30,000 partitions on one broker",
        ("flowstone", "baseline"),
        Metric("list_seconds", "s of topics list"),
        run=commands.many_partitions,
        extra=(Metric("describe_seconds", "s of groups describe"), Metric("doctor_seconds", "s of doctor"), Metric("scrape_seconds", "s of a scrape")),
        rounds_max=1,
    ),
]

LATENCY_1K = next(row for row in ROWS if row.name == "latency-1k")

# L is the latency of a drive in memory.
ROWS += [
    *(
        Row(
            f"drive-{records}k-{ms}ms",
            f"L = {ms} ms, 3 replicas: one connection with five requests of {records} KB in flight",
            PROMISES,
            WAIT,
            run=drives.Requests(records, ms),
            goals=(Goal("kafka", 1.1, 1.5, "flowstone-written", MB_S.key),) if ms == 2 else (),
            limits=(Limit(WAIT.key, *wait),) if ms == 20 else (),
            extra=(MB_S,),
            rounds_max=2,
        )
        for records, wait in ((15, (1.6, 1.3)), (300, (2, 1.6)))
        for ms in (*DRIVES_MS, 20)
    ),
    *(
        Row(
            f"drive-quota-{name}",
            f"a volume with {drives.VOLUME.mb_s} MB/s and {drives.VOLUME.requests_s} requests/s, one broker, saturated by requests with {title}",
            PROMISES,
            STORED,
            run=load,
            goals=(Goal("kafka", 0.97, 1, "flowstone-written"),),
            limits=(Limit(STORED.key, *flushed),),
            extra=(Metric("acknowledged_share", "% acknowledged", 0, more_is_better=True), Metric("requests_share", "% of the requests", 0), WRITTEN),
        )
        for name, title, load, flushed in (
            ("15k", "15 KB for one of 100 partitions", volume.Saturation(100, 16, 15_300), (40, 47)),
            ("1k", "1 KB for each of 100 partitions", volume.Saturation(100, 4, 0, batches=100), (40, 43)),
            ("128k", "128 KB for one of 16 partitions", volume.Saturation(16, 8, 128_000), (80, 90)),
        )
    ),
    Row(
        "drive-stall",
        "L = 2 ms, one broker: 20 MB/s through a stall of 3 s in which the segments roll, then SIGKILL",
        PROMISES,
        Metric("acknowledged_share", "% acknowledged in the stall", 0, more_is_better=True),
        run=volume.stall,
        extra=(Metric("lost", "acknowledged records lost", 0),),
        limits=(Limit("acknowledged_share", 90, 95, "flowstone-written"), Limit("lost", 0, 0, "flowstone-written")),
    ),
    *(
        Row(
            f"{prefix}-{name}",
            f"{title} at saturation{drive}: the whole machine's CPU time until the drive has the records",
            PROMISES,
            Metric("box_per_gb", "machine CPU-s/GB"),
            run=whole_machine.Saturation(has_keys=name == "keys", is_encrypted=bool(drive)),
            goals=(Goal("kafka", 1.5, 2.5, "flowstone-written"),),
            extra=(CPU_GB, Metric("kernel_per_gb", "kernel threads CPU-s/GB"), MB_S),
        )
        for prefix, drive in (("machine", ""), ("drive-encrypted", ", on an encrypted drive"))
        for name, title in (("16k", "16 KiB batches"), ("keys", "keyed records"))
    ),
    Row(
        "drive-rolls",
        "L = 1 ms, one broker: 100 requests/s to 100 partitions; p99 while all their segments roll by p99 before",
        ("flowstone", "kafka"),
        Metric("p99_factor", "x p99"),
        run=drives.Rolls(1),
        extra=(Metric("p99_alone_ms", "p99 ms before"), Metric("p99_beside_ms", "p99 ms meanwhile")),
        limits=(Limit("p99_factor", 3, 1.5),),
    ),
    Row(
        "drive-first-write",
        "L = 2 ms, 3 replicas: the first record of a partition",
        ("flowstone", "kafka"),
        WAIT,
        run=drives.FirstWrites(2),
        limits=(Limit(WAIT.key, 4, 2),),
        rounds_max=2,
    ),
    Row(
        "drive-replay",
        "L = 20 ms, one broker: a replay from the drive beside 20 records/s, by the same replay alone",
        ("flowstone", "kafka"),
        Metric("read_share", "x the replay alone", more_is_better=True),
        run=drives.Replay(20),
        extra=(Metric("alone_mb_l", "MB in one L alone", more_is_better=True), Metric("beside_mb_l", "MB in one L beside", more_is_better=True)),
        limits=(Limit("read_share", 0.7, 0.9),),
    ),
    *(
        replace(LATENCY_1K, name=f"drive-latency-{ms}ms", title=f"L = {ms} ms: {LATENCY_1K.title}", drive_ms=ms, goals=LATENCY_1K.goals[1:], limits=LATENCY_1K.limits[1:])
        for ms in DRIVES_MS
    ),
]
