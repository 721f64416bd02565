"""Where things are: the clone, and the build folder with what setup.sh brought."""

import collections
import itertools
import os
import socket
from pathlib import Path

HERE = Path(__file__).resolve().parent.parent
REPO = HERE.parents[2]
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
CLIENTS = BUILD / "clients"
KAFKA_LIBS = CLIENTS / "kafka" / "libs"
KAFKA_3_9_LIBS = CLIENTS / "kafka" / "libs-3.9"
KAFKA_4_4_LIBS = CLIENTS / "kafka" / "libs-4.4"
RUNNER = CLIENTS / "kafka" / "runner"
FLOWSTONED = Path(os.environ.get("FLOWSTONED") or BUILD / "release" / "flowstoned")
FLOWSTONE = FLOWSTONED.with_name("flowstone")
# The programs of earlier releases, in a folder for each commit.
RELEASED = Path(os.environ.get("FLOWSTONE_RELEASED") or BUILD / "released")
COMMITS = {"0.1.0": "743f2ae5", "0.2.0": "250488b8", "0.3.0": "ec4fdcb6", "0.4.0": "f67a984a", "0.5.0": "c72c17ee"}
RELEASES = {version: RELEASED / commit for version, commit in COMMITS.items()}
# A rolling upgrade starts from this release.
ROLLS_FROM = "0.5.0"
# Whether these programs are the FIPS build (fips.py).
IS_FIPS = bool(os.environ.get("FIPS"))

# What a broker on this machine may call itself to its clients.
LOOPBACK = ("127.0.0.1", "localhost")


# Ports that brokers may have, as `from-to`; without it, the kernel chooses. One after another: who was given the last one may not listen yet.
FIRST_PORT, LAST_PORT = map(int, os.environ.get("FLOWSTONE_PORTS", "0-0").split("-"))
ports = itertools.cycle(range(FIRST_PORT, LAST_PORT + 1))


# The sockets that reserve the latest ports. No test has more ports than this in use.
reservations = collections.deque()
RESERVATIONS_MAX = 128


def free_port():
    """A TCP port of the loopback address that is reserved for the caller, also while its server restarts.

    A socket stays bound to the port and never listens. The kernel then gives the port to no other process that asks for any port, but lets a
    server with SO_REUSEADDR listen on it.
    """
    if len(reservations) == RESERVATIONS_MAX:
        reservations.popleft().close()
    for _ in range(FIRST_PORT, LAST_PORT + 1):
        reservation = socket.socket()
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            reservation.bind(("127.0.0.1", next(ports)))
        except OSError:
            reservation.close()
            continue
        reservations.append(reservation)
        return reservation.getsockname()[1]
    raise OSError(f"every port from {FIRST_PORT} to {LAST_PORT} is taken")
