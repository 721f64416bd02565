"""Builds both programs with the Cargo profile `dist`: `make dist`. A release adds profile-guided optimisation.

With `TRAIN=1`, instrumented programs run the loads of benches/compare/training.py. The compiler then optimises the programs by what was counted.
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

from notices import selection

REPO = Path(__file__).resolve().parent.parent
BUILD = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
PROFILE_NAME = "flowstoned.profdata"
PROGRAMS = ("flowstone", "flowstoned")
WITHOUT_PROFILE = "Building without profile-guided optimisation, so the programs need more CPU time than those of a release. TRAIN=1 adds it."


def run(*command: str | Path, env: Mapping[str, str]) -> None:
    """Ends the build if the command fails."""
    if subprocess.run(command, cwd=REPO, env=env, stdin=subprocess.DEVNULL, check=False).returncode != 0:
        sys.exit(f"profile_guided.py: this has failed: {' '.join(map(str, command))}")


def compiler_fact(name: str) -> str:
    """A line of `rustc -vV`, such as `host`."""
    return str(re.findall(rf"^{name}: (.*)", subprocess.check_output(["rustc", "-vV"], cwd=REPO, text=True), re.MULTILINE)[0])


def llvm_profdata() -> Path:
    """The tool must be of the same LLVM as the compiler."""
    tool = Path(subprocess.check_output(["rustc", "--print", "target-libdir"], cwd=REPO, text=True).strip()).parent / "bin" / "llvm-profdata"
    if not tool.exists():
        sys.exit("profile_guided.py: llvm-profdata is missing: run `rustup component add llvm-tools`")
    return tool


class Build:
    """The builds of one kind of programs."""

    def __init__(self, target: Path, env: Mapping[str, str], is_fips: bool) -> None:
        self.target, self.env, self.is_fips = target, dict(env), is_fips
        self.out, self.work = target / "dist", target / ("training-fips" if is_fips else "training")
        # The result of the last training.
        self.profile = self.work / PROFILE_NAME

    def cargo(self, target: Path, *words: str, flags: str = "", **variables: str) -> None:
        env = self.env | variables | {"RUSTFLAGS": f"{self.env.get('RUSTFLAGS', '')} {flags}".strip()}
        run("cargo", "build", "--profile", "dist", "--locked", "--target-dir", target, *words, env=env)

    def compile(self, target: Path, flags: str, **variables: str) -> list[Path]:
        """Both programs in one call, so that they share their dependencies. With `--target`, build scripts and macros do not get the flags."""
        host = compiler_fact("host")
        self.cargo(target, *selection(self.is_fips), "--target", host, flags=flags, **variables)
        return [target / host / "dist" / name for name in PROGRAMS]

    def script(self, program: Path) -> None:
        """Writes a script that starts the program. Only the two programs use the FIPS module: the clients need the host's OpenSSL."""
        script, module = self.work / program.name, shlex.quote(str(BUILD / "tools" / "fips" / "openssl.cnf"))
        script.write_text(f'#!/bin/sh\n{f"OPENSSL_CONF={module} " if self.is_fips else ""}exec {shlex.quote(str(program))} "$@"\n')
        script.chmod(0o755)

    def train(self) -> None:
        """Makes the profile of the current code, unless the instrumented programs are unchanged since the last training."""
        merge, counts = llvm_profdata(), self.work / "counts"
        instrumented = self.compile(self.work, "-Cprofile-generate", RUSTC_WRAPPER=str(REPO / "packaging" / "quick_link.sh"))
        if self.profile.exists() and all(self.profile.stat().st_mtime > program.stat().st_mtime for program in instrumented):
            return
        self.profile.unlink(missing_ok=True)
        self.cargo(self.target, "-p", "flowstone-blast")
        for program in instrumented:
            self.script(program)
        shutil.rmtree(counts, ignore_errors=True)
        programs = {"FLOWSTONED": str(self.work / "flowstoned"), "BLAST": str(self.out / "flowstone-blast"), "FIPS": "1" if self.is_fips else ""}
        env = self.env | programs | {"LLVM_PROFILE_FILE": str(counts / "%m.profraw")}
        print("Training the programs, for about three minutes.", flush=True)
        run(BUILD / "clients" / "venv" / "bin" / "python", REPO / "benches" / "compare" / "training.py", env=env)
        # An interrupted merge must not leave a file that counts as a profile.
        merged = self.profile.with_suffix(".new")
        run(merge, "merge", "--output", merged, counts, env=self.env)
        merged.rename(self.profile)

    def chosen_profile(self) -> Path | None:
        """Prints which profile the build uses, if any."""
        if given := self.env.get("PROFDATA"):
            if not Path(given).is_file():
                sys.exit(f"profile_guided.py: PROFDATA={given} is no file")
            print(f"Using the profile {given}, without a training.", flush=True)
            return Path(given)
        if not self.env.get("TRAIN"):
            print(WITHOUT_PROFILE, flush=True)
            return None
        self.train()
        print(f"Using the profile {self.profile}.", flush=True)
        return self.profile

    def use(self, profile: Path | None) -> str:
        """Puts the profile beside the programs, and returns the compiler's flags."""
        used = self.out / PROFILE_NAME
        if profile is None:
            used.unlink(missing_ok=True)
            return ""
        counts = profile.read_bytes()
        if not used.exists() or used.read_bytes() != counts:
            used.write_bytes(counts)
        # LLVM would optimise for size what the training has not run. It would also warn of each function whose counts do not fit:
        # those of the programs' own crates (quick_link.sh), and those that have changed since the training.
        return f"-Cprofile-use={used} -Cllvm-args=-pgso=false -Cllvm-args=-no-pgo-warn-mismatch"

    def programs(self) -> Path:
        """Builds both programs. Returns their folder, which also has their profile if they have one."""
        self.out.mkdir(parents=True, exist_ok=True)
        for program in self.compile(self.target, self.use(self.chosen_profile())):
            (self.out / program.name).unlink(missing_ok=True)
            shutil.copy2(program, self.out)
        return self.out


if __name__ == "__main__":
    Build(BUILD, os.environ, is_fips=False).programs()
