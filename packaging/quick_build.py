"""Packages for tests, from the programs of the last `make build`: not compressed, without debug symbols, and always of the same time."""

import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or HERE.parent / "target").resolve()
FOLDER = BUILD / "test-packages"


@cache
def programs() -> Path:
    """A copy of the programs without the debug symbols, which would take most of the time."""
    folder = FOLDER / "programs"
    folder.mkdir(parents=True, exist_ok=True)
    for name in ("flowstone", "flowstoned"):
        subprocess.run(["strip", "--strip-debug", "-o", folder / name, BUILD / "release" / name], check=True)
    return folder


def build(out: Path, version: str, is_fips: bool = False) -> dict[str, Path]:
    """All packages of one version, each by its name and kind, such as `flowstone.deb`."""
    # tools/testing/clients/fips.py makes the programs of the FIPS build.
    source = [str(BUILD / "fips-programs" / "bin"), "--fips"] if is_fips else [str(programs())]
    command = [sys.executable, str(HERE / "build.py"), "--binaries", *source, "--out", str(out)]
    given = {"VERSION": version, "LEVEL": "0", "SOURCE_DATE_EPOCH": "1700000000", "PACKAGER": "Test <test@example.com>"}
    done = subprocess.run(command, env=os.environ | given, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stdout + done.stderr)
    names = {path: re.match("[a-z-]*[a-z]", path.name) for path in out.iterdir()}
    return {name[0] + path.suffix: path for path, name in names.items() if name}


@cache
def packages(version: str) -> dict[str, Path]:
    """The same, built once for all tests of a run."""
    shutil.rmtree(FOLDER / version, ignore_errors=True)
    return build(FOLDER / version, version)
