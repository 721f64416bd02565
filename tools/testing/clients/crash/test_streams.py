"""Kafka Streams with exactly_once_v2 on three brokers, which are killed in turn."""

import itertools
import os
import time

import pytest
from harness.cluster import Cluster
from harness.until import HANG_SECONDS, until
from harness.word_count import PARTITIONS, WordCount

SETTINGS = {
    "transaction.state.log.num.partitions": "3",
    "offsets.topic.num.partitions": "3",
    "offsets.topic.replication.factor": "3",
    "group.streams.num.standby.replicas": "1",
}
KILL_SECONDS = int(os.environ.get("KILL_SECONDS", "600"))


@pytest.fixture
def cluster(run_folder, name):
    cluster = Cluster(run_folder / f"streams-{name}", settings=SETTINGS)
    cluster.start()
    yield cluster
    cluster.close()


@pytest.mark.jvm
@pytest.mark.timeout(900)
@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_a_word_count_is_exact_while_brokers_are_killed(cluster, run_folder, name, protocol):
    for topic in "lines", "counts":
        cluster.create_topic(f"{name}-{topic}", PARTITIONS)
    app = WordCount(run_folder, cluster.bootstrap, name, protocol)
    try:
        app.send(100)
        app.check_output()
        for broker in cluster.brokers:
            app.send(300)
            app.producer.flush(HANG_SECONDS)  # The application is now in a transaction with these lines.
            broker.kill()
            app.send(300)
            app.check_output()
            broker.start()
            cluster.wait_until_whole()
        until(lambda: app.holders("w1") in [(1, 1), (2, 1)], HANG_SECONDS, "an active task and a standby for a word")
        app.stop()
    finally:
        app.kill()


@pytest.mark.whole
@pytest.mark.jvm
@pytest.mark.timeout(KILL_SECONDS + 900)
def test_word_counts_are_exact_with_a_kill_every_five_seconds(cluster, run_folder, name):
    """One application for each group protocol. A kill does not wait until the previous broker is in sync again."""
    apps = []
    try:
        for protocol in "classic", "streams":
            for topic in "lines", "counts":
                cluster.create_topic(f"{name}-{protocol}-{topic}", PARTITIONS)
            apps.append(WordCount(run_folder, cluster.bootstrap, f"{name}-{protocol}", protocol))

        def send_for(seconds):
            for _ in range(seconds * 5):
                for app in apps:
                    app.send(5)
                time.sleep(0.2)

        send_for(1)
        for app in apps:
            app.check_output()
        for broker in itertools.islice(itertools.cycle(cluster.brokers), KILL_SECONDS // 5):
            broker.wait_for_answer()
            broker.kill()
            send_for(2)
            broker.launch()
            send_for(3)
        for app in apps:
            app.check_output()
            app.stop()
    finally:
        for app in apps:
            app.kill()
