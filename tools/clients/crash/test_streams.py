"""Kafka Streams with exactly_once_v2 on three brokers, which are killed in turn."""

import pytest
from harness.cluster import Cluster
from harness.transactions import SECONDS
from harness.until import until
from harness.word_count import PARTITIONS, WordCount

SETTINGS = {
    "transaction.state.log.num.partitions": "3",
    "offsets.topic.num.partitions": "3",
    "offsets.topic.replication.factor": "3",
    "group.streams.num.standby.replicas": "1",
}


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
            app.producer.flush(SECONDS)  # The application is now in a transaction with these lines.
            broker.kill()
            app.send(300)
            app.check_output()
            broker.start()
            cluster.wait_until_whole()
        until(lambda: app.holders("w1") in [(1, 1), (2, 1)], SECONDS, "an active task and a standby for a word")
        app.stop()
    finally:
        app.kill()
