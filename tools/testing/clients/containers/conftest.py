"""One Docker daemon for a run."""

import os
from collections.abc import Iterator

import pytest
from harness.docker import SECCOMP, TOOLS, Docker, daemon


@pytest.fixture(scope="session")
def shared_docker() -> Iterator[Docker]:
    if os.geteuid() != 0 or not SECCOMP.exists() or not (TOOLS / "kubernetes").exists():
        pytest.skip("needs root, and `setup.sh image containers`")
    with daemon() as docker:
        yield docker


@pytest.fixture
def docker(shared_docker: Docker) -> Iterator[Docker]:
    """The daemon, without containers."""
    yield shared_docker
    shared_docker.clear()
