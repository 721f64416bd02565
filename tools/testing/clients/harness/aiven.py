"""Apache Kafka 4.4 with Aiven's tiered storage plugin. `AIVEN=` names a checkout of the plugin, which is compiled into the build folder.

Commit 8fb15816 of github.com/Aiven-Open/tiered-storage-for-apache-kafka is known to work. It imports four classes that Kafka has moved
since, so a copy of the source gets their new names. The copy leaves out the Iceberg format, which needs Hadoop.
"""

import hashlib
import os
import re
import shutil
import subprocess
from pathlib import Path

from harness.places import CLIENTS, HERE, KAFKA_4_4_LIBS

CHECKOUT = Path(os.environ["AIVEN"]).resolve() if os.environ.get("AIVEN") else None
NEEDED = "AIVEN= must name a checkout of github.com/Aiven-Open/tiered-storage-for-apache-kafka"
LIBS = CLIENTS / "aiven"
PACKAGE = "io.aiven.kafka.tieredstorage"
MODULES = ("commons", "core", "storage/core", "storage/filesystem", "storage/s3")
CHANGES = {
    r"common\.record\.(CompressionType|FileRecords|RecordBatch);": r"common.record.internal.\1;",
    r"common\.utils\.(ByteBufferInputStream);": r"common.utils.internals.\1;",
    r"import [\w.]+\.iceberg\.[\w.]+;": "",
    r"(?s)public (StructureProvider|Namespace|Catalog) \w+\(\) \{.*?\n    \}": "",
    r"IcebergRemoteStorageManager": "KafkaRemoteStorageManager",
}


def class_path() -> str:
    """Builds the plugin, unless its source is unchanged."""
    assert CHECKOUT is not None, NEEDED
    subprocess.run([HERE / "setup.sh", "aiven"], check=True)
    files = sorted(file.relative_to(CHECKOUT) for module in MODULES for file in (CHECKOUT / module / "src/main").rglob("*.java"))
    sources = {file: (CHECKOUT / file).read_text() for file in files if "iceberg" not in str(file).lower()}
    assert sources, NEEDED
    classes = LIBS / f"classes-{hashlib.sha256(repr((sources, CHANGES)).encode()).hexdigest()[:12]}"
    if not classes.exists():
        folder = LIBS / "source"
        shutil.rmtree(folder, ignore_errors=True)
        for file, source in sources.items():
            changed = source
            for old, new in CHANGES.items():
                changed = re.sub(old, new, changed)
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            (folder / file).write_text(changed)
        javac = ["javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", "-encoding", "UTF-8", "-cp", f"{KAFKA_4_4_LIBS}/*:{LIBS}/*"]
        subprocess.run([*javac, "-d", "classes", *sources], cwd=folder, check=True)
        (folder / "classes").rename(classes)
    return f"{classes}/:{LIBS}/*"


def settings(store: dict[str, str]) -> dict[str, str]:
    """The settings of a store, with what Apache Kafka needs besides. Flowstone takes them unchanged."""
    bucket = {"rsm.config.storage.s3.region": "us-east-1", "rsm.config.storage.s3.path.style.access.enabled": "true"}
    backend, own = ("filesystem.FileSystemStorage", {}) if "rsm.config.storage.root" in store else ("s3.S3Storage", bucket)
    plugin = {
        "remote.log.storage.manager.class.name": f"{PACKAGE}.RemoteStorageManager",
        "remote.log.storage.manager.class.path": class_path(),
        "remote.log.metadata.manager.listener.name": "PLAINTEXT",
        "rlmm.config.remote.log.metadata.topic.num.partitions": "5",
        "rlmm.config.remote.log.metadata.topic.replication.factor": "1",
        "rsm.config.storage.backend.class": f"{PACKAGE}.storage.{backend}",
        "rsm.config.chunk.size": str(4 << 20),
        "rsm.config.fetch.chunk.cache.class": f"{PACKAGE}.fetch.cache.MemoryChunkCache",
        "rsm.config.fetch.chunk.cache.size": str(128 << 20),
        "rsm.config.fetch.chunk.cache.prefetch.max.size": str(16 << 20),
        "log.initial.task.delay.ms": "500",
    }
    return plugin | own | store
