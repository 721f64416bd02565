"""Prints the version of a build. Between releases, that is a pre-release with the time and the name of its commit."""

import re
import subprocess
import time
from pathlib import Path

REPO = Path(__file__).resolve().parent.parent


def of_programs(repo: Path = REPO) -> str:
    """Such as `0.2.0` or `0.2.0-dev.20270105143000.g1a2b3c4d`. The time sorts the builds. Without git, the commit is left out."""
    declared = str(re.findall(r'^version = "(.+)"', (repo / "Cargo.toml").read_text(), re.MULTILINE)[0])
    if "-" not in declared or not (repo / ".git").exists():
        return declared
    try:
        seconds, commit = subprocess.check_output(["git", "log", "-1", "--format=%ct %H"], cwd=repo, text=True, stderr=subprocess.DEVNULL).split()[-2:]
    except (OSError, subprocess.CalledProcessError):
        return declared
    return f"{declared}.{time.strftime('%Y%m%d%H%M%S', time.gmtime(int(seconds)))}.g{commit[:8]}"


def of_packages(version: str) -> str:
    """The same version for dpkg and rpm, which sort a tilde before the release."""
    return version.replace("-", "~")


if __name__ == "__main__":
    print(of_programs())
