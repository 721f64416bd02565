"""A tiered partition whose every record is a segment."""

import json
import time

from harness import wire
from harness.batch import batch
from harness.broker import Broker
from harness.command import PATIENT, Command
from harness.remote_reads import KAFKA_STORAGE_ERROR
from harness.requests import produce
from harness.site import Host
from harness.tiered import Directory
from harness.until import until


class Topic:
    """One partition. Each record ends the segment before it, and only the active segment stays local."""

    def __init__(
        self, broker: Broker, store: Directory | None = None, options: str = "-p 1", local_bytes: int = 1, *, is_tiered: bool = True, name: str = "t"
    ) -> None:
        self.name = name
        self.flowstone = Command(broker.bootstrap, *PATIENT)
        self.values: list[str] = []
        self.timestamp = int(time.time() * 1000) - 600_000
        configs = f"-c remote.storage.enable={str(is_tiered).lower()} -c segment.ms=1 -c local.retention.bytes={local_bytes}"
        self.id = self.flowstone(f"topics create {name} {options} {configs}")["id"]
        self.folder = (store.root if store else broker.folder / "no-store") / f"{name}-{self.id}" / "0"
        if "--replica-assignment" in options:
            until(self.elect_preferred, what="the preferred leaders")

    def elect_preferred(self) -> bool:
        """Whether the first replicas lead. The controller passes over a broker whose disk was just slow, as on a busy machine."""
        if all(it["leader"] == it["replicas"][0] for it in self.flowstone(f"topics describe {self.name}")[0]["partitions"]):
            return True
        self.flowstone.run(f"partitions elect {self.name}")
        return False

    def set(self, configs: str) -> None:
        """Sets configs of the topic."""
        self.flowstone(f"configs set --topic {self.name} {configs}")

    def send(self, broker: Broker, records: bytes) -> int:
        """The offset of the batch."""

        def attempt() -> list[int]:
            with wire.Connection(broker.port) as connection:
                error, offset = produce(connection, self.name, records)
            return [] if error else [offset]

        offsets: list[int] = until(attempt, what="a produce")
        return offsets[0]

    def write(self, broker: Broker, count: int, **fields: int) -> bytes:
        """Returns the last batch."""
        for _ in range(count):
            self.timestamp += 10
            records: bytes = batch([b"%d" % self.timestamp], timestamp=self.timestamp, **fields)
            assert self.send(broker, records) == len(self.values)
            self.values.append(str(self.timestamp))
        return records

    def move_to(self, broker: Host) -> None:
        """Makes this broker the only replica."""
        self.flowstone(f"partitions move {self.name} --partition 0 --replicas {broker.number} --yes")
        until(lambda: self.flowstone(f"topics describe {self.name}")[0]["partitions"][0]["leader"] == broker.number, what="the move", pause=0.2)

    def remote(self) -> list[int]:
        """The base offsets in the store."""
        return sorted({int(file.name[:20]) for file in self.folder.glob("0*")})

    def markers(self) -> list[int]:
        """The offsets of the start markers."""
        return [int(file.name.split("-")[1]) for file in self.folder.glob("start-*")]

    def until_offloaded(self, *brokers: Broker) -> None:
        """Until these brokers have only the last record."""
        until(lambda: all(local(broker, self.name) == [len(self.values) - 1] for broker in brokers), what="local retention")

    def until_checked(self, *brokers: Broker) -> None:
        """Until these brokers have noted the check of all closed segments."""
        files = [broker.data / f"{self.name}-0/flowstone-remote-time" for broker in brokers]
        until(lambda: all(it.exists() and it.read_text().split()[4:5] == [str(len(self.values) - 1)] for it in files), what="the checks")

    def lose(self, offset: int, suffix: str = "") -> None:
        """Removes the objects of a segment."""
        for file in self.folder.glob(f"{offset:020}-*{suffix}"):
            file.unlink()

    def problems(self) -> str:
        """Those of all brokers, in one text."""
        brokers = json.loads(self.flowstone.run("tiered status --json").stdout or '{"brokers": [{"problem": "no answer"}]}')["brokers"]
        return "".join(it["problem"] or "" for it in brokers)

    def until_problem(self, text: str) -> None:
        """Until `tiered status` has a problem with this text."""
        until(lambda: text in self.problems(), what=f"the problem {text}", pause=0.2)

    def until_no_problem(self) -> None:
        """Until `tiered status` has no problem."""
        until(lambda: not self.problems(), what="the end of the problem", pause=0.2)

    def check(self, start: int) -> None:
        """A consumer must get the values from this offset on."""
        assert self.flowstone.run(f"consume {self.name} --from beginning --exit").stdout.split() == self.values[start:]


def local(broker: Broker, topic: str = "t") -> list[int]:
    """The base offsets on a broker's disk."""
    return sorted(int(file.stem) for file in (broker.data / f"{topic}-0").glob("*.log"))


def is_refused(broker: Broker) -> bool:
    """Whether the partition refuses a record for longer than one look at the store."""

    def answer() -> list[int]:
        with wire.Connection(broker.port) as connection:
            error, _ = produce(connection, "t", batch([b"refused"]))
        return [error] if error in (0, KAFKA_STORAGE_ERROR) else []

    return bool(until(answer, what="an answer to a produce") == [KAFKA_STORAGE_ERROR])
