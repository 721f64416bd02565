"""The flexible encoding of Kafka's protocol (KIP-482), for the APIs that have no older one. The harness has the rest."""

from collections.abc import Sequence

from harness.wire import Connection, Reader

NULL = b"\0"
NO_TAGS = b"\0"


def length(count: int) -> bytes:
    if count >= 127:
        raise ValueError(f"a length of {count} needs a second byte")
    return bytes([count + 1])


def text(value: str) -> bytes:
    return length(len(value.encode())) + value.encode()


def items(encoded: Sequence[bytes]) -> bytes:
    return length(len(encoded)) + b"".join(encoded)


def read_length(reply: Reader) -> int:
    """Null counts as 0."""
    value = shift = 0
    while (byte := reply.take(1)[0]) >= 0x80:
        value |= (byte & 0x7F) << shift
        shift += 7
    return max(0, int(value | byte << shift) - 1)


def ask(connection: Connection, api: int, version: int, body: bytes) -> tuple[int, Reader]:
    """For a response that begins with a throttle time, an error code and its message. Returns that code, and the rest."""
    reply = connection.ask(api, version, NO_TAGS + body + NO_TAGS)
    reply.take(len(NO_TAGS) + 4)
    error = reply.int16()
    reply.take(read_length(reply))
    return error, reply
