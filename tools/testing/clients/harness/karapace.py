"""Karapace's schema registry. `KARAPACE=` names a checkout of github.com/Aiven-Open/karapace; version 6.2.0 is known to work.

Its pinned requirements go into a virtual environment in the build folder. Three things differ from an installation: Apache's `avro` replaces
Aiven's fork, the version file is written here, and the Go library is left out. Only `use_protobuf_formatter`, which is off, calls that library.
"""

import hashlib
import os
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path

from harness.places import CLIENTS, free_port
from harness.until import HANG_SECONDS, eventually

CHECKOUT = Path(os.environ["KARAPACE"]).resolve() if os.environ.get("KARAPACE") else None
NEEDED = "KARAPACE= must name a checkout of github.com/Aiven-Open/karapace, and KARAPACE_PYTHON= a Python 3.12 unless that is python3.12"
WITHOUT_GO_LIBRARY = "Proto = format_proto = check_compatibility = IncompatibleError = None\n"


def installed() -> Path:
    """Installs Karapace, unless its requirements are unchanged. Returns its folder."""
    assert CHECKOUT is not None, NEEDED
    requirements = re.sub(r"(?m)^avro @.*", "avro==1.12.0", (CHECKOUT / "requirements/requirements.txt").read_text())
    folder = CLIENTS / f"karapace-{hashlib.sha256(requirements.encode()).hexdigest()[:12]}"
    listed = folder / "requirements.txt"
    if not listed.exists():
        subprocess.run([os.environ.get("KARAPACE_PYTHON", "python3.12"), "-m", "venv", "--clear", folder], check=True)
        (folder / "wanted.txt").write_text(requirements)
        subprocess.run(
            [folder / "bin/pip", "-q", "--disable-pip-version-check", "install", "--no-compile", "--no-deps", "-r", folder / "wanted.txt"], check=True
        )
        (folder / "wanted.txt").rename(listed)
    source = folder / "source/karapace"
    shutil.copytree(CHECKOUT / "src/karapace", source, dirs_exist_ok=True)
    (source / "version.py").write_text('__version__ = "0"\n')
    (source / "core/protobuf/protopace/protopace.py").write_text(WITHOUT_GO_LIBRARY)
    return folder


class Karapace:
    """One process, whose own file has this compatibility level."""

    def __init__(self, bootstrap: str, log: Path, level: str) -> None:
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.log = log
        self.folder = installed()
        settings = {
            "bootstrap_uri": bootstrap,
            "port": port,
            "advertised_hostname": "127.0.0.1",
            "compatibility": level,
            "karapace_registry": "true",
            "log_level": "INFO",
            "waiting_time_before_acting_as_master_ms": 100,
        }
        self.environment = {f"KARAPACE_{key.upper()}": str(value) for key, value in settings.items()} | {"PYTHONPATH": str(self.folder / "source")}
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Returns once it is the primary."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([self.folder / "bin/python", "-m", "karapace"], env=self.environment, cwd=self.log.parent, stdout=log, stderr=log)
        eventually(self.is_primary)

    def is_primary(self) -> bool:
        """Fails if the process has ended."""
        assert self.process is not None
        assert self.process.poll() is None, self.log.read_text()[-4000:]
        try:
            with urllib.request.urlopen(f"{self.url}/master_available", timeout=HANG_SECONDS) as response:
                return b"true" in response.read()
        except OSError:
            return False

    def stop(self) -> None:
        """Ends the process, if it runs."""
        if self.process is not None:
            self.process.terminate()
            self.process.wait(HANG_SECONDS)
