"""A slow request explains itself in the log, in the metrics and in the console. The simulator tests the other causes."""

import re
import threading
from urllib.request import urlopen

import pytest
from harness.batch import batch
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.console import console, shows
from harness.places import free_port
from harness.requests import create_topic, produce
from harness.until import until
from harness.wire import Connection

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka has no such report")

STOP_SECONDS = 0.4


def test_a_request_that_arrives_at_a_stopped_shard_names_the_shard(new_broker):
    metrics = f"127.0.0.1:{free_port()}"
    broker = new_broker(settings={"flowstone.metrics.listener": metrics, "flowstone.shards": "1"}).start()
    connection = Connection(broker.port)
    create_topic(connection, "orders")

    def is_named():
        """On a busy machine, the flush may take longer than the stop."""
        broker.pause()
        threading.Timer(STOP_SECONDS, broker.go_on).start()
        produce(connection, "orders", batch([b"value"]))
        with urlopen(f"http://{metrics}/metrics") as page:
            text = page.read().decode()
        queued = re.search(r'requestqueuetimems{request="Produce",quantile="0.999"} (.*)', text)
        return text if float(queued[1]) > 100 and 'flowstone_slow_requests_total{cause="shard"} 0' not in text else None

    text = until(is_named)
    assert 'flowstone_shard_loop_delay_seconds_bucket{le="+Inf"}' in text
    assert f'flowstone_commit_duration_seconds_count{{dir="{broker.data}"}}' in text
    until(lambda: re.search(r"slow request: a Produce took \d+ ms, and waited \d+ ms for shard 0", broker.log.read_text()))
    with console(Command(broker.bootstrap)) as url:
        shows(url, "Where the time goes", "<b>shard 0, which was busy or stopped</b>")
