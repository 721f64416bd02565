"""A TCP proxy on the loopback address that delays the responses of a broker. Unlike `wan.py`, it needs no root."""

import contextlib
import queue
import socket
import threading
import time
import weakref


class Delay:
    """Clients connect to `port`. Each byte from the broker reaches them `seconds` later. `seconds` may change at any time.

    Requests that contain the bytes `dropped`, such as a client id, do not reach the broker.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.dropped: bytes | None = None
        self.clients: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        self.lock = threading.Lock()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.bootstrap = f"127.0.0.1:{self.port}"

    def start(self, broker_port: int) -> None:
        threading.Thread(target=self.accept, args=(broker_port,), daemon=True).start()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def cut(self) -> None:
        """Closes all connections. The responses that are on their way are lost."""
        with self.lock:
            for client in self.clients:
                with contextlib.suppress(OSError):
                    client.shutdown(socket.SHUT_RDWR)

    def accept(self, broker_port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0], broker_port), daemon=True).start()

    def serve(self, client: socket.socket, broker_port: int) -> None:
        responses: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        with self.lock:
            self.clients.add(client)

        def pass_requests(broker: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while data := client.recv(65536):
                    if self.dropped is None or self.dropped not in data:
                        broker.sendall(data)
            with contextlib.suppress(OSError):
                broker.shutdown(socket.SHUT_RDWR)

        def read_responses(broker: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while data := broker.recv(65536):
                    responses.put((time.monotonic() + self.seconds, data))
            responses.put((0, b""))

        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", broker_port)) as broker:
            for work in pass_requests, read_responses:
                threading.Thread(target=work, args=(broker,), daemon=True).start()
            for due, data in iter(responses.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                client.sendall(data)
            client.shutdown(socket.SHUT_RDWR)
