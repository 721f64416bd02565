"""`flowstone transactions`."""

import pytest
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.transactions import begin, error_of, read, write
from harness.until import HANG_SECONDS, until


def test_an_open_transaction_is_listed_described_and_aborted(broker, name):
    command = Command(broker.bootstrap, "--timeout", "60s")
    command(f"topics create {name}")
    producer = begin(broker.bootstrap, name)
    write(producer, name, "open")
    assert name in [row["id"] for row in command("transactions list --state Ongoing")]
    assert "Nonsense" in command.fails("transactions list --state Nonsense", 2)
    (described,) = command(f"transactions describe {name}")
    assert (described["state"], described["partitions"]) == ("Ongoing", [f"{name}-0"])
    assert "not hanging" in command.run(f"transactions abort --topic {name} --partition 0 --start-offset 0 --yes").stderr
    assert len(command.changes(f"transactions abort {name} --yes")) == 1
    assert error_of(lambda: producer.commit_transaction(HANG_SECONDS)) is not None
    assert read(broker.bootstrap, name) == []


@pytest.mark.skipif(chosen() is Kafka, reason="Kafka's coordinator does not survive the deletion of its topic")
def test_a_hanging_transaction_is_found_and_aborted(new_broker):
    broker = new_broker().start()
    command = Command(broker.bootstrap, "--timeout", "60s")
    command("topics create orders")
    write(begin(broker.bootstrap, "lost"), "orders", "open")
    command("produce orders", "plain\n")
    assert command("transactions list --hanging") == []
    command("topics delete __transaction_state")
    (found,) = until(lambda: command("transactions list --hanging"), HANG_SECONDS, "a hanging transaction")
    assert (found["topic"], found["partition"], found["start_offset"]) == ("orders", 0, 0)
    command("transactions abort --topic orders --partition 0 --start-offset 0 --dry-run")
    assert read(broker.bootstrap, "orders") == []
    command("transactions abort --topic orders --partition 0 --start-offset 0 --yes")
    assert read(broker.bootstrap, "orders") == ["plain"]
