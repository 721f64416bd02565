"""`make mutants`: shows that the simulators can see.

Each entry of mutants.toml breaks one rule of the product on purpose, in a scratch copy of the repo. The simulator is built with it and has
to find it within the stated number of seeds, and by the rule that the entry names; unbroken, it has to find nothing in as
many. A text that is not there any more, or there more than once, is an error: the list follows the code. Scenarios or parts of
names, given as arguments, choose some of the list. Only the standard library.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
REPO = HERE.parents[2]
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or os.environ.get("CARGO_TARGET_DIR") or REPO / "target").resolve() / "mutants"
SCRATCH = BUILD / "repo"
TARGET = BUILD / "target"
CPU_SECONDS_MAX = 300  # A broken core may also run in circles: that is seen, too. A busy machine only takes longer.
# What core-sim plays, and the store's tests on a simulated disk. All other scenarios are those of flowstone-simulator.
CORE_SCENARIO = "raft"
STORE_SCENARIO = "conflicts"
TARGETS = {CORE_SCENARIO: ("-p", "flowstone-core-simulator"), STORE_SCENARIO: ("-p", "flowstone-store", "--test", "all")}


def copy_repo() -> None:
    """Copies what git knows of, and leaves untouched what is the same: cargo goes by times."""
    listed = subprocess.run(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=REPO, capture_output=True, check=True).stdout
    names = {name for name in listed.decode().split("\0") if name and (REPO / name).is_file()}
    for name in names:
        source, copy = REPO / name, SCRATCH / name
        if not copy.is_file() or copy.read_bytes() != source.read_bytes():
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, copy)
    for copy in SCRATCH.rglob("*.rs"):
        if str(copy.relative_to(SCRATCH)) not in names:
            copy.unlink()


def cargo(verb: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["cargo", verb, "--profile", "mutants", "--locked", "--quiet", *arguments]
    return subprocess.run(command, cwd=SCRATCH, env=os.environ | {"CARGO_TARGET_DIR": str(TARGET)}, capture_output=True, text=True, check=False)


def build(scenarios: Iterable[str]) -> str | None:
    """Builds the simulators of these scenarios in the scratch copy; returns what cargo said where that failed."""
    for target in sorted({TARGETS.get(scenario, ("-p", "flowstone-simulator")) for scenario in scenarios}):
        if (done := cargo("build", *target)).returncode != 0:
            return done.stderr
    return None


def find(scenario: str, seeds: int) -> tuple[str, str] | None:
    """Runs the seeds; returns (the first seed that broke a rule, the rule), or None."""
    if scenario == STORE_SCENARIO:
        done = cargo("test", *TARGETS[scenario], f"{scenario}::")
        return None if done.returncode == 0 else ("1", " ".join(re.findall(r"^---- \w+::(\w+) stdout", done.stdout, re.M)))
    if scenario != CORE_SCENARIO:
        command = [str(TARGET / "mutants" / "flowstone-simulator"), "--scenario", scenario, "--seeds", str(seeds), "--trace", "0", "--one-process"]
    else:
        command = [str(TARGET / "mutants" / "core-sim"), "--seeds", str(seeds), "--brief"]
    done = subprocess.run(["prlimit", f"--cpu={CPU_SECONDS_MAX}", *command], capture_output=True, text=True, check=False)
    if done.returncode in (-signal.SIGXCPU, -signal.SIGKILL):
        return "?", "it runs in circles"
    if done.returncode == 0:
        return None
    failed = re.search(r"^[\w-]+: seed (\d+) failed: (.*)$", done.stdout, re.M)
    return (failed[1], failed[2]) if failed else ("?", f"it ended with {done.returncode}")


def try_one(mutant: dict[str, Any]) -> tuple[bool, str]:
    """Breaks one rule and looks whether it is found; returns (found, what to print)."""
    whole: dict[Path, str] = {}
    broken: dict[Path, str] = {}
    for edit in mutant.get("edits") or [mutant]:
        file = edit.get("file") or mutant["file"]
        path = SCRATCH / file
        whole.setdefault(path, path.read_text() if path.is_file() else "")
        text = broken.get(path, whole[path])
        if (count := text.count(edit["find"])) != 1:
            return False, f"ERROR: its text is in {file} {count} times, not once: {edit['find']!r}"
        broken[path] = text.replace(edit["find"], edit["replace"])
    for path, text in broken.items():
        path.write_text(text)
    try:
        problem = build([mutant["scenario"]])
        if problem:
            return False, "ERROR: it does not compile:\n" + problem
        found = find(mutant["scenario"], mutant["seeds"])
    finally:
        for path, text in whole.items():
            path.write_text(text)
    if found is None:
        return False, f"NOT FOUND in {mutant['seeds']} seeds"
    words = f"seed {found[0]:>4} of {mutant['seeds']:<5} {found[1][:110]}"
    if not re.search(mutant["rule"], found[1]):
        return False, f"FOUND BY ANOTHER RULE than {mutant['rule']!r}: {words}"
    return True, words


def main() -> None:
    mutants = tomllib.loads((HERE / "mutants.toml").read_text())["mutant"]
    if chosen := sys.argv[1:]:
        mutants = [mutant for mutant in mutants if any(name in mutant["name"] or name == mutant["scenario"] for name in chosen)]
    began = time.monotonic()
    copy_repo()
    if problem := build({mutant["scenario"] for mutant in mutants}):
        sys.exit("the simulator does not build:\n" + problem)
    for scenario in sorted({mutant["scenario"] for mutant in mutants}):
        seeds = max(mutant["seeds"] for mutant in mutants if mutant["scenario"] == scenario)
        if failed := find(scenario, seeds):
            sys.exit(f"{scenario}: seed {failed[0]} fails with nothing broken on purpose: {failed[1]}")
        print(f"{scenario}: nothing found in {seeds} seeds with nothing broken", flush=True)
    failures = 0
    for mutant in mutants:
        started = time.monotonic()
        found, words = try_one(mutant)
        failures += not found
        print(f"{time.monotonic() - started:3.0f} s  {mutant['name']:<64} {mutant['scenario']:<9} {words}", flush=True)
    print(f"\n{len(mutants) - failures} of {len(mutants)} found ({time.monotonic() - began:.0f} s)")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
