"""What a run of the keyed rows will do: what it needs of its hosts, its parts with their durations, and the plan that it prints first."""

import os
import shlex
from collections.abc import Sequence
from pathlib import Path

import keyed
import nodes
import omb
import search
from brokers import Side
from connection import LOCAL, Login
from deployed import PASSWORD_FILE
from fleets import Fleet, Needs
from harness.places import KAFKA_4_4_LIBS
from secured import Untyped

# Estimates. A search has about so many short steps, and holds a rate once or twice.
SHORT_STEPS = 13
HELD_RATES = 1.5
PAUSE_SECONDS = 2
START_SECONDS = 30
JVM_WARM_UP_SECONDS = 180
KILL_SECONDS = 20
# The variables that the page names in the command of a run. Others are paths of this machine, or secrets.
SHOWN = (
    *("HOSTS", "CLIENTS", "DRIVES", "MEASURE_CLUSTER", "ROWS", "BROKERS", "SETTINGS", "TLS", "CORES", "MEMORY_GIB", "BENCH_PORT", "ROUNDS"),
    *("P99_MS", "RATE_MAX", "STEP_SECONDS", "WARM_UP_SECONDS", "PRODUCERS", "PARTITIONS", "OMB"),
)

# A row, a side, and the number of the round.
Turn = tuple[Untyped, Side, int]


def needs_of(options: Untyped, turns: Sequence[Turn]) -> Needs:
    hosts = [] if options.cluster else [Login.parse(text) for text in options.hosts or ()] or [LOCAL]
    has_omb = any(setting.is_omb for row, _, _ in turns for setting in row.run.settings(options))
    kinds = [side.kind for _, side, _ in turns]
    count = max(nodes.brokers_of_a_host(len(hosts), row.run.replicas) for row, _, _ in turns)
    secrets = {nodes.CA: options.cluster_ca, PASSWORD_FILE: options.cluster_password_file} if options.cluster else {}
    return Needs(
        brokers=hosts,
        clients=[Login.parse(text) for text in options.clients or ()] or hosts or [LOCAL],
        drives=options.drives or [],
        ssh=options.ssh,
        ports=range(options.port, options.port + 2 * count),
        daemons=list(dict.fromkeys(kind.daemon for kind in kinds if kind.name == "flowstone")),
        broker_jars=sorted(KAFKA_4_4_LIBS.glob("*.jar")) if any(kind.name == "kafka" for kind in kinds) else [],
        client_files={name: Path(file) for name, file in secrets.items() if file} | (omb.files() if has_omb else {}),
        has_java_clients=has_omb,
        has_tls=options.tls,
        bare_seconds=min(2, options.step_seconds / 5),
    )


def seconds_of_parts(options: Untyped, turns: Sequence[Turn]) -> dict[str, float]:
    step = options.step_seconds
    of_search = SHORT_STEPS * (1.5 * step + PAUSE_SECONDS) + HELD_RATES * (search.HELD_STEPS + 0.5) * step
    usual = {keyed.CATCH_UP: 1.5 * keyed.BACKLOG_STEPS_MAX * step, keyed.KILL: KILL_SECONDS}
    of_jvm = options.warm_up_seconds or JVM_WARM_UP_SECONDS
    seconds = {}
    for row, side, number in turns:
        for index, (part, name) in enumerate(row.run.part_names(options, row, side, number).items()):
            start = 0 if index else START_SECONDS + (2 * step if side.kind.name == "flowstone" else of_jvm)
            seconds[name] = start + usual.get(part, of_search) + (of_jvm if part == "omb" else 0)
    return seconds


def duration(seconds: float) -> str:
    minutes = max(1, round(seconds / 60))
    return f"{minutes / 60:.1f} hours" if minutes >= 120 else "1 minute" if minutes == 1 else f"{minutes} minutes"


def plan(options: Untyped, needs: Needs, turns: Sequence[Turn], seconds_left: float) -> list[str]:
    def names(logins: Sequence[Login]) -> str:
        return ", ".join(login.name for login in logins)

    security = "TLS" if needs.has_tls else "plaintext"
    home = "the home directory" if options.hosts or options.clients else "the build directory"
    has_own_client_host = any(login.name not in [it.name for it in needs.brokers] for login in needs.clients)
    places = " and ".join(needs.drives) + (f", on a client host in {home}" if has_own_client_host else "") if needs.drives else home
    ports = f"ports {needs.ports[0]} to {needs.ports[-1]}, {security} without authentication"
    lines = {
        "brokers": f"{names(needs.brokers)}; {ports}"
        if needs.brokers
        else f"the cluster at {options.cluster}. The run saturates it, in topics flowstone-bench-*",
        "clients": names(needs.clients),
        "writes": f"only below a new directory flowstone-bench-HOST in {places}; removed at the end",
        "load": "; ".join(dict.fromkeys(row.title for row, _, _ in turns)),
        "sides": "; ".join(dict.fromkeys(side.title for _, side, _ in turns)),
        "settings": "; ".join(dict.fromkeys(setting.title for row, _, _ in turns for setting in row.run.settings(options))),
        "duration": f"about {duration(seconds_left)}. Ctrl-C ends the run, and the same command continues it",
    }
    return ["The plan", *(f"  {name:<9} {text}" for name, text in lines.items())]


def command() -> str:
    return shlex.join(["make", "bench", *(f"{name}={os.environ[name]}" for name in SHOWN if os.environ.get(name))])


def hosts_of(fleet: Fleet) -> list[dict[str, object]]:
    """For the page."""
    return [
        {
            "name": name,
            "roles": [role for role, servers in (("brokers", fleet.brokers), ("clients", fleet.clients)) if server in servers],
            "line": server.facts.line,
            "lacks": fleet.lacks(server),
            "drives": [{"file_system": drive.file_system, "bare_mb_s": drive.bare_mb_s} for drive in server.drives],
        }
        for name, server in sorted(fleet.servers.items(), key=lambda item: (item[1] not in fleet.brokers, item[0]))
    ]
