"""Switches the node of this host between Apache Kafka and Flowstone.

Flowstone runs as Kafka's user, with a copy of Kafka's keys. So no file changes its owner, and Kafka's installation stays as it is.

Invariants:
- One file decides which service may start, also at a boot: a drop-in of each service has a condition on REPLACED.
- Kafka starts only if no log directory has a journal. Its drop-in has that condition too.
- Each step can be repeated after an interruption.
"""

from __future__ import annotations

import fcntl
import grp
import json
import os
import pwd
import re
import shutil
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from . import RefusalError, host, properties
from .host import SERVICE
from .node_config import CONFIG, ENVIRONMENT, ETC, INSTANCE, OWN, NodeConfig, named_files

# Kafka's unit and release, its file with a checksum, its command with the overrides, and the names of the keys with which Flowstone began.
RECORD = Path(ETC, f"kafka{OWN}.json")
# It exists while Flowstone has Kafka's place, and has the text DONE once the node was in sync.
REPLACED = Path(ETC, f"replaces-kafka{OWN}")
DONE = "Flowstone runs in place of Apache Kafka. The playbook migrate_back removes this file.\n"
SWITCH_LOCK = Path("/run/flowstone-switch")
UNITS = Path("/etc/systemd/system")
JOURNALS = "flowstone-journal-*"
JOURNAL_MARKERS = "flowstone-has-a-journal-*"
# The variables that Flowstone reads, besides those that a key names.
VARIABLES = ("AWS_", "OAUTH_", "KRB5")


class Kafka:
    """A Kafka that runs."""

    def __init__(self, unit: str, file: str) -> None:
        """Reads its file and its process. Fails if they do not belong together."""
        self.unit = host.unit(unit)["Id"]
        self.file = file
        self.process = java_process(self.unit)
        self.arguments = (self.process / "cmdline").read_bytes().decode(errors="replace").split("\0")
        variables = (self.process / "environ").read_bytes().decode(errors="replace").split("\0")
        self.environment = {it.partition("=")[0]: it.partition("=")[2] for it in variables}
        if not os.path.isabs(file) or not os.path.isfile(file):
            raise RefusalError(f"The host has no file {file}. Correct flowstone_kafka_config.")
        used = [self.process / "cwd" / it for it in self.arguments if it.endswith(".properties") and not it.startswith("-") and "=" not in it]
        if used and not any(it.exists() and it.samefile(file) for it in used):
            raise RefusalError(f"{self.unit} runs with {used[-1].resolve()}, not with {file}. Correct flowstone_kafka_config.")
        self.overrides = overrides_in(self.arguments)
        self.text = properties.edit(properties.in_ascii(as_kafka_reads(file)), self.overrides)

    def system_property(self, name: str) -> str | None:
        """A value of `java -D`."""
        return next((it.partition("=")[2] for it in reversed(self.arguments) if it.startswith(f"-D{name}=")), None)

    def text_for_flowstone(self, changes: Mapping[str, str | None]) -> str:
        """Kafka's file with its JAAS file and the inventory's keys. super.users only adds, as in the other playbooks."""
        jaas = (self.system_property("java.security.auth.login.config") or "").lstrip("=").removeprefix("file:")
        keys = {"flowstone.jaas.file": jaas, **changes} if jaas else dict(changes)
        # A controller leaves the machine's other CPUs to the broker beside it.
        if INSTANCE and NodeConfig(properties.parse(self.text)).roles == ["controller"]:
            keys.setdefault("flowstone.shards", "1")
        added = keys.pop("super.users", None)
        if added:
            users = f"{properties.parse(self.text).get('super.users', '')};{added}".split(";")
            keys["super.users"] = ";".join(dict.fromkeys(user.strip() for user in users if user.strip()))
        text = properties.edit(self.text, keys)
        keys_now = properties.parse(text)
        relative = [path for path in NodeConfig(keys_now).dirs + [path for _, path in named_files(keys_now)] if not os.path.isabs(path)]
        if relative:
            raise RefusalError(f"{self.file} names {', '.join(relative)}. Write each path in full, and restart Kafka.")
        return text

    def variables(self, text: str) -> dict[str, str]:
        """The variables that a node with this file needs."""
        named = re.findall(r"\$\{\w+:(\w+)}", text)
        variables = {name: value for name, value in self.environment.items() if name in named or name.startswith(VARIABLES)}
        krb5 = self.system_property("java.security.krb5.conf")
        return variables | ({"KRB5_CONFIG": krb5} if krb5 else {})

    def jvm_variables(self) -> dict[str, str]:
        """The options of the JVM, in the variables in which `flowstone migration check` looks for them."""
        options = [it for it in self.arguments if it.startswith("-D") and not it.startswith("-Djava.security.auth.login.config")]
        return {"KAFKA_OPTS": " ".join(options)} | {name: self.environment.get(name, "") for name in ("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS")}

    def ids(self) -> tuple[str, list[str]]:
        """The id of Kafka's user, and those of its groups, the primary one first."""
        status = {line.partition(":")[0]: line.split()[1:] for line in (self.process / "status").read_text().splitlines()}
        return status["Uid"][1], [status["Gid"][1], *status["Groups"]]

    def identity(self) -> str:
        """The lines of [Service] for Kafka's user and groups."""
        user, (group, *others) = self.ids()
        names = f"User={pwd.getpwuid(int(user)).pw_name}\nGroup={grp.getgrgid(int(group)).gr_name}\n"
        return f"{names}SupplementaryGroups={' '.join(['flowstone', *others])}\n"

    def identity_options(self) -> list[str]:
        """The same for `flowstone migration check`. Before the package is installed, no file belongs to its group."""
        user, groups = self.ids()
        with suppress(KeyError):
            groups.append(str(grp.getgrnam("flowstone").gr_gid))
        return ["--service-user", user, "--service-groups", ",".join(groups)]


def as_kafka_reads(file: str) -> str:
    """Kafka reads its file as ISO 8859-1."""
    return Path(file).read_bytes().removeprefix(b"\xef\xbb\xbf").decode("latin-1")


def overrides_in(arguments: list[str]) -> dict[str, str]:
    """The keys that `--override` sets on a command line."""
    return {key: value.strip() for key, value in re.findall(r"\x00--override[\x00=]([^\x00=]+)=([^\x00]*)", "\0".join(arguments))}


def command_of(unit: str) -> list[str]:
    """The words of a service's command, with its variables as they are written."""
    shown = host.run("systemctl", "show", "--property=ExecStart", "--", unit).stdout
    return " ".join(re.findall(r"argv\[]=(.*?) ; ignore_errors=", shown)).split()


def java_process(unit: str) -> Path:
    """The JVM of a service. An agent or a tool may run beside it."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if re.search(rf"/{re.escape(unit)}(/|$)", (process / "cgroup").read_text(), re.MULTILINE) and (process / "comm").read_text() == "java\n":
                found.append((b"kafka.Kafka" not in (process / "cmdline").read_bytes(), int(process.name), process))
    if not found:
        raise RefusalError(f"{unit} has no Java process. flowstone_kafka_unit must name the service that runs Kafka on the host itself.")
    return min(found)[2]


@contextmanager
def switch_lock(must_exist: bool) -> Iterator[None]:
    """A switch goes on when its playbook is killed. The next run waits here for its end."""
    if must_exist and not SWITCH_LOCK.exists():
        yield
        return
    with SWITCH_LOCK.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def record() -> dict[str, Any]:
    """What `prepare` has noted. Empty on a host that it has not prepared."""
    return dict(json.loads(host.read(RECORD) or "{}"))


def runs(unit: str) -> bool:
    """Whether a service has a process, or is about to get one."""
    return bool(unit) and host.unit(unit)["ActiveState"] in ("active", "activating", "reloading")


def prepare(kafka: Kafka, changes: Mapping[str, str | None], release: str | None) -> bool:
    """Writes all files for a switch, while Kafka runs. Returns whether one has changed."""
    text = kafka.text_for_flowstone(changes)
    keys = properties.parse(text)
    config = NodeConfig(keys)
    note = "# The playbook migrate has written this file. Only one of Kafka and Flowstone may start.\n"
    sandbox = config.sandbox([path for _, path in named_files(keys)])
    own = f"{note}[Unit]\nConditionPathExists={REPLACED}\n\n[Service]\n{kafka.identity()}{sandbox}"
    variables = "".join(name + '="' + re.sub(r'([\\"$`])', r"\\\1", value) + '"\n' for name, value in sorted(kafka.variables(text).items()))
    noted = {"unit": kafka.unit, "release": release, "command": command_of(kafka.unit), "overrides": kafka.overrides}
    noted |= {"file": kafka.file, "sum": host.checksum(kafka.file), "keys": list(keys)}
    changed = [
        host.write(UNITS / f"{SERVICE}.d/kafka.conf", own.encode(), 0o644),
        write_conditions(kafka.unit, config),
        host.write(ENVIRONMENT, variables.encode(), 0o600),
        host.write(CONFIG, text.encode(), 0o640, (0, grp.getgrnam("flowstone").gr_gid)),
        host.write(RECORD, json.dumps(noted).encode(), 0o600),
    ]
    host.must("systemctl", "daemon-reload")
    return any(changed)


def write_conditions(unit: str, config: NodeConfig) -> bool:
    """Keeps Kafka from starting beside Flowstone, or beside a journal."""
    lines = ["# The playbook migrate has written this file. Kafka must not start beside Flowstone, and cannot read its journal.", "[Unit]"]
    lines.append(f"ConditionPathExists=!{REPLACED}")
    lines += [f"ConditionPathExistsGlob=!{path.replace('%', '%%')}/{JOURNALS}" for path in config.dirs]
    return host.write(UNITS / f"{unit}.d/flowstone.conf", "".join(f"{line}\n" for line in lines).encode(), 0o644)


def to_flowstone(seconds: float) -> None:
    """Replaces Kafka. A node that does not come up is put back on Kafka."""
    unit = record()["unit"]
    stop(unit)
    try:
        start_flowstone(seconds)
    except (RefusalError, OSError) as failure:
        try:
            leave_flowstone(seconds)
            start_kafka(unit, seconds)
        except (RefusalError, OSError) as second:
            raise RefusalError(f"{failure} The node is down, because it could not go back to Kafka. {second}") from None
        raise RefusalError(f"{failure} The node runs Kafka again.") from None


def way_back(noted: Mapping[str, Any]) -> dict[str, list[str]]:
    """What prevents a start of Kafka with Flowstone's values, the overrides that a script may still add, and what would stop working."""
    unit, file = noted["unit"], noted["file"]
    problems = []
    if host.unit(unit)["LoadState"] != "loaded":
        problems.append(f"{unit} is missing or masked. Restore Kafka's service.")
    if not os.path.isfile(file):
        problems.append(f"Kafka's file {file} is missing. Restore it.")
    # The process has shown the values of variables, and what a script adds. A changed command can only be read as it is written.
    command, seen = command_of(unit), noted.get("overrides", {})
    of_unit = overrides_in(command)
    if command == noted.get("command"):
        of_unit = {key: seen.get(key, value) for key, value in of_unit.items()}
    of_script = {key: value for key, value in seen.items() if key not in overrides_in(noted["command"])}
    changes = changes_for_kafka(noted, [*of_unit, *of_script]) if host.read(REPLACED) == DONE else {}
    differing = [key for key, value in of_unit.items() if changes.get(key, value) != value]
    if differing:
        problems.append(
            f"{unit} overrides {', '.join(differing)} with another value than Flowstone has. Remove that --override, and run `systemctl daemon-reload`."
        )
    overrides = [key for key, value in of_script.items() if changes.get(key, value) != value]
    return {"problems": problems, "overrides": overrides, "losses": losses(noted.get("release"))}


def losses(release: str | None) -> list[str]:
    """The findings of `flowstone migration check-back`. None of them is a refusal, because the way back is the emergency exit."""
    done = host.flowstone(["migration", "check-back", "-c", str(CONFIG), *(["--kafka-version", release] if release else []), "--json"], is_local=True)
    if not done.stdout:
        return [f"`flowstone migration check-back` cannot tell what would stop working on Kafka: {host.complaint(done)}"]
    findings = {it["check"]: it for it in json.loads(done.stdout) if it["state"] != "ok"}
    if "tiered topics" in findings:
        export = host.flowstone(["tiered", "export", "--check", "-c", str(CONFIG)])
        if export.returncode == 0:
            del findings["tiered topics"]
    return [f"{it['check'][0].upper()}{it['check'][1:]}: {it['found']}. {it['advice']}" for it in findings.values()]


def to_kafka(seconds: float) -> None:
    """Goes back to Kafka, with the keys that Flowstone has now. If Kafka cannot start, the node stays on Flowstone, and Kafka's file as it was."""
    noted = record()
    replaced = REPLACED.read_bytes() if REPLACED.exists() else None
    file = Path(noted["file"])
    former = file.read_bytes()
    carried = with_flowstones_keys(noted) if replaced == DONE.encode() else former
    try:
        leave_flowstone(seconds)
        if carried != former:
            write_like(file, f"{file}.before-flowstone", former)
            write_like(file, file, carried)
        start_kafka(noted["unit"], seconds)
    except (RefusalError, OSError) as failure:
        if replaced is None:
            raise
        try:
            stop(noted["unit"])
            # Also if Flowstone does not start, the next run must know that Flowstone's keys have applied.
            host.write(REPLACED, replaced, 0o644)
            start_flowstone(seconds)
        except (RefusalError, OSError) as second:
            raise RefusalError(f"{failure} The node is down, because Flowstone does not start either. {second}") from None
        finally:
            if REPLACED.exists():
                write_like(file, file, former)
        raise RefusalError(f"{failure} The node runs Flowstone again.") from None


def stop(unit: str) -> None:
    """Stops a service, but none that requires it, such as Kafka Connect."""
    host.must("systemctl", "stop", "--job-mode=ignore-requirements", unit)
    host.run("systemctl", "reset-failed", unit)


def start_flowstone(seconds: float) -> None:
    """Gives Flowstone the node, and waits until it is in sync."""
    if not REPLACED.exists():
        host.write(REPLACED, b"", 0o644)
    host.must("systemctl", "enable", SERVICE)
    host.must("systemctl", "start", "--no-block", SERVICE)
    host.wait_until_in_sync(seconds, host.QUORUM_SECONDS_MAX)
    host.write(REPLACED, DONE.encode(), 0o644)


def leave_flowstone(seconds: float) -> None:
    """Stops Flowstone so that no journal is left. A start replays the journal of a killed node."""
    dirs = [Path(path) for path in NodeConfig(properties.parse(host.read(CONFIG))).dirs]
    stop(SERVICE)
    for path in dirs:
        if not (path / "meta.properties").is_file():
            raise RefusalError(f"{path} is not there, and may have a journal, which Kafka cannot read. Mount its disk.")
    if REPLACED.exists() and any(holds_records(file) for path in dirs for file in path.glob(JOURNALS)):
        host.must("systemctl", "start", "--no-block", SERVICE)
        with suppress(RefusalError):
            host.wait_for(SERVICE, seconds, lambda _: "")
        stop(SERVICE)
    journals = [file for path in dirs for file in path.glob(JOURNALS)]
    full = [str(file) for file in journals if holds_records(file)]
    if full:
        raise RefusalError(f"Kafka was not started, because it cannot read the records in {', '.join(full)}. Flowstone must start, and stop cleanly.")
    # Flowstone 0.4.0 leaves the checkpoint of Kafka's cleaner, and does not update it.
    for file in journals + [path / "cleaner-offset-checkpoint" for path in dirs]:
        file.unlink(missing_ok=True)
    for path in dirs:
        for marker in path.glob(JOURNAL_MARKERS):
            marker.rmdir()
        host.flush_names(path)


def holds_records(journal: Path) -> bool:
    """Whether a journal has a record, or cannot be read."""
    done = host.flowstone(["log", "dump", "--json", str(journal)], is_local=True)
    return done.returncode != 0 or '"frame_position"' in done.stdout


def changes_for_kafka(noted: Mapping[str, Any], of_kafka: Collection[str]) -> dict[str, str | None]:
    """What gives a Kafka with these keys the values of Flowstone, also its defaults. With an older retention, Kafka would delete records."""
    keys = properties.parse(host.read(CONFIG))
    changes: dict[str, str | None] = {key: None for key in noted["keys"] if key not in keys}
    lacking = [key for key in of_kafka if key not in keys]
    if lacking:
        changes |= dict.fromkeys(keys_with_effect().intersection(lacking))
    return changes | {key: value.strip() for key, value in keys.items() if not key.startswith("flowstone.")}


def keys_with_effect() -> set[str]:
    """The keys whose default applies to Flowstone if its file lacks them. Kafka keeps all others, such as those of its plugins."""
    entries = re.findall(r"^  (\S+)\n((?: {6}.*\n)+)", host.must("flowstoned", "config", "--list"), re.MULTILINE)
    return {key for key, text in entries if not re.search(r"\.class(\.name)?$", key) and not re.search(r"; (refused|accepted, not needed):", text)}


def with_flowstones_keys(noted: Mapping[str, Any]) -> bytes:
    """Kafka's file with the values of Flowstone."""
    text = as_kafka_reads(noted["file"])
    return properties.edit(text, changes_for_kafka(noted, properties.parse(text))).encode("latin-1")


def write_like(model: Path, path: str | Path, data: bytes) -> None:
    """Writes a file with the owner and the mode of another."""
    status = model.stat()
    if host.write(path, data, status.st_mode & 0o777, (status.st_uid, status.st_gid)) and shutil.which("restorecon"):
        host.run("restorecon", str(path))


def start_kafka(unit: str, seconds: float) -> None:
    """Gives Kafka the node, and waits until it is in sync."""
    config = NodeConfig(properties.parse(host.read(CONFIG)))
    write_conditions(unit, config)
    # Without REPLACED, a boot no longer starts Flowstone.
    if host.unit(unit)["UnitFileState"] == "disabled":
        host.must("systemctl", "enable", unit)
    REPLACED.unlink(missing_ok=True)
    host.flush_names(REPLACED.parent)
    host.must("systemctl", "daemon-reload")
    host.must("systemctl", "start", "--no-block", unit)
    host.wait_for(unit, seconds, lambda _: kafka_waits_for(config))


def kafka_waits_for(config: NodeConfig) -> str:
    """Empty once the node answers, and has all records and metadata."""
    if "broker" in config.roles:
        done = host.flowstone(["cluster", "health", "--wait", "3s"])
        return "" if done.returncode == 0 else f"waits: {host.complaint(done)}"
    replicas = (host.ask("cluster", "quorum") or {}).get("replicas", [])
    follows = any(str(it["node"]) == config.id and it["lag"] == 0 for it in replicas)
    return "" if follows else "waits for the other controllers"
