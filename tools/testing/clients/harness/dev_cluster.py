"""`flowstoned dev --nodes 3` as a child process."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.places import FLOWSTONED


def words(data: Path, nodes: int = 3) -> list[str]:
    """The command, with free ports."""
    return [str(FLOWSTONED), "dev", "--nodes", str(nodes), "--port", "0", "--data", str(data)]


@contextmanager
def dev_cluster(data: Path, *options: str) -> Iterator[tuple[str, str]]:
    """Gives the addresses for clients, and what the command has printed."""
    with subprocess.Popen([*words(data), *options], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            text = ""
            while "Ctrl-C" not in text and (line := process.stdout.readline()):
                text += line
            yield re.findall(r"connect to (\S+)", text)[0], text
        finally:
            process.terminate()
    assert process.returncode == 0
