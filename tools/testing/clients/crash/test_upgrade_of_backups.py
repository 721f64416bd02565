"""Today's command continues and restores a backup that each release has written. `setup.sh released` builds the releases."""

import subprocess

import pytest
from confluent_kafka import Producer
from harness import transactions
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.mirror import committed
from harness.places import RELEASES
from harness.until import HANG_SECONDS, eventually

PARTITIONS = [("orders", 0), ("orders", 1), ("stock", 0)]


def contents(broker):
    """The committed records of each partition, and the offset of the group."""
    partitions = [transactions.messages(broker.bootstrap, *it) for it in PARTITIONS]
    records = [[(it.offset(), it.timestamp(), it.key(), it.value(), it.headers()) for it in messages] for messages in partitions]
    return records, committed(broker, "readers", "orders")


@pytest.mark.whole
@pytest.mark.skipif(chosen() is Kafka, reason="a restore needs Flowstone")
@pytest.mark.parametrize("old", RELEASES)
def test_a_backup_of_a_release_is_continued_and_restored_whole(new_broker, tmp_path, old):
    def order(value, end):
        transactions.write(orders, "orders", value, 2)
        end(HANG_SECONDS)
        orders.begin_transaction()

    def stock(*records):
        for key, value in records:
            producer.produce("stock", value, key, headers={"release": old})
        assert producer.flush(HANG_SECONDS) == 0

    def check_restore(values):
        assert flowstone(f"backup verify {tmp_path}")["damage"] == []
        target = new_broker().start()
        restoring = Command(target.bootstrap, *PATIENT)
        restoring.fails(f"backup restore {tmp_path} --all", 0)
        assert transactions.read(target.bootstrap, "orders") == values
        assert contents(target) == contents(source)
        assert restoring("topics describe stock")[0]["configs"]["cleanup.policy"] == "compact"

    source = new_broker(settings={"log.cleaner.backoff.ms": "100"}).start()
    flowstone, run = Command(source.bootstrap, *PATIENT), f"backup run {tmp_path} --once --no-acls --topics orders,stock"
    flowstone("topics create orders -p 2")
    flowstone("topics create stock -p 1 -c cleanup.policy=compact -c max.compaction.lag.ms=100")
    orders, producer = transactions.begin(source.bootstrap, "orders"), Producer({"bootstrap.servers": source.bootstrap})
    order("first", orders.commit_transaction)
    order("aborted", orders.abort_transaction)
    # This transaction is open in the release's backup.
    transactions.write(orders, "orders", "open", 2)
    stock(("kept", "1"), ("changed", "1"), ("deleted", "1"), ("changed", "2"), ("deleted", None))
    eventually(lambda: [it.offset() for it in transactions.messages(source.bootstrap, "stock")] == [0, 3, 4])
    committed(source, "readers", "orders", 1)
    subprocess.run([RELEASES[old] / "flowstone", "-b", source.bootstrap, *PATIENT, *run.split()], check=True)
    check_restore(["first"])

    order("last", orders.commit_transaction)
    eventually(lambda: all("last" in transactions.read(source.bootstrap, "orders", it) for it in (0, 1)))
    stock(("new", "1"))
    committed(source, "readers", "orders", 5)
    flowstone.fails(run, 0)
    assert sorted(it.parent.name for it in tmp_path.glob("topics/*/*")) == ["orders", "stock"], "no topic has a second generation"
    check_restore(["first", "open", "last"])
