"""`make mutants`: shows that the simulators can see.

Each entry of mutants.toml breaks one rule of the product on purpose. The simulators are built once, from a scratch copy of the repo with
a switch for each mutant. They must find each mutant within its seeds and by its rule, and nothing in as many seeds without a mutant.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

from switches import VARIABLE, Mutant, MutantError, with_switches

HERE = Path(__file__).resolve().parent
REPO = HERE.parents[2]
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or os.environ.get("CARGO_TARGET_DIR") or REPO / "target").resolve() / "mutants"
SCRATCH = BUILD / "repo"
TARGET = BUILD / "target"
CPU_SECONDS_MAX = 600  # A broken core may also run in circles: that is seen, too. A busy machine only takes longer.
# What core-sim plays, and the store's tests on a simulated disk. All other scenarios are those of flowstone-simulator.
CORE_SCENARIO = "raft"
STORE_SCENARIO = "conflicts"
STORE_CPU_SECONDS_MAX = 30
STORE_TESTS = TARGET / "store-tests"
ENTRIES = tomllib.loads((HERE / "mutants.toml").read_text())
CONFLICT = {"scenario": STORE_SCENARIO, "seeds": 1, "file": "storage/log/src/activities.rs", "replace": ""}
MUTANTS: list[Mutant] = [entry | {"scenario": scenario} for scenario, entries in ENTRIES["mutant"].items() for entry in entries] + [
    CONFLICT | {"name": f"{pair.replace(',', ' and')} run at once", "rule": test, "find": f"({pair}),"} for pair, test in ENTRIES["conflicts"].items()
]


def copy_repo(changed: dict[str, str]) -> None:
    """Copies what git knows of, with these texts in place of their files. Leaves untouched what is the same: cargo goes by times."""
    listed = subprocess.run(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=REPO, capture_output=True, check=True).stdout
    names = {name for name in listed.decode().split("\0") if name and (REPO / name).is_file()}
    for name in names:
        copy, content = SCRATCH / name, changed[name].encode() if name in changed else (REPO / name).read_bytes()
        if not copy.is_file() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)
    for copy in SCRATCH.rglob("*.rs"):
        if str(copy.relative_to(SCRATCH)) not in names:
            copy.unlink()


def build() -> None:
    """One call of cargo, so that the three programs share their crates."""
    copy_repo(with_switches(MUTANTS, REPO))
    targets = ["-p", "flowstone-simulator", "-p", "flowstone-core-simulator", "-p", "flowstone-store", "--bins", "--test", "all"]
    options = ["--profile", "mutants", "--locked", "--keep-going", "--target-dir", str(TARGET), "--message-format", "json-render-diagnostics"]
    done = subprocess.run(["cargo", "build", *options, *targets], cwd=SCRATCH, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        raise MutantError(f"{SCRATCH} does not compile. A comment above each changed body names its mutant")
    messages = map(json.loads, done.stdout.splitlines())
    (tests,) = (it["executable"] for it in messages if it.get("executable") and it["manifest_path"].endswith("node/store/Cargo.toml"))
    STORE_TESTS.unlink(missing_ok=True)
    STORE_TESTS.symlink_to(tests)


def find(scenario: str, seeds: int, number: int, first: int = 0, history: str | None = None) -> str | None:
    """Plays the seeds from `first` on with the mutant of this number, or with none for 0. Returns the first rule that is broken."""
    seconds_max, test = CPU_SECONDS_MAX, ""
    if scenario == STORE_SCENARIO:
        # Only the mutant's own test runs, because another one may never end.
        seconds_max, test = STORE_CPU_SECONDS_MAX, MUTANTS[number - 1]["rule"] if number else ""
        command = [str(STORE_TESTS), f"{scenario}::{test}"]
    elif scenario == CORE_SCENARIO:
        command = [str(TARGET / "mutants" / "core-sim"), "--seeds", str(seeds), "--brief"]
    else:
        command = [str(TARGET / "mutants" / "flowstone-simulator"), "--scenario", scenario, "--seeds", str(seeds), "--trace", "0", "--shrink", "0"]
        # A mutant ends at its first failure. Without one, all seeds are played, and CPU_SECONDS_MAX applies to each process.
        command += ["--one-process", "--from", str(first)] if number else []
        command += ["--history", history] if history else []
    env = os.environ | {VARIABLE: str(number)}
    done = subprocess.run(["prlimit", f"--cpu={seconds_max}", *command], env=env, capture_output=True, text=True, check=False)
    if done.returncode in (-signal.SIGXCPU, -signal.SIGKILL):
        return f"{test or 'it'} runs in circles"
    if done.returncode == 0:
        return None
    pattern = r"^---- \w+::(\w+) stdout" if scenario == STORE_SCENARIO else r"^[\w-]+: (seeds? [\d.]+ failed: .*)$"
    return " ".join(re.findall(pattern, done.stdout, re.M)) or f"it ended with {done.returncode}"


def play(name: str) -> bool:
    """Plays the mutant with this name, or the scenario with this name without a mutant. Prints the result, and returns whether it is right."""
    if of_scenario := [mutant["seeds"] for mutant in MUTANTS if mutant["scenario"] == name]:
        broken = find(name, max(of_scenario), 0)
        is_right, expected = broken is None, f"nothing in {max(of_scenario)} seeds"
    else:
        ((number, mutant),) = ((number, mutant) for number, mutant in enumerate(MUTANTS, 1) if mutant["name"] == name)
        broken = find(mutant["scenario"], mutant["seeds"], number, mutant.get("from", 0), mutant.get("history"))
        is_right, expected = bool(broken and re.search(mutant["rule"], broken)), f"{mutant['rule']!r} within {mutant['seeds']} seeds"
    print(f"{'passed' if is_right else 'FAILED'}: {name}\n   expected {expected}; found: {broken or 'nothing'}", flush=True)
    return is_right


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=[""], help="scenarios, or parts of the names of mutants")
    parser.add_argument("--build", action="store_true", help="only build")
    parser.add_argument("--play", metavar="NAME", help="only play this mutant, or this scenario without a mutant, with the last build")
    parser.add_argument("--list", action="store_true", help="only print the names that --play takes")
    arguments = parser.parse_args()
    if arguments.play:
        sys.exit(0 if play(arguments.play) else 1)
    chosen = [mutant for mutant in MUTANTS if any(name in mutant["name"] or name == mutant["scenario"] for name in arguments.names)]
    if not chosen:
        parser.error("no mutant has such a name or scenario")
    names = [*sorted({it["scenario"] for it in chosen}), *(it["name"] for it in chosen)]
    if arguments.list:
        print(*names, sep="\n")
        return
    try:
        build()
    except MutantError as error:
        sys.exit(str(error))
    if not arguments.build:
        results = [play(name) for name in names]
        sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
