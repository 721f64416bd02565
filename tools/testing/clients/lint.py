"""Checks the repository's Python: ruff on every file, mypy on every file that is no test. pyproject.toml says which files are exempt."""

import os
import subprocess
import sys
import tomllib
from fnmatch import fnmatch
from pathlib import Path

from harness.places import BUILD, REPO

CACHES = BUILD / "lint"
RUFF = tomllib.loads((REPO / "pyproject.toml").read_text())["tool"]["ruff"]
SYSTEM_PYTHON = "3.11"


def checked() -> list[str]:
    """Every Python file that Git knows, without those that are exempt."""
    listed = subprocess.run(["git", "ls-files", "*.py"], cwd=REPO, capture_output=True, text=True, check=False)
    # No clone, but a copy of the files: all of them, without what was built.
    copied = (str(file.relative_to(REPO)) for file in REPO.rglob("*.py") if not file.is_relative_to(CACHES.parent))
    files = listed.stdout.splitlines() if listed.returncode == 0 else sorted(copied)
    return [file for file in files if file not in RUFF["extend-exclude"] and (REPO / file).exists()]


def runs_with_system_python(file: str) -> bool:
    """Such a file must not use what a newer standard library has added."""
    return any(fnmatch(file, pattern) for pattern in RUFF["per-file-target-version"])


def main() -> None:
    """Runs the tools; the exit status says whether all were content."""
    files = checked()
    sources = [file for file in files if not Path(file).name.startswith(("test_", "conftest."))]
    ruff, mypy = (str(Path(sys.executable).with_name(name)) for name in ("ruff", "mypy"))
    commands = [[ruff, "check", *files], [ruff, "format", "--check", *files], [mypy, *sources]]
    commands.append([mypy, "--python-version", SYSTEM_PYTHON, *filter(runs_with_system_python, sources)])
    caches = {"RUFF_CACHE_DIR": str(CACHES / "ruff"), "MYPY_CACHE_DIR": str(CACHES / "mypy")}
    statuses = [subprocess.run(command, cwd=REPO, env=os.environ | caches, check=False).returncode for command in commands]
    sys.exit(max(statuses))


if __name__ == "__main__":
    main()
