"""with_kafka.py IMAGE MODE COMMAND...: runs the command while the module's container runs. BOOTSTRAP has its address."""

import os
import subprocess
import sys

from testcontainers.kafka import KafkaContainer  # type: ignore[import-not-found]

image, mode, *command = sys.argv[1:]
with KafkaContainer(image).with_kraft() if mode == "kraft" else KafkaContainer(image) as kafka:
    subprocess.run(command, env=os.environ | {"BOOTSTRAP": kafka.get_bootstrap_server()}, check=True)
