"""The loads of `ROWS=wide`: compressed JSON, and the requests of monitoring and administration. Each has one request in flight."""

import itertools
import json
import random
import time
from collections.abc import Callable
from dataclasses import replace

import brokers
import coordinated
import secured
from brokers import Kind
from clients import Refused
from confluent_kafka import Producer  # type: ignore[import-not-found]
from harness import wire
from harness.batch import batch, record
from harness.broker import Broker
from harness.requests import create_topic, list_offset, produce
from harness.until import HANG_MS, HANG_SECONDS, until
from harness.wire import Connection, Reader, array, data, int8, int32, int64, string
from kafka.codec import gzip_encode, lz4_encode, snappy_encode, zstd_encode  # type: ignore[import-not-found]
from repeated import Connect, Repeated, Step, require

# In the order of their numbers in a batch.
CODECS = {"none": bytes, "gzip": gzip_encode, "snappy": snappy_encode, "lz4": lz4_encode, "zstd": zstd_encode}
# The first version of Produce that allows zstd.
PRODUCE_VERSION = 7
CREATE_ACLS, DELETE_ACLS = 30, 31
LATEST = -1
# Of Flowstone. The brokers of all sides run at once.
MEMORY_BYTES = 2 << 30


def with_memory(kind: Kind) -> Kind:
    return replace(kind, settings=kind.settings | {"flowstone.memory.bytes": str(MEMORY_BYTES)}) if kind.name == "flowstone" else kind


def new(kind: Kind) -> object:
    """A broker for most wide rows. The first rebalance of a group waits for further members, as by default."""
    return secured.new(with_memory(replace(kind, settings=kind.settings | coordinated.SHIPPED | {"group.initial.rebalance.delay.ms": "3000"})))


def new_with_acls(kind: Kind) -> Broker:
    authorizer = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    broker: Broker = brokers.new(with_memory(replace(kind, settings=kind.settings | authorizer)))
    return broker


def event(noise: random.Random) -> bytes:
    """An order of about 270 bytes."""
    items = [{"sku": f"sku-{noise.randrange(5000)}", "count": noise.randrange(1, 5), "cents": noise.randrange(100_000)} for _ in range(2)]
    place = {"country": noise.choice(["DE", "FR", "US", "JP"]), "currency": "EUR", "channel": noise.choice(["web", "app", "store"])}
    order = {"id": f"{noise.getrandbits(128):032x}", "customer": noise.randrange(10**6), "status": noise.choice(["open", "paid", "shipped"])}
    return json.dumps(order | place | {"items": items}).encode()


def events(count: int) -> bytes:
    """The records of one batch, a millisecond apart."""
    noise = random.Random(count)
    return b"".join(record(number, event(noise), time=number) for number in range(count))


def json_batch(records: bytes, count: int, compression: str, first_ms: int) -> bytes:
    number = list(CODECS).index(compression)
    return bytes(batch([b""] * count, attributes=number, payload=CODECS[compression](records), timestamp=first_ms, max_timestamp=first_ms + count - 1))


def now_ms() -> int:
    return int(time.time() * 1000)


def same_answer(connection: Connection, api: int, version: int, body: bytes, is_right: Callable[[Reader], bool]) -> Step:
    """Checks the first answer with `is_right`. The later ones must have the same bytes."""
    first = until(lambda: is_right(reply := connection.ask(api, version, body)) and reply.raw, what="a right answer")

    def step() -> int:
        if connection.ask(api, version, body).raw != first:
            raise Refused(f"the answer to API {api} has changed")
        return 0

    return step


class ProduceJson(Repeated):
    writes = True

    def __init__(self, count: int, compression: str, config: dict[str, str] | None = None) -> None:
        self.count = count
        self.compression = compression
        self.config = config or {}

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        connection = connect()
        records = json_batch(events(self.count), self.count, self.compression, now_ms())

        def step() -> int:
            require(produce(connection, topic, records, PRODUCE_VERSION)[0], "a batch")
            return len(records)

        return step


class SearchByTime(Repeated):
    """Asks for the offsets of random times, in batches of 200 JSON records."""

    BATCH = 200

    def __init__(self, count: int, compression: str) -> None:
        self.count = count
        self.compression = compression

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        connection = connect()
        records = events(self.BATCH)
        # Later than the record with which the topic was created.
        first_ms = now_ms() + 1000
        first_offset = list_offset(connection, topic, LATEST)[2]
        for number in range(0, self.count, self.BATCH):
            require(produce(connection, topic, json_batch(records, self.BATCH, self.compression, first_ms + number), PRODUCE_VERSION)[0], "a batch")
        noise = random.Random(0)

        def step() -> int:
            number = noise.randrange(self.count)
            if (found := list_offset(connection, topic, first_ms + number)) != (0, first_ms + number, first_offset + number):
                raise Refused(f"the search for record {number} found {found}")
            return 0

        return step


class Ends(Repeated):
    def __init__(self, partitions: int) -> None:
        self.partitions = partitions

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        def has_all(reply: Reader) -> bool:
            ((_, found),) = reply.array(lambda: (reply.string(), reply.array(lambda: (reply.int32(), reply.int16(), reply.int64(), reply.int64()))))
            return sum(error == 0 and offset > 0 for _, error, _, offset in found) == self.partitions

        body = int32(-1) + array([string(topic) + array(int32(index) + int64(LATEST) for index in range(self.partitions))])
        return same_answer(connect(), wire.LIST_OFFSETS, 1, body, has_all)


class Metadata(Repeated):
    VERSION = 7
    PARTITION_BYTES = 34

    def __init__(self, partitions: int) -> None:
        self.partitions = partitions

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        body = array([string(topic)]) + int8(0)
        return same_answer(connect(), wire.METADATA, self.VERSION, body, lambda reply: reply.left() > self.partitions * self.PARTITION_BYTES)


class ReadCommitted(Repeated):
    """Fetches a partition that has only aborted transactions."""

    def __init__(self, aborts: int) -> None:
        self.aborts = aborts

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic, "linger.ms": 0, "retry.backoff.ms": 1})
        producer.init_transactions(HANG_SECONDS)
        noise = random.Random(0)
        for _ in range(self.aborts):
            producer.begin_transaction()
            producer.produce(topic, event(noise))
            producer.flush(HANG_SECONDS)
            producer.abort_transaction(HANG_SECONDS)

        def has_all(reply: Reader) -> bool:
            def aborts() -> int:
                reply.take(4 + 2 + 8 + 8)  # The index, the error, the high watermark and the last stable offset.
                count = len(reply.array(lambda: (reply.int64(), reply.int64())))
                reply.data()
                return count

            reply.int32()
            return bool(reply.array(lambda: (reply.string(), reply.array(aborts))) == [(topic, [self.aborts])])

        body = int32(-1) + int32(0) + int32(1) + int32(1 << 20) + int8(1) + array([string(topic) + array([int32(0) + int64(0) + int32(1 << 20)])])
        return same_answer(connect(), wire.FETCH, 4, body, has_all)


class Rebalance(Repeated):
    """All members of a classic group join with new metadata, and get their assignments."""

    def __init__(self, members: int) -> None:
        self.members = members

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        members = {connect(): "" for _ in range(self.members)}
        first = next(iter(members))
        until(lambda: first.ask(wire.FIND_COORDINATOR, 0, string(topic)).int16() == 0, what="a coordinator")
        until(lambda: first.ask(wire.HEARTBEAT, 0, string(topic) + int32(1) + string("nobody")).int16() == wire.UNKNOWN_MEMBER_ID, what="a loaded coordinator")
        rounds = itertools.count()

        def step() -> int:
            protocols = array([string("range") + data(b"%0100d" % next(rounds))])
            for connection, member in members.items():
                connection.frame(wire.header(wire.JOIN_GROUP, 1) + string(topic) + int32(HANG_MS) * 2 + string(member) + string("bench") + protocols)
            for connection in members:
                reply = connection.reply()
                reply.int32()
                require(reply.int16(), "a join")
                generation = reply.int32()
                _protocol, leader, members[connection] = (reply.string() for _ in range(3))
            assignments = [string(member) + data(bytes(50)) for member in members.values()]
            for connection, member in members.items():
                connection.frame(wire.header(wire.SYNC_GROUP, 0) + string(topic) + int32(generation) + string(member) + array(assignments * (member == leader)))
            for connection in members:
                reply = connection.reply()
                reply.int32()
                require(reply.int16(), "a sync")
            return 0

        return step


class ChangeAcl(Repeated):
    """Creates and deletes one ACL of a principal that has many."""

    AT_ONCE = 1000

    def __init__(self, count: int) -> None:
        self.count = count

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        connection = connect()

        def acl(number: int) -> bytes:
            """Allows a user to read one topic. A filter for it has the same bytes."""
            return bytes(int8(2) + string(f"topic-{number}") + int8(3) + string("User:reader") + string("*") + int8(3) + int8(3))

        def create(numbers: range) -> None:
            reply = connection.ask(CREATE_ACLS, 1, array(map(acl, numbers)))
            reply.int32()
            for error, _ in reply.array(lambda: (reply.int16(), reply.string())):
                require(error, "an ACL")

        for first in range(0, self.count, self.AT_ONCE):
            create(range(first, min(self.count, first + self.AT_ONCE)))

        def step() -> int:
            create(range(self.count, self.count + 1))
            reply = connection.ask(DELETE_ACLS, 1, array([acl(self.count)]))
            reply.take(4 + 4)  # The throttle time, and the count of the filters.
            require(reply.int16(), "a filter")
            reply.string()
            if reply.int32() != 1:
                raise Refused("the filter has not deleted one ACL")
            return 0

        return step


class ChangeTopic(Repeated):
    """Creates a topic, waits until its partitions are served, and deletes it."""

    def __init__(self, new_partitions: int) -> None:
        self.new_partitions = new_partitions

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        connection = connect()
        numbers = itertools.count()

        def step() -> int:
            name = create_topic(connection, f"{topic}-{next(numbers)}", self.new_partitions)
            reply = connection.ask(wire.DELETE_TOPICS, 1, array([string(name)]) + int32(HANG_MS))
            reply.take(4 + 4)  # The throttle time, and the count of the topics.
            reply.string()
            require(reply.int16(), "a deletion")
            return 0

        return step
