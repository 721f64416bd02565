"""Commands, services and files on a host."""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import RefusalError, properties
from .node_config import CONFIG, ENVIRONMENT, ETC, HEADER, INSTANCE, OWN

SERVICE = f"flowstone@{INSTANCE}.service" if INSTANCE else "flowstone.service"
# The names of the keys with which the node was last in sync.
STARTED_WITH = Path(ETC, f".started-with{OWN}")
# A node that has not found the other controllers in this time will not find them.
QUORUM_SECONDS_MAX = 120
POLL_SECONDS = 0.5


def run(*words: str, stdin: str = "", env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a command in English. A command that is missing has the status 127."""
    environment = {**os.environ, "LC_ALL": "C", "TZ": "UTC", **(env or {})}
    try:
        return subprocess.run(words, input=stdin, env=environment, capture_output=True, encoding="utf-8", errors="replace", check=False)
    except FileNotFoundError:
        return subprocess.CompletedProcess(words, 127, "", f"The host lacks the command {words[0]}.")


def must(*words: str) -> str:
    """What a command prints. It must succeed."""
    done = run(*words)
    if done.returncode != 0:
        raise RefusalError(f"`{shlex.join(words)}` has failed: {done.stderr.strip()}")
    return done.stdout


def flowstone(
    words: Sequence[str], stdin: str = "", is_local: bool = False, seconds: float | None = None, staged: Sequence[str] = ()
) -> subprocess.CompletedProcess[str]:
    """Runs `flowstone` with the node's variables. Unless the command is local, it connects as the node does, or as upgrade.env says.

    In a mount namespace of its own, the command finds PATH.new at each staged PATH, whichever key or file names that path.
    """
    sources = [ENVIRONMENT]
    if not is_local and ("can-stop" in words or not read(CONFIG).startswith(HEADER)):
        sources.append(f"{ETC}/upgrade.env")
    script = "set -a; " + "".join(f"[ ! -r {path} ] || . {path}; " for path in sources) + f'exec timeout {seconds or 0} flowstone "$@"'
    mounts = "".join(f"mount --bind {shlex.quote(path)}.new {shlex.quote(path)} || exit; " for path in staged)
    shell = ["unshare", "--mount", "sh"] if staged else ["sh"]
    return run(*shell, "-c", mounts + script, "sh", *words, stdin=stdin, env={} if is_local else {"FLOWSTONE_NODE_CONFIG": CONFIG})


def ask(*words: str) -> Any:  # noqa: ANN401
    """The JSON of a command. None if it fails."""
    done = flowstone([*words, "--json"])
    return json.loads(done.stdout) if done.returncode == 0 else None


def complaint(done: subprocess.CompletedProcess[str]) -> str:
    """What a failed command has said, without its progress and its good findings."""
    lines = (done.stdout + done.stderr).splitlines()
    return " ".join(" ".join(line for line in lines if not line.startswith(("ok ", "Waiting for ", "flowstone: accepted, but not needed"))).split())


def read(path: str | Path) -> str:
    """The text of a file. Empty if it is missing."""
    return properties.decode(Path(path).read_bytes()) if os.path.isfile(path) else ""


def checksum(path: str | Path) -> str:
    """The SHA-256 of a file. Empty if it is missing."""
    return hashlib.sha256(Path(path).read_bytes()).hexdigest() if os.path.isfile(path) else ""


def write(path: str | Path, data: bytes, mode: int, owner: tuple[int, int] = (0, 0)) -> bool:
    """Replaces a file as a whole, on stable storage. Returns whether it had another content."""
    path = Path(os.path.realpath(path))
    if path.exists() and path.read_bytes() == data:
        return False
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        os.fchown(file.fileno(), *owner)
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    new.replace(path)
    flush_names(path.parent)
    return True


def flush_names(directory: Path) -> None:
    """Puts the names in a directory on stable storage."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def unit(name: str = SERVICE) -> dict[str, str]:
    """The state of a service."""
    names = "Id,LoadState,ActiveState,SubState,Job,StatusText,UnitFileState,MainPID,ExecMainStartTimestamp,InvocationID,User,Group"
    shown = run("systemctl", "show", f"--property={names}", "--", name).stdout
    return dict.fromkeys(names.split(","), "") | {line.partition("=")[0]: line.partition("=")[2] for line in shown.splitlines()}


def wait_for(name: str, seconds: float, waits_for: Callable[[dict[str, str]], str]) -> None:
    """Waits until `waits_for` is empty for a service that was started. Fails at once if its process ends."""
    deadline = time.monotonic() + seconds
    first_run = ""
    while True:
        state = unit(name)
        is_starting = bool(state["Job"]) or (state["ActiveState"] == "activating" and state["SubState"] != "auto-restart")
        if state["ActiveState"] == "active":
            first_run = first_run or state["InvocationID"]
        if not is_starting and (state["ActiveState"] not in ("active", "reloading") or first_run not in ("", state["InvocationID"])):
            raise RefusalError(f"{name} has stopped. {log_of(name)}")
        reason = "starts" if is_starting else waits_for(state)
        if not reason:
            return
        if time.monotonic() > deadline:
            raise RefusalError(f"After {seconds:.0f} s, {name} still {reason}. {log_of(name)}")
        time.sleep(POLL_SECONDS)


def wait_until_in_sync(seconds: float, quorum_seconds: float | None = None) -> None:
    """Waits until Flowstone serves clients. Finding the other controllers may have a shorter limit."""
    if quorum_seconds is not None:
        wait_for(SERVICE, seconds, lambda _: "")
        wait_for(SERVICE, min(seconds, quorum_seconds), lambda state: state["StatusText"] if "controllers" in state["StatusText"] else "")
    wait_for(SERVICE, seconds, lambda state: "" if "serves clients" in state["StatusText"] else state["StatusText"] or "starts")
    write(STARTED_WITH, "\n".join(properties.parse(read(CONFIG))).encode(), 0o600)


def log_of(name: str) -> str:
    """The last lines of a service."""
    lines = run("journalctl", "--unit", name, "--lines", "10", "--output", "cat").stdout.strip().splitlines()
    return f"Its log ends with: {' | '.join(lines)}"
