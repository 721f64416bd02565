"""kafka-configs for users, client ids and addresses: quotas, beside SCRAM credentials."""

import pytest


def quotas(tools, *entity):
    """{quota: value} of one entity, as kafka-configs describes it."""
    lines = [line for line in tools("kafka-configs", "--describe", *entity).lines if line.startswith("Quota configs for ")]
    assert len(lines) <= 1, lines
    pairs = lines[0].rsplit(" are ", 1)[1].split(", ") if lines else []
    return dict(pair.split("=") for pair in pairs)


def test_users_are_described_with_their_scram_credentials(tools, name):
    user = ["--entity-type", "users", "--entity-name", name]
    tools("kafka-configs", "--alter", *user, "--add-config", "SCRAM-SHA-256=[iterations=4096,password=secret]")
    credentials = f"SCRAM credential configs for user-principal '{name}' are SCRAM-SHA-256=iterations=4096"
    assert tools("kafka-configs", "--describe", *user).lines == [credentials]
    assert credentials in tools("kafka-configs", "--describe", "--entity-type", "users").lines

    tools("kafka-configs", "--alter", *user, "--add-config", "consumer_byte_rate=1000000")
    assert tools("kafka-configs", "--describe", *user).lines == [
        f"Quota configs for user-principal '{name}' are consumer_byte_rate=1000000.0",
        credentials,
    ]
    for config in ("consumer_byte_rate", "SCRAM-SHA-256"):
        tools("kafka-configs", "--alter", *user, "--delete-config", config)
    assert not [line for line in tools("kafka-configs", "--describe", "--entity-type", "users").lines if name in line]


def test_quotas_are_set_changed_and_removed(tools, name):
    user, client = ["--entity-type", "users", "--entity-name", name], ["--entity-type", "clients", "--entity-name", name]
    default_user, default_client = ["--entity-type", "users", "--entity-default"], ["--entity-type", "clients", "--entity-default"]
    for entity in (user, client, user + client, user + default_client, default_user + client, default_user, default_client):
        tools("kafka-configs", "--alter", *entity, "--add-config", "producer_byte_rate=1000000,request_percentage=150.5")
        assert quotas(tools, *entity) == {"producer_byte_rate": "1000000.0", "request_percentage": "150.5"}
        tools("kafka-configs", "--alter", *entity, "--add-config", "producer_byte_rate=2000000", "--delete-config", "request_percentage")
        assert quotas(tools, *entity) == {"producer_byte_rate": "2000000.0"}
        tools("kafka-configs", "--alter", *entity, "--delete-config", "producer_byte_rate")
        assert quotas(tools, *entity) == {}
    for address in (["--entity-type", "ips", "--entity-name", "10.0.0.1"], ["--entity-type", "ips", "--entity-default"]):
        tools("kafka-configs", "--alter", *address, "--add-config", "connection_creation_rate=1000")
        assert quotas(tools, *address) == {"connection_creation_rate": "1000.0"}
        tools("kafka-configs", "--alter", *address, "--delete-config", "connection_creation_rate")
        assert quotas(tools, *address) == {}


@pytest.mark.parametrize("quota", ["producer_byte_rate=0", "producer_byte_rate=1.5", "colour=1", "connection_creation_rate=5"])
def test_wrong_quotas_are_refused(tools, name, quota):
    user = ["--entity-type", "users", "--entity-name", name]
    refused = tools("kafka-configs", "--alter", *user, "--add-config", quota, fails=True)
    assert quota.split("=")[0] in refused.out + refused.err
    assert quotas(tools, *user) == {}


def test_a_user_may_create_so_many_partitions(new_broker, bind_tools, name):
    tools = bind_tools(new_broker().start())
    user = ["--entity-type", "users", "--entity-name", "ANONYMOUS"]
    tools("kafka-configs", "--alter", *user, "--add-config", "controller_mutation_rate=1")
    tools("kafka-topics", "--create", "--topic", name, "--partitions", 100)
    refused = tools("kafka-topics", "--create", "--topic", f"{name}-more", fails=True)
    assert "ThrottlingQuotaExceededException" in refused.out + refused.err
