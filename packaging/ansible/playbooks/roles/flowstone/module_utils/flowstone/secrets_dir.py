"""The directory that files/create-secrets fills. Nothing here writes to it."""

from __future__ import annotations

import codecs
import re
from pathlib import Path

from . import RefusalError, properties
from .certificates import issued_at


class Secrets:
    """flowstone_secrets_dir. It may be unset, or not exist yet."""

    def __init__(self, directory: str) -> None:
        """Reads the cluster's id, and the users as which the nodes may log in."""
        self.directory = directory
        self.cluster_id = self.text("cluster-id").strip()
        self.logins = properties.parse(self.text("users.properties")) or {"nodes": ""}

    def has(self, name: str) -> bool:
        """Whether a file exists."""
        return bool(self.directory) and Path(self.directory, name).is_file()

    def text(self, name: str) -> str:
        """The content of a file. Empty if it is missing."""
        return properties.decode(Path(self.directory, name).read_bytes()) if self.has(name) else ""

    def issued_at(self, name: str) -> int:
        """Since when the first certificate of a file is valid. 0 if it is missing."""
        return issued_at(Path(self.directory, name)) if self.has(name) else 0

    def recorded_dirs(self, node_id: str) -> list[str]:
        """The directories that a node has formatted. An empty directory does not prove that it is new: its disk may be missing."""
        return properties.items(self.text(f"node-{node_id}.formatted"))

    def was_founded(self) -> bool:
        """Whether the playbooks have formatted a node with these secrets."""
        return bool(self.directory) and any(Path(self.directory).glob("*.formatted"))

    def hosts(self) -> list[str]:
        """The hosts for which the secrets were last created."""
        return re.findall(r"- (\S+):9644", self.text("prometheus/targets.yml"))

    def password(self, user: str) -> str | None:
        """The password in clients/USER.password, by the rules of create-secrets."""
        name = f"clients/{user}.password"
        if not self.has(name):
            return None
        path = Path(self.directory, name)
        data = path.read_bytes()
        try:
            password = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig").rstrip("\r\n")
        except UnicodeDecodeError:
            raise RefusalError(f"{path} is not in UTF-8.") from None
        if not password or re.search(r"[\x00-\x1f\x7f]|^ | $", password):
            raise RefusalError(f"{path} must have one line, without control characters, and without a blank at either end.")
        return password

    def metrics_password(self) -> str:
        """The password with which Prometheus scrapes the nodes."""
        return self.text("prometheus/password").rstrip("\r\n")

    def password_of_clients(self, user: str) -> str | None:
        """The password that the last run has written into clients/USER.properties."""
        found = re.search(r' password="(.*)";', properties.parse(self.text(f"clients/{user}.properties")).get("sasl.jaas.config", ""))
        return re.sub(r"\\(.)", r"\1", found[1]) if found else None
