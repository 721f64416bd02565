"""The dates of certificates, which OpenSSL reads."""

from __future__ import annotations

import shutil
import ssl
import subprocess
from pathlib import Path


def issued_at(file: Path) -> int:
    """Since when the first certificate of a file is valid, in seconds since 1970. 0 if there is none."""
    if not file.exists() or not shutil.which("openssl"):
        return 0
    done = subprocess.run(["openssl", "x509", "-in", str(file), "-noout", "-startdate"], capture_output=True, text=True, check=False)
    return ssl.cert_time_to_seconds(done.stdout.strip().partition("=")[2]) if done.returncode == 0 else 0


def expires_within(file: Path, days: int) -> bool:
    """Whether `create-secrets --renew DAYS` would replace the first certificate of a file."""
    command = ["openssl", "x509", "-in", str(file), "-noout", "-checkend", str(days * 86400)]
    return subprocess.run(command, capture_output=True, check=False).returncode != 0
