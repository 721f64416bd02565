"""kafka-acls, and librdkafka's clients with and without permissions: all as User:ANONYMOUS, or each with a certificate in a cluster."""

from collections.abc import Callable
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, NewTopic, ResourcePatternType, ResourceType
from harness.broker import Broker
from harness.certificates import Authority
from harness.places import free_port
from harness.secured import Member, brokers_of
from harness.tools import Output
from harness.until import until

AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    # The cluster has no ACL, so that everybody may administer it.
    "allow.everyone.if.no.acl.found": "true",
}
TOPIC, GROUP = "orders", "billing"
ME = "User:ANONYMOUS"


@pytest.fixture
def guarded(new_broker: Callable[..., Broker]) -> Broker:
    """A broker with an authorizer."""
    broker = new_broker(settings=AUTHORIZER)
    broker.start()
    return broker


@pytest.fixture
def acls(guarded: Broker, bind_tools: Callable[[Broker], Callable[..., Output]]) -> Callable[..., Output]:
    """kafka-acls. A topic and a group are there, and are of somebody else."""
    tools = bind_tools(guarded)
    tools("kafka-topics", "--create", "--topic", TOPIC)

    def call(*words: str) -> Output:
        return tools("kafka-acls", *words)

    call("--add", "--allow-principal", "User:other", "--operation", "All", "--topic", TOPIC, "--group", GROUP)
    return call


def produce(broker: Broker) -> int | None:
    """Produces a record. Returns the error's code."""
    errors: list[KafkaError | None] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "message.timeout.ms": 20_000})
    producer.produce(TOPIC, b"1", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(30) == 0
    return errors[0].code() if errors[0] else None


def consume(broker: Broker) -> int | bytes:
    """Reads the first record, or returns the code of the error."""
    settings = {"bootstrap.servers": broker.bootstrap, "group.id": GROUP, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(settings)
    consumer.subscribe([TOPIC])
    try:
        message = until(lambda: consumer.poll(0.5), what="a record or an error")
    except KafkaException as refused:
        return refused.args[0].code()
    finally:
        consumer.close()
    return message.error().code() if message.error() else message.value()


def test_clients_may_do_what_acls_allow(guarded: Broker, acls: Callable[..., Output]) -> None:
    assert produce(guarded) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    acls("--add", "--allow-principal", ME, "--operation", "Write", "--topic", TOPIC)
    assert produce(guarded) is None
    assert consume(guarded) == KafkaError.GROUP_AUTHORIZATION_FAILED
    acls("--add", "--allow-principal", ME, "--operation", "Read", "--group", GROUP)
    assert consume(guarded) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    acls("--add", "--allow-principal", ME, "--operation", "Read", "--topic", TOPIC)
    assert consume(guarded) == b"1"
    acls("--add", "--deny-principal", "User:*", "--deny-host", "127.0.0.1", "--operation", "Write", "--topic", TOPIC[:3], "--resource-pattern-type", "prefixed")
    assert produce(guarded) == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_acls_are_listed_and_removed(acls: Callable[..., Output]) -> None:
    acls("--add", "--allow-principal", "User:a", "--allow-host", "10.0.0.1", "--producer", "--topic", "a")
    listed = acls("--list", "--topic", "a").out
    assert "resourceType=TOPIC, name=a, patternType=LITERAL" in listed
    for operation in ["CREATE", "DESCRIBE", "WRITE"]:
        assert f"(principal=User:a, host=10.0.0.1, operation={operation}, permissionType=ALLOW)" in listed
    acls("--remove", "--force", "--topic", "a", "--allow-principal", "User:a", "--allow-host", "10.0.0.1", "--operation", "Write")
    left = acls("--list", "--topic", "a").out
    assert "WRITE" not in left
    assert "DESCRIBE" in left
    acls("--remove", "--force", "--topic", "a")
    assert "User:a" not in acls("--list").out
    assert "User:other" in acls("--list", "--principal", "User:other").out


def test_nodes_pass_on_who_asks(run_folder: Path) -> None:
    """The controller decides about topics and ACLs, for clients of brokers."""
    folder = run_folder / "acls-cluster"
    authority = Authority(folder / "ca")
    ports = [free_port() for _ in range(3)]
    users = [f"User:CN=node-{number},O=Acme" for number in (1, 2, 3)] + ["User:CN=admin"]
    authorizer = {"authorizer.class.name": AUTHORIZER["authorizer.class.name"]}
    roles = ["controller", "broker", "broker"]
    # The controller does not know all super users of the brokers.
    settings = [authorizer | {"super.users": ";".join(["User:CN=auditor"] * (role == "broker") + users)} for role in roles]
    nodes = [Member(folder / f"node-{at + 1}", authority, at + 1, roles[at], ports[at], f"1@127.0.0.1:{ports[0]}", settings[at]) for at in range(3)]

    def client_of(name: str) -> dict[str, str]:
        identity = authority.sign(name, f"/CN={name}")
        bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports[1:])
        files = {"ssl.ca.location": authority.certificate, "ssl.certificate.location": identity.certificate, "ssl.key.location": identity.key}
        return {"bootstrap.servers": bootstrap, "security.protocol": "ssl", "log_level": "0"} | {key: str(file) for key, file in files.items()}

    def created(admin: AdminClient, topic: str) -> int:
        try:
            admin.create_topics([NewTopic(topic, 4, 2, config={"min.insync.replicas": "2"})])[topic].result(20)
        except KafkaException as refused:
            return refused.args[0].code()
        return KafkaError.NO_ERROR

    try:
        for node in nodes:
            node.launch()
        admin, shop = AdminClient(client_of("admin")), client_of("shop")
        until(lambda: brokers_of(admin) == 2, 60, "both brokers")
        assert created(admin, "other") == KafkaError.NO_ERROR
        assert created(AdminClient(shop), "shop-1") == KafkaError.TOPIC_AUTHORIZATION_FAILED
        allowed = [AclOperation.CREATE, AclOperation.WRITE]
        acls = [AclBinding(ResourceType.TOPIC, "shop-", ResourcePatternType.PREFIXED, "User:CN=shop", "*", each, AclPermissionType.ALLOW) for each in allowed]
        for outcome in admin.create_acls(acls).values():
            outcome.result(20)
        until(lambda: created(AdminClient(shop), "shop-1") == KafkaError.NO_ERROR, what="the permission")
        assert created(AdminClient(shop), "other-1") == KafkaError.TOPIC_AUTHORIZATION_FAILED
        producer = Producer(shop | {"acks": "all"})
        producer.produce("shop-1", b"1")
        assert producer.flush(30) == 0
        # Its broker has __consumer_offsets created, in its own name.
        consumer = Consumer(client_of("auditor") | {"group.id": "audit", "auto.offset.reset": "earliest"})
        consumer.subscribe(["shop-1"])
        assert until(lambda: consumer.poll(0.5), 30, "the record").value() == b"1"
        consumer.close()
    finally:
        for node in nodes:
            if node.alive():
                node.kill()
