"""The licences of everything that is linked into the programs: their notices must come with the binaries."""

import json
import platform
import subprocess
from functools import cache
from pathlib import Path
from typing import Any

FIPS_FEATURES = ["--no-default-features", "--features", "fips"]


def selection(is_fips: bool) -> list[str]:
    """Cargo's words for both programs, of one build."""
    return ["-p", "flowstone-broker", "-p", "flowstone-cli", *(FIPS_FEATURES if is_fips else [])]


def linked(repo: Path, is_fips: bool) -> list[dict[str, Any]]:
    """The packages from elsewhere that the programs are built of; without those for tests and build scripts."""

    def cargo(*words: str) -> str:
        # Not offline: `cargo metadata` also needs the packages of tests and benchmarks, which a build has not fetched.
        return subprocess.run(["cargo", *words, "--locked"], cwd=repo, stdout=subprocess.PIPE, text=True, check=True).stdout

    tree = cargo("tree", *selection(is_fips), "--edges", "normal", "--prefix", "none")
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    features = ["--features", "flowstone-tls/fips"] if is_fips else []
    host = f"{platform.machine()}-unknown-linux-gnu"
    known = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", host, *features))["packages"]
    found = (package for package in known if package["source"] and (package["name"], f"v{package['version']}") in used)
    return sorted(found, key=lambda package: (package["name"], package["version"]))


@cache
def text(repo: Path, is_fips: bool) -> str:
    """One text: each package with its licence, and each licence text once."""
    users: dict[str, list[str]] = {}
    lines = ["Flowstone's programs contain these packages of crates.io. Their source is at https://crates.io/crates/NAME.", ""]
    for package in linked(repo, is_fips):
        name = f"{package['name']} {package['version']}"
        lines.append(f"{name}: {package['license'] or 'see below'}")
        for file in sorted(Path(package["manifest_path"]).parent.iterdir()):
            if file.is_file() and file.name.upper().startswith(("LICENSE", "LICENCE", "COPYING", "NOTICE", "COPYRIGHT")):
                users.setdefault(file.read_text(errors="replace").strip(), []).append(name)
    for licence, names in users.items():
        lines += ["", "=" * 80, ", ".join(dict.fromkeys(names)), "", licence]
    return "\n".join(lines) + "\n"
