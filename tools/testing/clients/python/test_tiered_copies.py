"""Which remote segments count as copies of local ones."""

import pytest
from harness.broker import Kafka, chosen
from harness.command import PATIENT, Command
from harness.tiered import MIB, Directory, History, encrypted
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin")


def test_a_local_segment_stays_while_its_copy_cannot_be_decrypted(new_broker, tmp_path):
    store = Directory(tmp_path / "store")
    broker = new_broker(settings=store.settings | encrypted(tmp_path, "a")).start()
    history = History(broker.bootstrap, "t")
    history.flowstone("configs set --topic t local.retention.bytes=-2")
    history.write(3 * MIB)
    until(lambda: list(store.root.rglob("*.rsm-manifest")), what="an upload")
    broker.stop()
    broker.settings |= encrypted(tmp_path, "b")
    broker.start()
    history.flowstone(f"configs set --topic t local.retention.bytes={MIB}")
    until(lambda: "add that pair" in broker.log_tail() or history.describe()[0]["local_start"], what="local retention")
    assert history.describe()[0]["local_start"] == 0
    broker.stop()
    broker.settings |= encrypted(tmp_path, "a", "b")
    broker.start()
    history.wait_until_tiered()
    history.check()
