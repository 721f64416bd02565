"""`make flame ROW=...`: where a broker's CPU time goes under one row's load, as a flame graph.

perf samples by the CPU's clock, since many virtual machines have no counters. Stacks are unwound from copies of them, so that a release build needs no
frame pointers; this costs, so the figures of a profiled run are no measurement.
"""

import contextlib
import shutil
import subprocess
import time

import steady
from brokers import SIDES, running
from places import BENCH, BUILD

SAMPLES_A_SECOND = 299
STACK_BYTES = 16384


@contextlib.contextmanager
def loaded(row, broker, side):
    """Gives a function that lets the row's load run for so many seconds."""
    if row.is_paired:
        with row.load.opened(broker, side) as driver:
            yield driver.run
        return
    steady.create(broker, "flame", row.load.partitions, side)
    row.load.prepare(broker, "flame")
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(client)) for client in row.load.start(broker, "flame")]
        yield time.sleep
        for client in reversed(clients):
            client.stop()


def draw(bench, row):
    """Runs the row's load on Flowstone, samples the broker, and says where the graph is. What is missing is one line."""
    if row.load is None or isinstance(row.load, steady.Tool):
        return f"no profile: {row.name} has no load that goes on; choose a produce or fetch row"
    perf = shutil.which("perf")
    if not perf:
        return "no profile: perf is missing (Debian's package linux-perf)"
    data, svg = BENCH / "perf.data", BENCH / f"flame-{row.name}.svg"
    side = SIDES[row.sides[0]]
    record = [perf, "record", "-q", "-e", "cpu-clock", "-F", str(SAMPLES_A_SECOND), "--call-graph", f"dwarf,{STACK_BYTES}", "-o", str(data)]
    with running(row.new(side.kind)) as broker, loaded(row, broker, side) as run:
        run(2)
        with subprocess.Popen([*record, "-p", ",".join(map(str, broker.pids)), "--", "sleep", str(bench.seconds)], stderr=subprocess.PIPE, text=True) as sampler:
            run(bench.seconds)
            errors = sampler.stderr.read().strip()
    if sampler.returncode != 0:
        return f"no profile: perf does not work here: {errors.splitlines()[-1] if errors else sampler.returncode}"
    script = subprocess.run([perf, "script", "-i", str(data)], capture_output=True, check=True).stdout
    tools = BUILD / "tools" / "bin"
    folded = subprocess.run([tools / "inferno-collapse-perf"], input=script, capture_output=True, check=True).stdout
    title = f"flowstoned, {row.title}"
    graph = subprocess.run([tools / "inferno-flamegraph", "--title", title], input=folded, capture_output=True, check=True).stdout
    svg.write_bytes(graph)
    data.unlink()
    return f"flame graph: {svg}"
