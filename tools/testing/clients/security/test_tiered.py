"""Tiered storage with encryption and ACLs. The FIPS build runs this too."""

import pytest
from harness.broker import Kafka, chosen
from harness.tiered import MIB, Directory, History, encrypted, properties_of
from harness.until import until

pytestmark = [pytest.mark.whole, pytest.mark.skipif(chosen() is Kafka, reason="Apache Kafka needs a plugin for tiered storage")]

ACLS = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}


def test_an_encrypted_topic_is_verified_only_by_a_user_who_may_describe_it(new_broker, tmp_path):
    store = Directory(tmp_path / "store")
    broker = new_broker(settings=store.settings | encrypted(tmp_path, "a") | ACLS).start()
    history = History(broker.bootstrap, "orders")
    history.write(3 * MIB)
    history.wait_until_tiered()
    history.check()
    assert not history.has_clear_record(store)
    flowstone, file = history.flowstone, properties_of(broker)
    flowstone(f"tiered verify -c {file}")

    flowstone("acls add --principal User:other --operation All --topic orders")
    until(lambda: "orders" not in flowstone.run("topics list").stdout)
    assert "TOPIC_AUTHORIZATION_FAILED" in flowstone(f"tiered verify -c {file}", status=1)["findings"][0]["found"]
    assert "incomplete" in flowstone.fails(f"tiered export -c {file}", 1)
