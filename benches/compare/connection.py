"""One host of a run, and the programs on it. The host is another machine behind one SSH connection, or this machine behind a shell.

The shell runs agent.sh, which starts `flowstone-blast agent`. Whenever the connection ends, the host ends all programs and removes all files by itself.
"""

import contextlib
import itertools
import json
import os
import queue
import re
import shlex
import subprocess
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from clients import PATIENCE_SECONDS, ClientFailed

Json = Any

SCRIPT = Path(__file__).with_name("agent.sh")
MARK = "flowstone-bench "
SSH_OPTIONS = ("BatchMode=yes", "ConnectTimeout=15", "ServerAliveInterval=5", "ServerAliveCountMax=4", "ClearAllForwardings=yes", "ForwardAgent=no")
# The agent ends after 30 s without an order.
PING_SECONDS = 3
LOGIN_SECONDS = 40
CLEAN_SECONDS = 120
PIECE_BYTES = 1 << 20
LINES_MAX = 200
NAME = re.compile(r"(?:[\w.][\w.@-]*@)?[\w:][\w.:-]*")


class HostLost(Exception):
    """The connection to a host has ended."""


class HostError(Exception):
    """A host has refused an order."""


@dataclass(frozen=True)
class Login:
    """How a host is reached. `target` is for ssh, and None for this machine. The brokers listen on `address`."""

    target: str | None
    address: str | None = None

    @staticmethod
    def parse(text: str) -> Login:
        """[USER@]HOST[=ADDRESS]"""
        target, has_address, address = text.strip().partition("=")
        if not NAME.fullmatch(target) or (has_address and not re.fullmatch(r"[\w:][\w.:-]*", address)):
            raise ValueError(f"{text!r} is not [USER@]HOST[=ADDRESS]")
        return Login(target, address or None)

    @property
    def name(self) -> str:
        return self.target.rpartition("@")[2] if self.target else "localhost"

    @property
    def directory(self) -> str:
        """Each host has another name for it, because hosts may share a home directory."""
        return f"flowstone-bench-{self.name.replace(':', '.')}"

    def command(self, ssh: str) -> list[str]:
        options = [word for option in SSH_OPTIONS for word in ("-o", option)]
        return [*shlex.split(ssh), "-T", *options, self.target, "sh"] if self.target else ["sh"]


LOCAL = Login(None, "127.0.0.1")


def in_parallel[T, R](function: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Ctrl-C does not wait for the calls. They end when their hosts are closed."""
    pool = ThreadPoolExecutor(64)
    try:
        return list(pool.map(function, items))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


class Host:
    def __init__(self, login: Login, ssh: str) -> None:
        self.login = login
        self.name = login.name
        self.directories: list[str] = []  # One on each drive. The first also has the programs.
        self.address = login.address or ""
        self.cgroup = ""  # The beginning of the names of the cgroups that agent.sh removes.
        self.agent_pid = 0
        self.is_lost = False
        self.numbers = itertools.count()
        self.programs: dict[int, Program] = {}
        self.changed = threading.Condition()
        self.unanswered: deque[Future[Json]] = deque()
        self.outgoing: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()  # Each order is awaited, which bounds it.
        self.errors: deque[str] = deque(maxlen=5)
        # With a session of its own, ctrl-C does not end it, so `wait_until_clean` can wait for the host.
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(login.command(ssh), stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True)
        self.error_reader = beside(self.read_errors)
        beside(self.send_all)

    def start_agent(self, parents: Sequence[str], agent: Path) -> None:
        """Makes a new directory in each of `parents`."""
        program = agent.read_bytes()
        variables = f"name={shlex.quote(self.login.directory)} bytes={len(program)}; set -- {shlex.join(parents)}"
        # The braces make the shell read all of it before the agent's bytes follow.
        self.outgoing.put(f"{{\n{variables}\n{SCRIPT.read_text()}}}\n".encode())
        late = threading.Timer(LOGIN_SECONDS, self.process.kill)
        late.start()
        try:
            self.read_until("ready")
        finally:
            late.cancel()
        self.outgoing.put(program)
        self.read_until("received")
        assert self.process.stdout is not None
        if not (line := self.process.stdout.readline()):
            raise self.loss("flowstone-blast does not run there")
        self.agent_pid = json.loads(line)["agent"]
        beside(self.receive_all)

    def read_until(self, last: str) -> None:
        """Skips what the host's login scripts print."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            kind, _, value = line.decode(errors="replace").rstrip("\n").partition(MARK)[2].partition(" ")
            if kind == last:
                return
            if kind == "directory":
                self.directories.append(value)
            elif kind == "cgroup":
                self.cgroup = value
            elif kind == "connection" and value and not self.address:
                self.address = value.split()[2]
        raise self.loss("the run cannot begin there")

    def loss(self, what: str = "the connection has ended") -> HostLost:
        self.is_lost = True
        self.error_reader.join(1)
        return HostLost(": ".join([self.name, what, *([" ".join(self.errors)] if self.errors else [])]))

    def read_errors(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            self.errors.append(line.decode(errors="replace").strip())

    def send_all(self) -> None:
        """Only this thread writes, so ctrl-C cannot tear an order."""
        assert self.process.stdin is not None
        with contextlib.suppress(OSError), self.process.stdin as pipe:
            while True:
                try:
                    message = self.outgoing.get(timeout=PING_SECONDS)
                except queue.Empty:
                    if self.agent_pid:
                        self.send("ping")
                    continue
                if message is None:
                    return
                pipe.write(message)
                pipe.flush()

    def receive_all(self) -> None:
        assert self.process.stdout is not None
        try:
            for line in self.process.stdout:
                if line.endswith(b"\n"):
                    self.receive(json.loads(line))
        finally:
            with self.changed:
                self.is_lost = True
                while self.unanswered:
                    self.unanswered.popleft().set_exception(self.loss())
                self.changed.notify_all()

    def receive(self, message: Json) -> None:
        with self.changed:
            if "line" in message:
                self.programs[message["program"]].lines.append(message["line"])
            elif "status" in message:
                self.programs.pop(message["program"]).status = message["status"]
            elif "error" in message:
                self.unanswered.popleft().set_exception(HostError(f"{self.name}: {message['error']}"))
            else:
                self.unanswered.popleft().set_result(message["answer"])
            self.changed.notify_all()

    def send(self, order: str, payload: bytes = b"", **fields: object) -> Future[Json]:
        answer: Future[Json] = Future()
        with self.changed:
            if self.is_lost:
                answer.set_exception(self.loss())
            else:
                self.unanswered.append(answer)
                self.outgoing.put(json.dumps({"order": order, "bytes": len(payload), **fields}).encode() + b"\n" + payload)
        return answer

    def path(self, name: str) -> str:
        return f"{self.directories[0]}/{name}"

    def read(self, *patterns: str) -> dict[str, str]:
        """The text of each path that matches. A part of a pattern may end with `*`."""
        texts: dict[str, str] = self.send("read", patterns=patterns).result()
        return texts

    def append(self, path: str, content: bytes) -> None:
        """Makes the file and its directories if necessary."""
        pieces = (content[start : start + PIECE_BYTES] for start in range(0, len(content) or 1, PIECE_BYTES))
        for answer in [self.send("append", piece, path=path) for piece in pieces]:
            answer.result()

    def start(self, words: Sequence[str], cpus: Sequence[int] = (), cgroup: str | None = None) -> Program:
        program = Program(self, next(self.numbers), os.path.basename(words[0]))
        self.programs[program.number] = program
        launch = [*(f"--cpus={cpu}" for cpu in cpus), *([f"--cgroup={cgroup}"] if cgroup else []), "--", *words]
        program.pid = self.send("start", program=program.number, words=launch, log=program.log).result()
        return program

    def start_blast(self, *words: str, cpus: Sequence[int] = ()) -> Program:
        return self.start([self.path("flowstone-blast"), *words], cpus)

    def run(self, *words: str) -> str:
        """What a program prints until it ends."""
        return self.start(words).output()

    def close(self) -> None:
        self.outgoing.put(None)

    def wait_until_clean(self) -> bool:
        """Whether the host has confirmed that nothing is left."""
        try:
            return self.process.wait(CLEAN_SECONDS) == 0
        except subprocess.TimeoutExpired:
            self.process.kill()
            return False


def beside(function: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=function, daemon=True)
    thread.start()
    return thread


class Program:
    """A process on a host. It prints lines, and its errors go to a file there."""

    def __init__(self, host: Host, number: int, name: str) -> None:
        self.host = host
        self.number = number
        self.name = name
        self.pid = 0
        self.log = host.path(f"errors-{number}")
        self.lines: deque[str] = deque(maxlen=LINES_MAX)
        self.status: int | None = None

    def wait_for(self, condition: Callable[[], bool]) -> None:
        with self.host.changed:
            if not self.host.changed.wait_for(lambda: condition() or self.host.is_lost, PATIENCE_SECONDS):
                raise ClientFailed(f"{self.host.name}: {self.name} has not answered within {PATIENCE_SECONDS} s")
            if not condition():
                raise self.host.loss()

    def say(self, line: str = "") -> None:
        self.host.send("say", program=self.number, line=line)

    def answer(self) -> Json:
        """The next line, which is JSON."""
        self.wait_for(lambda: bool(self.lines) or self.status is not None)
        if not self.lines:
            raise self.failure()
        return json.loads(self.lines.popleft())

    def ask(self, line: str = "") -> Json:
        self.say(line)
        return self.answer()

    def output(self) -> str:
        """Waits for its end, which must be a success."""
        self.wait_for(lambda: self.status is not None)
        if self.status != 0:
            raise self.failure()
        return "\n".join(self.lines)

    def errors(self) -> str:
        return self.host.read(self.log).get(self.log, "").strip()

    def failure(self) -> ClientFailed:
        last = [*self.lines, *self.errors().splitlines()][-8:]
        return ClientFailed(f"{self.host.name}: {self.name} has ended with status {self.status}: {' '.join(last)}")

    def kill(self) -> None:
        """Returns when it has ended, or when its host is lost."""
        self.host.send("kill", program=self.number)
        with contextlib.suppress(HostLost):
            self.wait_for(lambda: self.status is not None)
