"""Packages for tests, from the programs of the last `make build`: not compressed, without debug symbols, and always of the same time."""

import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

from build import DEBIAN_LIBRARIES
from folders import PACKAGING, REPO

BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
FOLDER = BUILD / "test-packages"
# The commit of each release.
RELEASED = {"0.1.0": "743f2ae5", "0.2.0": "250488b8", "0.3.0": "ec4fdcb6", "0.4.0": "f67a984a", "0.5.0": "c72c17ee"}
AFTER_ALL_RELEASES = "99.0.0"


@cache
def programs() -> Path:
    """A copy of the programs without the debug symbols, which would take most of the time."""
    folder = FOLDER / "programs"
    folder.mkdir(parents=True, exist_ok=True)
    for name in ("flowstone", "flowstoned"):
        subprocess.run(["strip", "--strip-debug", "-o", folder / name, BUILD / "release" / name], check=True)
    return folder


def pack(script: Path, source: list[str], out: Path, version: str, **variables: str) -> dict[str, Path]:
    """All packages of one version, each by its name and kind, such as `flowstone.deb`."""
    command = [sys.executable, str(script), "--binaries", *source, "--out", str(out)]
    given = {"VERSION": version, "LEVEL": "0", "SOURCE_DATE_EPOCH": "1700000000", "PACKAGER": "Test <test@example.com>"}
    done = subprocess.run(command, env=os.environ | given | variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stdout + done.stderr)
    names = {path: re.match("[a-z-]*[a-z]", path.name) for path in out.iterdir()}
    return {name[0] + path.suffix: path for path, name in names.items() if name}


def build(out: Path, version: str, is_fips: bool = False) -> dict[str, Path]:
    """The packages of this source."""
    # tools/testing/clients/fips.py makes the programs of the FIPS build.
    source = [str(BUILD / "fips-programs" / "bin"), "--fips"] if is_fips else [str(programs())]
    return pack(PACKAGING / "build.py", source, out, version)


@cache
def packages(version: str) -> dict[str, Path]:
    """The same, built once for all tests of a run."""
    shutil.rmtree(FOLDER / version, ignore_errors=True)
    return build(FOLDER / version, version)


@cache
def released_packages(version: str) -> dict[str, Path]:
    """The packages of a release, with its own programs, scripts and units. `setup.sh released` builds the programs."""
    commit = RELEASED[version]
    folder = FOLDER / commit
    shutil.rmtree(folder, ignore_errors=True)
    (source := folder / "source").mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", source], input=subprocess.check_output(["git", "archive", commit], cwd=REPO), check=True)
    # The scripts of these releases take the first library that the machine has.
    return pack(source / "packaging/build.py", [str(BUILD / "released" / commit)], folder / "packages", version, LD_LIBRARY_PATH=DEBIAN_LIBRARIES)
