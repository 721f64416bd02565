"""Where things are: the clone, and the build folder with what setup.sh brought."""

import itertools
import os
import socket
from pathlib import Path

HERE = Path(__file__).resolve().parent.parent
REPO = HERE.parent.parent
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
CLIENTS = BUILD / "clients"
KAFKA_LIBS = CLIENTS / "kafka" / "libs"
RUNNER = CLIENTS / "kafka" / "runner"
FLOWSTONED = Path(os.environ.get("FLOWSTONED") or BUILD / "release" / "flowstoned")
FLOWSTONE = FLOWSTONED.with_name("flowstone")
# Whether these programs are the FIPS build (fips.py).
IS_FIPS = bool(os.environ.get("FIPS"))

# What a broker on this machine may call itself to its clients.
LOOPBACK = ("127.0.0.1", "localhost")


# Ports that brokers may have, as `from-to`; without it, the kernel chooses. One after another: who was given the last one may not listen yet.
FIRST_PORT, LAST_PORT = map(int, os.environ.get("FLOWSTONE_PORTS", "0-0").split("-"))
ports = itertools.cycle(range(FIRST_PORT, LAST_PORT + 1))


def free_port():
    """A TCP port of the loopback address that nobody listens on now."""
    for _ in range(FIRST_PORT, LAST_PORT + 1):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", next(ports)))
                return probe.getsockname()[1]
            except OSError:
                continue
    raise OSError(f"every port from {FIRST_PORT} to {LAST_PORT} is taken")
