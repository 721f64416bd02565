"""Builds the container image as an OCI archive: `make image`, or `packaging/build_image.py --binaries DIR --out FILE`.

With `--root DIR`, it writes only the image's files, for the Dockerfile.

It needs no container engine and no base image. The shell, its tools and the libraries are those of this machine's Debian packages.
"""

import argparse
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath

import notices
from build import ARCHITECTURES, DEBIAN_LIBRARIES, EXECUTABLE, HERE, PLAIN, REPO, SUMMARY, commit_time, output
from profile_guided import PROGRAMS

# The user of apache/kafka and cp-kafka, so their volumes can be written.
USER = 1000
# Health checks and init containers of Compose files use them. BusyBox's nc has no -z.
TOOLS = {"bash": "bash", "busybox": "busybox", "nc": "nc.openbsd"}
# The programs load it only for Kerberos, so `ldd` does not name it.
KERBEROS = Path(f"/usr/lib/{platform.machine()}-linux-gnu/libgssapi_krb5.so.2")
# Any user may write here. A new volume gets the mode of its directory in the image.
WRITABLE = ["/run/flowstone", "/var/lib/kafka", "/var/lib/kafka/data", "/bitnami/kafka", "/bitnami/kafka/data", "/tmp/kafka-logs", "/tmp/kraft-combined-logs"]
# Bitnami's setup.sh writes this file, also as another user.
BITNAMI_FILE = PurePosixPath("/opt/bitnami/kafka/config/server.properties")
WRITABLE += [str(BITNAMI_FILE.parent)]
# Compose files put KAFKA_LOG_DIRS and JAAS files below these, because the other images give them to their user.
OWNED = ["/opt/kafka", "/opt/kafka/config", "/opt/kafka/config/kraft", "/opt/bitnami/kafka", "/etc/kafka", "/etc/kafka/secrets", "/var/log/kafka"]
OWNED += ["/home/appuser"]
# Testcontainers and many scripts wait for one of these sentences in the log.
READY_LINE = "Kafka Server started (Flowstone). Transitioning from RECOVERY to RUNNING"
RUN = "/etc/kafka/docker/run"
# Testcontainers and Compose files edit the scripts in this directory, so they belong to the user.
CONFLUENT = "/etc/confluent/docker"
RUN_LINKS = ["/opt/bitnami/scripts/kafka/run.sh", "/run.sh"]
# Compose files with a command of their own call these. Here, RUN does all the setup.
ENTRYPOINTS = ["/opt/bitnami/scripts/kafka/entrypoint.sh", "/entrypoint.sh", "/__cacert_entrypoint.sh"]
SCRIPTS = "/usr/libexec/flowstone/kafka-scripts"
CERTIFICATES = Path("/usr/share/ca-certificates/mozilla")


class Archive:
    """A tar file. The same entries give the same bytes."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[tarfile.TarInfo, bytes]] = {}
        # The context of `docker build` has no .git.
        self.time = commit_time() if (REPO / ".git").exists() or "SOURCE_DATE_EPOCH" in os.environ else int(time.time())

    def add(self, path: str, content: bytes = b"", mode: int = PLAIN, kind: bytes = tarfile.REGTYPE) -> tarfile.TarInfo:
        """Adds or replaces an entry, and the directories above it."""
        entry = tarfile.TarInfo(path.lstrip("/"))
        entry.size, entry.mode, entry.type, entry.mtime = len(content), mode, kind, self.time
        self.entries[entry.name] = (entry, content)
        parent = str(PurePosixPath(entry.name).parent)
        if parent != "." and parent not in self.entries:
            self.add(parent, mode=EXECUTABLE, kind=tarfile.DIRTYPE)
        return entry

    def link(self, path: str, target: str) -> None:
        """Adds a symbolic link."""
        self.add(path, mode=0o777, kind=tarfile.SYMTYPE).linkname = target

    def blob(self, kind: str, content: bytes) -> dict[str, str | int]:
        """Adds a blob of the OCI layout, and returns its descriptor."""
        digest = hashlib.sha256(content).hexdigest()
        self.add(f"blobs/sha256/{digest}", content)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    def packed(self) -> bytes:
        """The tar file."""
        file = io.BytesIO()
        with tarfile.open(fileobj=file, mode="w") as tar:
            for _, (entry, content) in sorted(self.entries.items()):
                tar.addfile(entry, io.BytesIO(content))
        return file.getvalue()


def add_system(root: Archive, binaries: Path) -> None:
    """The tools, the libraries of all programs, the public CAs, and the licences of their packages."""
    tools = {name: shutil.which(program) or sys.exit(f"build_image.py: {program} is missing: run `make image`") for name, program in TOOLS.items()}
    linked = output("ldd", *tools.values(), KERBEROS, *(binaries / name for name in PROGRAMS), env=os.environ | {"LD_LIBRARY_PATH": DEBIAN_LIBRARIES})
    libraries = sorted({str(KERBEROS), *re.findall(r"(/\S+) \(0x", linked)})
    for applet in output(tools["busybox"], "--list").split():
        root.link(f"/usr/bin/{applet}", "busybox")
    for path, source in ({f"/usr/bin/{name}": source for name, source in tools.items()} | {it: it for it in libraries}).items():
        root.add(path, Path(source).read_bytes(), EXECUTABLE)
    root.link("/usr/bin/sh", "bash")
    root.link("/bin", "usr/bin")
    # This machine's own bundle may have private CAs.
    root.add("/etc/ssl/certs/ca-certificates.crt", b"".join(file.read_bytes() for file in sorted(CERTIFICATES.glob("*.crt"))))
    root.link("/usr/lib/ssl/cert.pem", "/etc/ssl/certs/ca-certificates.crt")
    # dpkg knows a file either with /usr or without it.
    owners = output("dpkg-query", "--search", CERTIFICATES, *(f"*{path.removeprefix('/usr')}" for path in [*tools.values(), *libraries]))
    packages = sorted(set(re.findall(r"^(\S+): /", owners, re.MULTILINE)))
    # Scanners for vulnerabilities read these two files.
    root.add("/var/lib/dpkg/status", output("dpkg-query", "--status", *packages).encode())
    licences = [*(Path(f"/usr/share/doc/{name.split(':')[0]}/copyright") for name in packages), *Path("/usr/share/common-licenses").iterdir()]
    for file in [Path("/etc/os-release"), *licences]:
        root.add(str(file), file.read_bytes())


def layer(binaries: Path) -> bytes:
    """The file system."""
    root = Archive()
    add_system(root, binaries)
    with tempfile.TemporaryDirectory() as work:
        for name in PROGRAMS:
            output("strip", "--strip-all", "-o", Path(work, name), binaries / name)
            root.add(f"/usr/bin/{name}", Path(work, name).read_bytes(), EXECUTABLE)
    root.add("/usr/share/doc/flowstone/LICENSE", (REPO / "LICENSE").read_bytes())
    root.add("/usr/share/doc/flowstone/third-party-licences", notices.text(REPO, False).encode())
    root.add("/usr/share/flowstone/seccomp.json", (HERE / "seccomp.json").read_bytes())
    root.add("/etc/passwd", f"root:x:0:0::/:/bin/sh\nappuser:x:{USER}:{USER}::/tmp:/bin/sh\n".encode())
    root.add("/etc/group", f"root:x:0:\nappuser:x:{USER}:\n".encode())
    root.add("/etc/nsswitch.conf", b"hosts: files dns\n")
    root.add("/tmp", mode=0o1777, kind=tarfile.DIRTYPE)
    root.add("/usr/sbin", mode=EXECUTABLE, kind=tarfile.DIRTYPE)
    for path in [*WRITABLE, *OWNED, CONFLUENT]:
        root.add(path, mode=0o777 if path in WRITABLE else EXECUTABLE, kind=tarfile.DIRTYPE).uid = USER
    for path, name in {RUN: "run", "/usr/libexec/flowstone/generate": "generate", "/opt/bitnami/scripts/kafka/setup.sh": "bitnami-setup"}.items():
        root.add(path, (HERE / "image" / name).read_bytes(), EXECUTABLE)
    one_node = (HERE / "image/server.properties").read_bytes()
    root.add("/opt/kafka/config/server.properties", one_node).uid = USER
    # Commands for Kafka 3 format this file without --standalone.
    root.add("/opt/kafka/config/kraft/server.properties", one_node.replace(b"quorum.bootstrap.servers=", b"quorum.voters=1@")).uid = USER
    for path in RUN_LINKS:
        root.link(path, RUN)
    for path in ENTRYPOINTS:
        root.add(path, b'#!/bin/sh\nexec "$@"\n', EXECUTABLE)
    for file in (HERE / "image/confluent").iterdir():
        root.add(f"{CONFLUENT}/{file.name}", file.read_bytes(), EXECUTABLE).uid = USER
    for file in (HERE / "image/kafka-scripts").iterdir():
        root.add(f"{SCRIPTS}/{file.name}", file.read_bytes(), EXECUTABLE)
        for name in re.findall(r"^([a-z]+-[a-z-]+|c?ub)\(\)", file.read_text(), re.MULTILINE):
            root.link(f"/usr/bin/{name}", f"{SCRIPTS}/main")
            root.link(f"/opt/kafka/bin/{name}.sh", f"{SCRIPTS}/main")
    root.link("/opt/bitnami/kafka/bin", "/opt/kafka/bin")
    return root.packed()


def image(binaries: Path, tag: str) -> bytes:
    """An OCI layout. It also has the manifest.json that `docker load` needs before Docker 25."""
    archive = Archive()
    files = archive.blob("layer.v1.tar", layer(binaries))
    labels = {"title": "Flowstone", "description": SUMMARY, "version": output(binaries / "flowstoned", "--version").split()[-1]}
    settings = {
        "created": datetime.fromtimestamp(archive.time, UTC).isoformat(),
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [files["digest"]]},
        "config": {
            "User": str(USER),
            "Env": ["PATH=/usr/bin:/opt/kafka/bin", f"FLOWSTONE_READY_LINE={READY_LINE}", f"KAFKA_CONF_FILE={BITNAMI_FILE}"],
            "Cmd": [RUN],
            "ExposedPorts": {"9092/tcp": {}},
            "Volumes": {"/var/lib/kafka/data": {}},
            "Labels": {f"org.opencontainers.image.{name}": value for name, value in labels.items()},
        },
    }
    config = archive.blob("config.v1+json", json.dumps(settings).encode())
    manifest = archive.blob("manifest.v1+json", json.dumps({"schemaVersion": 2, "config": config, "layers": [files]}).encode())
    names = {"io.containerd.image.name": f"docker.io/library/flowstone:{tag}", "org.opencontainers.image.ref.name": tag}
    config_path, layer_path = (f"blobs/{it['digest']}".replace(":", "/") for it in (config, files))
    documents = {
        "oci-layout": {"imageLayoutVersion": "1.0.0"},
        "index.json": {"schemaVersion": 2, "manifests": [{**manifest, "annotations": names}]},
        "manifest.json": [{"Config": config_path, "RepoTags": [f"flowstone:{tag}"], "Layers": [layer_path]}],
    }
    for name, document in documents.items():
        archive.add(name, json.dumps(document).encode())
    return archive.packed()


def main() -> None:
    """Writes the archive, and says how to load it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, required=True, help="directory with flowstone and flowstoned")
    result = parser.add_mutually_exclusive_group(required=True)
    result.add_argument("--out", type=Path, help="the archive")
    result.add_argument("--root", type=Path, help="a new directory for the image's files. Only root can give them their owners")
    parser.add_argument("--tag", default="latest", help="the tag of the image, whose name is flowstone")
    asked = parser.parse_args()
    if asked.root:
        asked.root.mkdir()
        subprocess.run(["tar", "--extract", "--same-permissions", "--numeric-owner", "-C", asked.root], input=layer(asked.binaries.resolve()), check=True)
        return
    size = asked.out.write_bytes(image(asked.binaries.resolve(), asked.tag))
    print(f"The image flowstone:{asked.tag} has {size / 1e6:.0f} MB. Load it with: docker load -i {asked.out}")


if __name__ == "__main__":
    main()
