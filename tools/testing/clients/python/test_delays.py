"""Java, librdkafka and franz-go with slow responses, where docs/differences.md lists a difference that a client can see.

Each client has a program with the same steps and the same output:

1. A transactional producer writes to a topic that does not exist yet. It commits, aborts and commits without a pause, with an offset each time.
2. A consumer reads the committed records. A second one joins, and takes a partition over. This runs with both group protocols.
3. A share consumer releases each record once, and then accepts it.
"""

import subprocess
import sys

import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from harness.broker import Flowstone, chosen
from harness.delay import Delay
from harness.places import CLIENTS, HERE, KAFKA_LIBS
from harness.tools import LOGGING, QUICK_START

GO = CLIENTS / "go" / "delayed"
PROGRAMS = {
    "librdkafka": [sys.executable, HERE / "python" / "delayed_client.py"],
    "java": ["java", *QUICK_START, LOGGING, "-cp", f"{KAFKA_LIBS}/*", HERE / "kafka" / "DelayedClient.java"],
    "franz-go": [GO],
}
READ = ["classic read first", "classic read last", "consumer read first", "consumer read last"]
SHARED = ["share first 1", "share first 2", "share last 1", "share last 2"]


@pytest.mark.whole
@pytest.mark.parametrize("seconds", [0.3, 1.5])
@pytest.mark.parametrize("client", ["librdkafka", pytest.param("java", marks=pytest.mark.jvm), "franz-go"])
def test_transactions_and_groups_work_with_slow_responses(new_broker, request, client, seconds):
    if client == "franz-go" and not GO.exists():
        pytest.skip("the Go clients are not built: tools/testing/clients/setup.sh go")
    delay = Delay(0)
    request.addfinalizer(delay.close)
    settings = {"num.partitions": "2", "advertised.listeners": f"PLAINTEXT://{delay.bootstrap}"}
    broker = new_broker(settings=settings | ({"flowstone.shards": "1"} if chosen() is Flowstone else {}))
    delay.start(broker.port)
    broker.start()
    admin = AdminClient({"bootstrap.servers": delay.bootstrap})
    configs = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in configs.items()]
    for future in admin.incremental_alter_configs([ConfigResource("group", "share", incremental_configs=entries)]).values():
        future.result()
    delay.seconds = seconds
    done = subprocess.run([*PROGRAMS[client], delay.bootstrap], capture_output=True, text=True, timeout=400, check=False)
    assert (done.returncode, sorted(done.stdout.splitlines())) == (0, READ + SHARED), done.stderr[-4000:]
    assert "members of a group have failed" not in broker.log.read_text()
