"""fips/install-module, with a stand-in for openssl. test_fips_package.py has the real module."""

import os
import subprocess

import pytest
from folders import PACKAGING


@pytest.mark.parametrize(
    ("said", "status", "files"),
    [("This command is not enabled in the Red Hat Enterprise Linux OpenSSL build", 0, {"fips-module": "any\n"}), ("INSTALL FAILED", 1, {})],
)
def test_only_a_host_that_refuses_fipsinstall_gets_its_own_module(tmp_path, said, status, files):
    (etc := tmp_path / "etc").mkdir()
    (openssl := tmp_path / "openssl").write_text(f"#!/bin/sh\necho '{said}' >&2; exit 1\n")
    openssl.chmod(0o755)
    env = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run([PACKAGING / "fips/install-module", "/fips.so", etc / "openssl.cnf"], env=env, capture_output=True, check=False)
    assert (done.returncode, {it.name: it.read_text() for it in etc.iterdir()}) == (status, files)
