"""The load of a share group (KIP-932): one member acquires and accepts each batch that is produced."""

import base64
import itertools
import os
import time

import flexible
import wide
from clients import Refused
from flexible import NO_TAGS, NULL, items, read_length, text
from harness.broker import Broker
from harness.requests import produce
from harness.until import until
from harness.wire import FIND_COORDINATOR, Connection, Reader, int8, int32, int64, string
from repeated import Connect, Repeated, Step, require

HEARTBEAT, FETCH, ACKNOWLEDGE = 76, 78, 79
VERSION = 1
ACCEPT = 1
WAIT_MS = 500
HEARTBEAT_SECONDS = 5
# The default of max.poll.records.
RECORDS_MAX = 500


class Member:
    """The only member of a group. It reads partition 0."""

    def __init__(self, connection: Connection, topic: str) -> None:
        self.connection = connection
        self.names = text(topic) + text(base64.urlsafe_b64encode(os.urandom(16)).decode().rstrip("="))
        self.member_epoch = 0
        self.heartbeat_at = 0.0
        self.session_epochs = itertools.count()
        until(lambda: connection.ask(FIND_COORDINATOR, 0, string(topic)).int16() == 0, what="a coordinator")
        self.topic_id = until(lambda: self.heartbeat(topic), what="an assignment", pause=0.2)

    def heartbeat(self, topic: str) -> bytes | None:
        """Returns the topic's id once it is assigned."""
        self.heartbeat_at = time.monotonic() + HEARTBEAT_SECONDS
        error, reply = flexible.ask(self.connection, HEARTBEAT, VERSION, self.names + int32(self.member_epoch) + NULL + items([text(topic)]))
        if error:
            return None
        reply.take(read_length(reply))  # The member id.
        self.member_epoch = reply.int32()
        reply.int32()  # The interval.
        return bytes(reply.take(16)) if reply.int8() == 1 and read_length(reply) else None

    def partition(self, acknowledgements: list[bytes]) -> bytes:
        return items([self.topic_id + items([int32(0) + items(acknowledgements) + NO_TAGS]) + NO_TAGS])

    def acquire(self) -> range:
        """The offsets of the next batch. There are none while the partition is not ready."""
        limits = int32(WAIT_MS) + int32(1) + int32(1 << 20) + int32(RECORDS_MAX) * 2
        error, reply = flexible.ask(self.connection, FETCH, VERSION, self.names + int32(next(self.session_epochs)) + limits + self.partition([]) + items([]))
        require(error, "a share fetch")
        reply.int32()  # The time of the lock.
        if error_of_partition(reply) != 0:
            return range(0)
        reply.take(read_length(reply) + 2)  # The error's message, and the error of acknowledgements.
        reply.take(read_length(reply) + 4 + 4 + len(NO_TAGS))  # Its message, and the leader.
        reply.take(read_length(reply))  # The records.
        return range(reply.int64(), reply.int64() + 1) if read_length(reply) else range(0)

    def accept(self, offsets: range) -> None:
        accepted = int64(offsets[0]) + int64(offsets[-1]) + items([int8(ACCEPT)]) + NO_TAGS
        error, reply = flexible.ask(self.connection, ACKNOWLEDGE, VERSION, self.names + int32(next(self.session_epochs)) + self.partition([accepted]))
        require(error or error_of_partition(reply) or 0, "an acknowledgement")


def error_of_partition(reply: Reader) -> int | None:
    """None if the response has no partition."""
    if not read_length(reply):
        return None
    reply.take(16)
    read_length(reply)
    reply.int32()
    return int(reply.int16())


class Share(Repeated):
    writes = True
    warm_up_seconds_max = 30

    def __init__(self, count: int) -> None:
        self.count = count

    def step(self, connect: Connect, broker: Broker, topic: str) -> Step:
        producer, member = connect(), Member(connect(), topic)
        records = wide.json_batch(wide.events(self.count), self.count, "lz4", wide.now_ms())

        def send() -> range:
            error, first = produce(producer, topic, records, wide.PRODUCE_VERSION)
            require(error, "a batch")
            return range(first, first + self.count)

        def step() -> int:
            if time.monotonic() > member.heartbeat_at:
                member.heartbeat(topic)
            produced, acquired = send(), until(member.acquire, what="a batch", pause=0)
            if acquired != produced:
                raise Refused(f"the member has got {acquired} in place of {produced}")
            member.accept(acquired)
            return len(records)

        # The group begins at the end that the partition has at its first fetch.
        member.accept(until(lambda: send() and member.acquire(), what="a first batch"))
        while acquired := member.acquire():
            member.accept(acquired)
        return step
