"""Builds the programs with the Cargo profile `dist`, and flowstoned with profile-guided optimisation: `make dist`.

An instrumented flowstoned runs the loads of benches/compare/training.py. The compiler then optimises flowstoned by what was counted.
Two trainings never count the same. `PROFDATA=` names the profile of an earlier build of the same commit, and gives the same bytes again.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from notices import FIPS_FEATURES

REPO = Path(__file__).resolve().parent.parent
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
PROFILE_NAME = "flowstoned.profdata"


def run(*command: str | Path, env: Mapping[str, str]) -> None:
    """Ends the build if the command fails."""
    if subprocess.run(command, cwd=REPO, env=env, stdin=subprocess.DEVNULL, check=False).returncode != 0:
        sys.exit(f"profile_guided.py: this has failed: {' '.join(map(str, command))}")


def compiler_fact(name: str) -> str:
    """A line of `rustc -vV`, such as `host`."""
    return str(re.findall(rf"^{name}: (.*)", subprocess.check_output(["rustc", "-vV"], cwd=REPO, text=True), re.MULTILINE)[0])


def llvm_profdata() -> str:
    """The tool must be of the same LLVM as the compiler."""
    major = compiler_fact("LLVM version").partition(".")[0]
    of_rustup = Path(subprocess.check_output(["rustc", "--print", "target-libdir"], cwd=REPO, text=True).strip()).parent / "bin" / "llvm-profdata"
    found = shutil.which(of_rustup) or shutil.which(f"llvm-profdata-{major}")
    if found is None:
        sys.exit(f"profile_guided.py: llvm-profdata {major} is missing: run `rustup component add llvm-tools`, or install Debian's llvm-{major}")
    return found


class Build:
    """The builds of one kind of programs."""

    def __init__(self, target: Path, env: Mapping[str, str], is_fips: bool) -> None:
        self.target, self.env, self.is_fips = target, dict(env), is_fips
        self.out, self.work = target / "dist", target / ("training-fips" if is_fips else "training")

    def cargo(self, target: Path, *words: str, flags: str = "") -> None:
        env = self.env | {"RUSTFLAGS": f"{self.env.get('RUSTFLAGS', '')} {flags}".strip()}
        run("cargo", "build", "--profile", "dist", "--locked", "--target-dir", target, *words, env=env)

    def daemon(self, target: Path, flags: str) -> Path:
        """With `--target`, build scripts and macros do not get the flags."""
        host = compiler_fact("host")
        self.cargo(target, "-p", "flowstone-broker", *(FIPS_FEATURES if self.is_fips else []), "--target", host, flags=flags)
        return target / host / "dist" / "flowstoned"

    def script(self, program: Path) -> Path:
        """A script that starts the program. Only the two programs use the FIPS module: the clients need the host's OpenSSL."""
        script, module = self.work / program.name, shlex.quote(str(BUILD / "tools" / "fips" / "openssl.cnf"))
        script.write_text(f'#!/bin/sh\n{f"OPENSSL_CONF={module} " if self.is_fips else ""}exec {shlex.quote(str(program))} "$@"\n')
        script.chmod(0o755)
        return script

    def trained(self) -> Path:
        """The profile of the current code. It is kept until the instrumented flowstoned changes."""
        merge, profile, counts = llvm_profdata(), self.work / PROFILE_NAME, self.work / "counts"
        daemon = self.daemon(self.work, "-Cprofile-generate")
        if profile.exists() and profile.stat().st_mtime > daemon.stat().st_mtime:
            return profile
        self.cargo(self.target, "-p", "flowstone-blast")
        self.script(self.out / "flowstone")
        shutil.rmtree(counts, ignore_errors=True)
        programs = {"FLOWSTONED": str(self.script(daemon)), "BLAST": str(self.out / "flowstone-blast"), "FIPS": "1" if self.is_fips else ""}
        env = self.env | programs | {"LLVM_PROFILE_FILE": str(counts / "%m.profraw")}
        print("Training flowstoned, for about three minutes.", flush=True)
        run(BUILD / "clients" / "venv" / "bin" / "python", REPO / "benches" / "compare" / "training.py", env=env)
        run(merge, "merge", "--output", profile, counts, env=self.env)
        return profile

    def programs(self) -> Path:
        """Builds both programs. Returns their folder, which also has the profile."""
        given, used = os.environ.get("PROFDATA"), self.out / PROFILE_NAME
        if given and not Path(given).is_file():
            sys.exit(f"profile_guided.py: PROFDATA={given} is no file")
        self.cargo(self.target, "-p", "flowstone-cli", *(FIPS_FEATURES if self.is_fips else []))
        profile = Path(given or self.trained()).read_bytes()
        if not used.exists() or used.read_bytes() != profile:
            used.write_bytes(profile)
        # LLVM would optimise for size what the training has not run.
        daemon = self.daemon(self.target, f"-Cprofile-use={used} -Cllvm-args=-pgso=false")
        (self.out / daemon.name).unlink(missing_ok=True)
        shutil.copy2(daemon, self.out)
        return self.out


if __name__ == "__main__":
    Build(BUILD, os.environ, is_fips=False).programs()
