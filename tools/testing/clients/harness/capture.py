"""A proxy in front of one port of a test's own node. It records all bytes that pass."""

import contextlib
import socket
import threading

from harness.places import free_port

HANDSHAKE, RECORD_TYPES = 22, range(20, 24)


class Recorder:
    """Listens on `port`, and passes each connection on to `target` on the loopback address."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.port: int = free_port()
        # One for each direction of each connection.
        self.streams: list[bytearray] = []
        self.listener = socket.create_server(("127.0.0.1", self.port), backlog=128)
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as node:
            back = threading.Thread(target=self.carry, args=(node, client), daemon=True)
            back.start()
            self.carry(client, node)
            back.join()

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        stream = bytearray()
        self.streams.append(stream)
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                stream += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def recorded(self) -> list[bytes]:
        return [bytes(stream) for stream in list(self.streams) if stream]

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def is_tls(stream: bytes) -> bool:
    """Whether a stream begins with a handshake and has only TLS records. The last one may be cut off."""
    at = 0
    while at + 5 <= len(stream):
        if stream[at] not in RECORD_TYPES or stream[at + 1] != 3:
            return False
        at += 5 + int.from_bytes(stream[at + 3 : at + 5])
    return stream[0] == HANDSHAKE
