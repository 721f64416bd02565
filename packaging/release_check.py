"""Tries the files of a release in Docker: each package is installed on an empty system, and each node must return a record."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from build import output


@dataclass(frozen=True)
class System:
    """An image, and the command that installs a package and its dependencies there."""

    image: str
    install: str


# The oldest systems of docs/servers.md. AlmaLinux has the libraries of RHEL.
SYSTEMS = {
    ".deb": System("debian:12", "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes"),
    ".rpm": System("almalinux:9", "dnf install --assumeyes"),
}
START = "setpriv --reuid=flowstone --regid=flowstone --init-groups flowstoned dev --data /var/lib/flowstone/dev &"
WRITE_AND_READ = """
flowstone cluster health --wait 2m
flowstone topics create orders
echo hello | flowstone produce orders
test "$(flowstone consume orders --from beginning --exit)" = hello
"""
# The rpm uses the host's module on RHEL, which needs a kernel in FIPS mode. The deb has the same programs and module.
WITHOUT_MODULE = "flowstone --version; test -s /usr/lib/flowstone/fips.so"
SECONDS_MAX = 600


@contextmanager
def container(*words: str) -> Iterator[str]:
    """A running container, with these arguments of `docker run`."""
    name = output("docker", "run", "--detach", "--init", *words).strip()
    try:
        yield name
    finally:
        subprocess.run(["docker", "logs", name], check=False)
        output("docker", "rm", "--force", "--volumes", name)


def run(name: str, script: str, file: Path) -> None:
    """Ends the release if the script fails in the container."""
    if subprocess.run(["docker", "exec", name, "bash", "-exc", script], check=False, timeout=SECONDS_MAX).returncode != 0:
        sys.exit(f"release.py: {file.name} does not work: see the output above. Nothing was published.")


def check_package(package: Path) -> None:
    """Installs a deb or an rpm, and runs a node as the package's user."""
    system, path = SYSTEMS[package.suffix], f"/{package.name}"
    steps = f"{START}{WRITE_AND_READ}"
    if package.name.startswith("flowstone-fips"):
        steps = f"flowstone fips status\n{steps}" if package.suffix == ".deb" else WITHOUT_MODULE
    with container(system.image, "sleep", "infinity") as name:
        output("docker", "cp", package, f"{name}:{path}")
        run(name, f"{system.install} {path}", package)
        run(name, steps, package)


def check_image(archive: Path) -> None:
    """Starts the image without any setting."""
    image = output("docker", "load", "--quiet", "--input", archive).split()[-1]
    with container(image) as name:
        run(name, WRITE_AND_READ, archive)
