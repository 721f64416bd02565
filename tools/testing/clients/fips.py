"""Builds the FIPS build for tests, unoptimised, into `fips-programs` of the build folder. `setup.sh fips` brings its module.

Cargo writes both builds to the same paths, so the programs are copied. Scripts beside the copies set OPENSSL_CONF for them
alone: the clients of the tests keep the OpenSSL of the host. Run tests with FIPS=1 FLOWSTONED=.../fips-programs/flowstoned.
"""

import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from harness.places import BUILD, REPO

PROGRAMS = BUILD / "fips-programs"
CONFIG = BUILD / "tools" / "fips" / "openssl.cnf"
FEATURES = ["--locked", "--no-default-features", "--features", "fips"]
NAMES = ("flowstoned", "flowstone")
CRATES = ["-p", "flowstone-broker", "-p", "flowstone-cli"]
# Cryptography outside of the module.
BANNED = {"ring", "aws-lc-rs", "aes", "des", "rc2", "cbc", "md-5", "sha1", "sha2", "sha3", "hmac", "pbkdf2", "rsa", "p256", "openssl-src"}


@contextmanager
def other_build_kept() -> Iterator[None]:
    """Afterwards, `debug` has the programs that it had before: tests of the other build look for them there."""
    paths = [BUILD / "debug" / name for name in NAMES]
    kept = {path: path.replace(path.with_suffix(".kept")) for path in paths if path.exists()}
    try:
        yield
    finally:
        for path in paths:
            path.unlink(missing_ok=True)
        for path, aside in kept.items():
            aside.replace(path)


def main() -> None:
    """Checks the dependencies, builds, and copies."""
    tree = subprocess.run(
        ["cargo", "tree", *CRATES, *FEATURES, "--edges", "normal", "--prefix", "none"], cwd=REPO, stdout=subprocess.PIPE, text=True, check=True
    )
    names = {line.split()[0] for line in tree.stdout.splitlines() if line}
    if names & BANNED or "rustls-openssl" not in names:
        sys.exit(f"the FIPS build must use rustls-openssl alone, and has: {sorted(names & BANNED)}")
    (PROGRAMS / "bin").mkdir(parents=True, exist_ok=True)
    with other_build_kept():
        subprocess.run(["cargo", "build", *CRATES, *FEATURES, "--target-dir", BUILD], cwd=REPO, check=True)
        for name in NAMES:
            subprocess.run(["strip", "--strip-debug", "-o", PROGRAMS / "bin" / name, BUILD / "debug" / name], check=True)
    for name in NAMES:
        copy, script = PROGRAMS / "bin" / name, PROGRAMS / name
        script.write_text(f'#!/bin/sh\nOPENSSL_CONF={shlex.quote(str(CONFIG))} exec {shlex.quote(str(copy))} "$@"\n')
        script.chmod(0o755)


if __name__ == "__main__":
    main()
