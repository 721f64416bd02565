"""What a broker may do with bytes that no client sends: answer, or end the connection. Silence is neither."""

from collections.abc import Iterator
from contextlib import contextmanager

from harness.wire import Connection, Reader


@contextmanager
def may_close() -> Iterator[None]:
    """For requests that the broker may refuse by closing the connection. A time limit that passes fails the test."""
    try:
        yield
    except TimeoutError:
        raise AssertionError("the broker neither answered nor closed the connection") from None
    except OSError:
        pass


def answer_or_end(connection: Connection) -> Reader | None:
    """The next reply, or None where the broker closed the connection."""
    reply: Reader | None = None
    with may_close():
        reply = connection.reply()
    return reply
