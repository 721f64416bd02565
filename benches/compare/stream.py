"""The producers and consumers of the keyed load, on all client hosts."""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from typing import Any

from clients import Refused
from connection import Host, Program
from deployed import Deployed
from producers import Setting
from search import UNLIMITED, quantile


class Clients:
    """Those of flowstone-blast, in one process for each CPU."""

    name = "flowstone-blast"
    can_saturate = True
    has_jvm = False

    def __init__(self, cluster: Deployed, count: int, cpus: Mapping[str, Sequence[int]], setting: Setting) -> None:
        """`count` is the number of producers, and of consumers. `cpus` has those of each host."""
        self.cluster = cluster
        self.count = count
        self.setting = setting
        self.places = [(cluster.fleet.servers[name].host, own) for name, own in self.groups_of(cpus)]
        self.processes: list[Program] = []

    def groups_of(self, cpus: Mapping[str, Sequence[int]]) -> list[tuple[str, Sequence[int]]]:
        """The host and the CPUs of each process. The hosts take turns."""
        turns = zip_longest(*([(name, [cpu]) for cpu in own] for name, own in cpus.items()))
        return [group for turn in turns for group in turn if group][: self.count]

    @property
    def hosts(self) -> list[Host]:
        return list(dict.fromkeys(host for host, _ in self.places))

    def open(self, topic: str) -> None:
        """Connects to an empty topic."""
        setting = self.setting
        batching = [f"--linger-ms={setting.linger_ms}", f"--batch-bytes={setting.batch_bytes}", f"--in-flight={setting.in_flight}"]
        common = [f"--topic={topic}", f"--clients={self.count}", f"--processes={len(self.places)}", *batching]
        for number, (host, cpus) in enumerate(self.places):
            self.processes.append(self.cluster.client(host, "stream", *common, f"--process={number}", f"--host={self.hosts.index(host)}", cpus=cpus))
        self.order()

    def leave(self) -> None:
        """Stops using the topic."""
        self.close()

    def close(self) -> None:
        for process in self.processes:
            process.kill()
        self.processes.clear()

    def ask(self, line: str) -> list[dict[str, Any]]:
        """All processes get the line at once."""
        for process in self.processes:
            process.say(line)
        answers = [process.answer() for process in self.processes]
        for answer in answers:
            if answer["errors"]:
                raise Refused(f"{answer['errors']} requests were refused, the first with error code {answer['first_error']}")
        return answers

    def order(self, line: str = "") -> tuple[int, int]:
        """Returns how many records have been due, and consumed."""
        answers = self.ask(line)
        return sum(answer["due"] for answer in answers), sum(answer["consumed"] for answer in answers)

    def set_rate(self, rate: int) -> None:
        self.order(f"rate {'max' if rate == UNLIMITED else rate}")

    def await_acknowledgements(self) -> None:
        self.cluster.wait_until(lambda: all(answer["records"] >= answer["due"] for answer in self.ask("")), "the last acknowledgements")

    def latencies_ms(self, *shares: float, kinds: Sequence[str] = ("end_to_end_us", "send_delay_us")) -> list[float]:
        """Quantiles since the last call. A client that counts from the real send time also tells by how much it sent too late."""
        histograms: dict[str, Counter[int]] = {kind: Counter() for kind in kinds}
        for answer in self.ask("latencies"):
            for kind, histogram in histograms.items():
                histogram.update(dict(answer.get(kind, [])))
        return [sum(quantile(histogram, share) for histogram in histograms.values()) / 1000 for share in shares]
