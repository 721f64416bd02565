"""The check before a release, with real packages and a real Docker daemon. Debian stands in for AlmaLinux."""

import os
import shutil

import pytest
import release_check
import stand_ins
from harness.docker import SECCOMP, daemon, debian
from quick_build import AFTER_ALL_RELEASES, FOLDER, build, packages

# The daemon has no network, so the system has the packages' dependencies.
DEPENDENCIES = "systemd,openssl,rpm"
DOCKERFILE = """\
FROM system
RUN rm /etc/apt/sources.list && printf '#!/bin/sh\\nrpm --force-debian --nodeps -i $3' >/usr/bin/dnf && chmod +x /usr/bin/dnf
"""

pytestmark = [
    pytest.mark.whole,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0 or not SECCOMP.exists() or not shutil.which("mmdebstrap"), reason="needs root, and `setup.sh image containers`"),
]


@pytest.fixture(scope="module")
def docker():
    with daemon() as docker, pytest.MonkeyPatch.context() as patch:
        docker("import", debian(DEPENDENCIES), "system")
        docker("build", *(f"--tag={system.image}" for system in release_check.SYSTEMS.values()), "-", stdin=DOCKERFILE)
        for name in ("PATH", "DOCKER_HOST"):
            patch.setenv(name, docker.env[name])
        yield docker
        assert docker("ps --all --quiet") == ""


@pytest.mark.usefixtures("docker")
@pytest.mark.parametrize("name", ["flowstone", "flowstone-fips"])
def test_the_deb_and_the_rpm_pass(name):
    built = packages(AFTER_ALL_RELEASES) if name == "flowstone" else build(FOLDER / "fips-check", AFTER_ALL_RELEASES, is_fips=True)
    release_check.check_package(built[f"{name}.deb"])
    release_check.check_package(built[f"{name}.rpm"])


def test_the_image_passes(docker):
    release_check.check_image(docker.folder / "image.tar")


@pytest.mark.usefixtures("docker")
def test_a_package_that_installs_and_runs_no_node_fails(tmp_path):
    stand_ins.packages(tmp_path, "flowstone", "1.0.0", os.uname().machine)
    (rpm,) = tmp_path.glob("*.rpm")
    with pytest.raises(SystemExit, match=f"{rpm.name} does not work"):
        release_check.check_package(rpm)
