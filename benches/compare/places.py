"""Where things are. Brokers, build folder and Kafka's jars are those of the client tests: tools/testing/clients/harness."""

import os
import shutil
import sys
from pathlib import Path

REPO = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPO / "tools" / "testing" / "clients"))

from harness.places import BUILD, CLIENTS, FLOWSTONED, KAFKA_LIBS  # noqa: E402, F401 (told on to the other files here)

BLAST = Path(os.environ.get("BLAST") or BUILD / "dist" / "flowstone-blast").resolve()
FAULTS = Path(os.environ.get("FAULTS") or BUILD / "seeds" / "flowstone-faults")
BENCH = Path(os.environ.get("BENCH_DIR") or BUILD / "bench").resolve()
DATA = BENCH / "data"

CPUS = sorted(os.sched_getaffinity(0))
BROKER_CPU = CPUS[0]
CLIENT_CPU = CPUS[-1]


def on_cpus(*cpus):
    """The beginning of a command that runs on these CPUs only."""
    return [shutil.which("taskset"), "-c", ",".join(map(str, cpus))]
