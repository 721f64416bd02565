"""The keys that the tests of quorum/config try are those of Kafka's jars. UPDATE_GOLDEN=1 writes the file."""

import os
import subprocess

from harness.places import KAFKA_3_9_LIBS, KAFKA_4_4_LIBS, REPO, RUNNER


def test_the_list_has_every_key_that_kafka_defines():
    defined = set()
    for libs in (KAFKA_3_9_LIBS, KAFKA_4_4_LIBS):
        defined.update(subprocess.check_output(["java", "-cp", f"{RUNNER}:{libs}/*", "ConfigKeys"], text=True).splitlines(keepends=True))
    listed = REPO / "quorum/config/golden/kafka-keys.tsv"
    if os.environ.get("UPDATE_GOLDEN"):
        listed.write_text("".join(sorted(defined)))
    assert listed.read_text().splitlines(keepends=True) == sorted(defined)
