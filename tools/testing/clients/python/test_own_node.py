"""The commands on the host of a secured node, with no other file than the node's own."""

import json
import os
import signal

import pytest
from harness import broker as brokers
from harness.certificates import Authority
from harness.command import PATIENT, Command
from harness.places import free_port
from harness.until import until

pytestmark = pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="these commands read the files of a Flowstone node")

SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
FORMAT = "format -t MkU3OEVBNTcwNTJENDM2Qg --standalone"
NOBODY = 65534


@pytest.fixture
def node(new_broker, tmp_path):
    """A formatted node with TLS, SCRAM and ACLs on each listener. Its users are `nodes`, and `anna` without permissions."""
    ca = Authority(tmp_path / "ca")
    identity, secrets, users = ca.sign("n1", "/CN=n1", "IP:127.0.0.1"), tmp_path / "secrets.properties", tmp_path / "users.properties"
    secrets.write_text("nodes=a,b]c\n")
    users.write_bytes("\ufeff# The first users\r\nanna=s\u00e9cret\r\n".encode())
    password = f"${{file:{secrets}:nodes}}"
    settings = identity.keys() | {
        "listener.security.protocol.map": "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL",
        "config.providers": "file",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(ca.certificate),
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "sasl.mechanism.controller.protocol": "SCRAM-SHA-512",
        "listener.name.plaintext.scram-sha-512.sasl.jaas.config": f'{SCRAM} username="nodes" password="{password}";',
        "listener.name.controller.scram-sha-512.sasl.jaas.config": f'{SCRAM} username="nodes" password="{password}";',
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:nodes",
        "flowstone.metrics.listener": f"127.0.0.1:{free_port()}",
    }
    broker = new_broker(properties=True, settings=settings)
    broker.keystore, broker.ca = identity.keystore, ca
    Command(None)(f"{FORMAT} -c {broker.properties} --scram-users {users} --add-scram SCRAM-SHA-512=[name=nodes,password={password}]")
    return broker


def start(node):
    """Returns the command of the node's host."""
    node.launch()
    own = Command(None, "--node-config", str(node.properties), *PATIENT)
    own("cluster health --wait 2m")
    return own


def doctor(node):
    """The exit status, and the rows that are wrong. This machine and its disk are left out."""
    done = Command(None).run(f"doctor --json -c {node.properties} --root {node.folder / 'no-host'}")
    wrong = {row["check"]: row["found"] for row in json.loads(done.stdout) if row["state"] == "wrong"}
    return done.returncode, {check: found for check, found in wrong.items() if check not in {"file system", "free space", "slow disks"}}


def test_commands_connect_as_the_node_and_only_to_its_cluster(node):
    status, wrong = doctor(node)
    assert (status, list(wrong)) == (1, ["broker"])

    own = start(node)
    assert sorted(row["user"] for row in own("users list")) == ["anna", "nodes"]
    until(lambda: not doctor(node)[1])
    Command(None, *PATIENT)(f"cluster can-stop -c {node.properties} --allow-unavoidable --wait 2m")

    # An address from the command line gets no credentials, even the node's own address.
    Command(node.bootstrap, "--node-config", str(node.properties)).fails("cluster id", 3)
    Command(node.bootstrap).fails(f"cluster can-stop -c {node.properties} --allow-unavoidable", 3)

    anna = node.folder / "anna.properties"
    keys = f"security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={node.ca.certificate}\nsasl.mechanism=SCRAM-SHA-512\n"
    anna.write_text(f'{keys}sasl.jaas.config={SCRAM} username="anna" password="s\u00e9cret";\n', encoding="utf-8")
    assert "AUTHORIZATION_FAILED" in Command(node.bootstrap, "--command-config", str(anna), *PATIENT).fails("users list", 4)


def test_bench_writes_and_reads_with_tls_and_scram(node):
    own = start(node)
    short = "--topic bench --seconds 200ms --warm-up 0 --connections 2"
    produced = own(f"bench produce {short} --partitions 2 --batch-bytes 200KiB")
    assert produced["errors"] == 0
    assert len(own.run("consume bench --from beginning --exit --json").stdout.splitlines()) == produced["records"] > 0
    consumed = own(f"bench consume {short}")
    assert (consumed["errors"], consumed["records"] > 0) == (0, True)


def test_a_failed_renewal_is_reported_until_the_store_is_repaired(node):
    start(node)
    good = node.keystore.read_bytes()
    node.keystore.write_bytes(b"no keystore")
    node.process.send_signal(signal.SIGHUP)
    until(lambda: "listener PLAINTEXT" in doctor(node)[1].get("certificates", ""))
    assert doctor(node)[0] == 1
    assert "new connections use them" not in node.log.read_text()

    node.keystore.write_bytes(good)
    node.process.send_signal(signal.SIGHUP)
    until(lambda: not doctor(node)[1])


@pytest.mark.parametrize(
    ("option", "users", "cause"),
    [
        ("--add-scram SCRAM-SHA-512=[name=a,password=${file:/secrets:a}]", "", "config.providers"),
        ("--scram-users USERS", "a=${vault:a}\n", "config.providers"),
        ("--scram-users USERS", "a=hunter2\nb=\n", "line 2 has no password"),
        ("--scram-users USERS", "a=hunter2\na=hunter3\n", "line 2 repeats"),
        ("--scram-users USERS", "a=hunter\\\\2\nb=hunter\\s\n", "line 2 has a single backslash"),
        ("--scram-users USERS", "a=hunter2 \n", "line 1 ends with a blank"),
        ("--scram-users USERS", "Kafka users\na=hunter2\n", "line 1 is not a user"),
        ("--scram-users USERS", "# Nobody\n", "has no user"),
    ],
)
def test_format_refuses_a_password_that_is_not_meant(new_broker, tmp_path, option, users, cause):
    broker, file = new_broker(properties=True), tmp_path / "users.properties"
    file.write_text(users)
    said = Command(None).fails(f"{FORMAT} -c {broker.properties} {option.replace('USERS', str(file))}", 1)
    assert cause in said
    assert "hunter" not in said
    assert not broker.data.exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_formats_directories_for_the_owner_of_their_parent(new_broker, tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    os.chown(disk, NOBODY, NOBODY)
    broker = new_broker(properties=True, settings={"log.dirs": str(disk / "new" / "data")})
    Command(None)(f"{FORMAT} -c {broker.properties}")
    assert (disk / "new/data/meta.properties").exists()
    assert {(path.stat().st_uid, path.stat().st_gid) for path in disk.rglob("*")} == {(NOBODY, NOBODY)}
