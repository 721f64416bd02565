"""The word count of kafka/streams, on Apache's Kafka Streams."""

import subprocess
from collections import Counter
from pathlib import Path

from confluent_kafka import Producer  # type: ignore[import-not-found]

from harness.places import HERE, KAFKA_LIBS
from harness.tools import LOGGING, QUICK_START
from harness.transactions import read
from harness.until import HANG_SECONDS, until

PARTITIONS = 3
COUNT_SECONDS = 300  # Includes compiling and starting the application on a busy machine.


class WordCount:
    """Two instances of the application in one JVM. The topics APP-lines and APP-counts must exist."""

    def __init__(self, folder: Path, bootstrap: str, app: str, protocol: str, libs: Path = KAFKA_LIBS) -> None:
        self.bootstrap, self.app, self.log = bootstrap, app, folder / f"{app}.log"
        self.sent: Counter[str] = Counter()
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "reconnect.backoff.max.ms": 500, "log_level": 0})
        source = HERE / "kafka" / "streams" / "WordCount.java"
        command = ["java", "-Xmx256m", *QUICK_START, LOGGING, "-cp", f"{libs}/*", str(source), bootstrap, app, protocol, str(folder / app)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

    def send(self, lines: int) -> None:
        """Starts to write so many more lines."""
        for number in range(lines):
            words = [f"w{number * step % 23}" for step in (1, 3, 7)]
            self.sent.update(words)
            self.producer.produce(f"{self.app}-lines", " ".join(words), partition=number % PARTITIONS)

    def counts(self) -> dict[str, list[int]]:
        """The committed counts of each word, in order."""
        if self.process.poll() is not None:
            raise AssertionError(self.log.read_text())
        counts: dict[str, list[int]] = {}
        for partition in range(PARTITIONS):
            for value in read(self.bootstrap, f"{self.app}-counts", partition):
                word, count = value.split()
                counts.setdefault(word, []).append(int(count))
        return counts

    def check_output(self) -> None:
        """Waits for the counts of all lines. No count may be missing or repeated."""
        if self.producer.flush(HANG_SECONDS):
            raise AssertionError("the input was not written")
        until(lambda: sum(map(len, self.counts().values())) >= self.sent.total(), COUNT_SECONDS, "the counts of all words", pause=1)
        counts = self.counts()
        if counts != {word: list(range(1, total + 1)) for word, total in self.sent.items()}:
            raise AssertionError(f"sent {self.sent}, counted {counts}")

    def holders(self, word: str) -> tuple[int, int]:
        """The number of the instance that counts a word, and the number of its standbys, as an interactive query finds them."""
        assert self.process.stdout
        print(word, file=self.process.stdin, flush=True)
        active, standbys = self.process.stdout.readline().split()
        return int(active), int(standbys)

    def stop(self) -> None:
        """The members leave their group."""
        self.process.communicate(timeout=HANG_SECONDS)
        if self.process.returncode != 0:
            raise AssertionError(self.log.read_text())

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
