"""A PostgreSQL server with logical replication, on loopback."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.places import free_port
from harness.until import until


@contextmanager
def postgres() -> Iterator[tuple[int, Callable[[str], None]]]:
    """Yields the port, and a function that runs SQL in one transaction. The user and the database are `postgres`."""
    programs, port = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent, free_port()
    address = ["-q", "-h", "127.0.0.1", "-p", str(port), "-U", "postgres"]
    # PostgreSQL refuses to run as root, and another user may not reach the build folder.
    user = "nobody" if os.geteuid() == 0 else None

    def run(sql: str) -> None:
        subprocess.run([programs / "psql", "-X", *address, "-c", sql], check=True)

    with tempfile.TemporaryDirectory() as data:
        if user:
            shutil.chown(data, user)
        subprocess.run([programs / "initdb", "--no-sync", "-E", "UTF8", "-A", "trust", "-U", "postgres", data], user=user, cwd=data, check=True)
        options = ["-D", data, "-h", "127.0.0.1", "-p", str(port), "-k", "", "--wal_level=logical", "--fsync=off"]
        with subprocess.Popen([programs / "postgres", *options], user=user, cwd=data) as server:
            try:
                until(lambda: subprocess.run([programs / "pg_isready", *address], check=False).returncode == 0, what="the start of PostgreSQL")
                yield port, run
            finally:
                server.send_signal(signal.SIGQUIT)
