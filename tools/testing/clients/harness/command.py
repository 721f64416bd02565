"""The command `flowstone` against a cluster."""

import json
import subprocess
from typing import Any

from harness.places import FLOWSTONE
from harness.until import HANG_SECONDS

# The options for a command whose requests are all answered. The default is 10 s.
PATIENT = ("--timeout", f"{HANG_SECONDS}s")


class Command:
    """Runs command lines, whose words are separated by spaces."""

    def __init__(self, bootstrap: str | None, *options: str) -> None:
        self.words = [str(FLOWSTONE), *(["-b", bootstrap] if bootstrap else []), *options]

    def run(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Its exit status and output."""
        return subprocess.run([*self.words, *line.split()], input=stdin, capture_output=True, text=True, check=False)

    def __call__(self, line: str, stdin: str = "", status: int = 0) -> Any:  # noqa: ANN401 (JSON)
        """What it prints with --json. It must end with this exit status."""
        done = self.run(f"{line} --json", stdin)
        assert done.returncode == status, f"{line}: {done.returncode}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def changes(self, line: str, stdin: str = "") -> list[dict[str, Any]]:
        """The rows of a command that changes something."""
        rows: list[dict[str, Any]] = self(line, stdin)["changes"]
        return rows

    def fails(self, line: str, status: int, stdin: str = "") -> str:
        """Its standard error. It must end with this exit status."""
        done = self.run(line, stdin)
        assert done.returncode == status, f"{line}: {done.returncode}: {done.stdout}{done.stderr}"
        return done.stderr
