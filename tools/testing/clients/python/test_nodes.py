"""Several nodes: how they find and authenticate to each other, what they log when they cannot, and a restore on their old disks."""

import contextlib
import json
import os
import shutil
import socket
import struct
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from harness import wire
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.places import free_port
from harness.site import METADATA, Host, Site, flowstone
from harness.until import until
from harness.wan import Wan

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes of a site are Flowstone's")

NewSite = Callable[[list[str], dict[str, str]], Site]


@pytest.fixture
def new_site(run_folder: Path, name: str) -> Iterator[NewSite]:
    sites: list[Site] = []

    def make(roles: list[str], settings: dict[str, str]) -> Site:
        sites.append(Site(run_folder / name, None, roles, settings))
        return sites[-1]

    yield make
    for site in sites:
        site.close()


def logged(host: Host, start: str) -> list[dict[str, Any]]:
    """The whole log lines whose message begins so."""
    lines = [json.loads(line) for line in host.log.read_text().split("\n")[:-1] if line.startswith("{")]
    return [line for line in lines if line["message"].startswith(start)]


def admin_of(site: Site) -> Command:
    """Returns when no broker is fenced."""
    admin = Command(site.brokers[0].bootstrap, "--timeout", "120s")
    until(lambda: sum(not row["fenced"] for row in admin("cluster brokers")) == len(site.brokers), what="all brokers")
    return admin


@pytest.mark.whole
@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
@pytest.mark.parametrize("bound", ["0.0.0.0", ""])
def test_a_static_voter_on_all_interfaces_is_found_from_another_network_namespace(new_site: NewSite, bound: str) -> None:
    site = new_site(["controller", "broker"], {})
    controller, broker = site.hosts.values()
    with contextlib.closing(Wan()) as wan:
        voters = {"controller.quorum.voters": f"1@{wan.far.address}:{controller.port}"}
        controller.configure("", voters | {"listeners": f"CONTROLLER://{bound}:{controller.port}"})
        broker.configure("", voters)
        for host, network in ((controller, wan.far), (broker, wan.near)):
            with network.entered():
                host.format()
                host.start()
        with wan.near.entered():
            admin = admin_of(site)
            admin("topics create orders")
            assert admin("topics describe orders")[0]["partitions"][0]["leader"] == 2


def test_dynamic_voters_on_all_interfaces_advertise_the_host_name(new_site: NewSite) -> None:
    """On one host, 0.0.0.0 leads to the controllers too. So the test reads the addresses in the voter set."""
    try:
        own = socket.gethostbyname(socket.gethostname())
        socket.create_server((own, 0)).close()
    except OSError:
        pytest.skip("the host name does not resolve to this host")
    site = new_site(["controller"] * 3 + ["broker"], {})
    for host in site.controllers:
        host.configure(",".join(voter.controller for voter in site.controllers), {"listeners": f"CONTROLLER://0.0.0.0:{host.controller_port}"})
    site.set_up(list(site.hosts.values()))
    admin = admin_of(site)

    def voters() -> list[list[str]]:
        return [row["address"].rsplit(":", 1) for row in admin("cluster quorum")["replicas"] if row["role"] != "observer"]

    until(lambda: all(host != "127.0.0.1" for host, _ in voters()), what="the update of --initial-controllers")
    assert sorted(int(port) for _, port in voters()) == sorted(host.controller_port for host in site.controllers)
    assert {host for host, _ in voters()} <= {socket.gethostname(), socket.getfqdn(own)}
    admin("topics create afterwards")


def test_a_forwarded_request_counts_for_the_quota_of_time(new_site: NewSite) -> None:
    delete_topics, site = 20, new_site(["controller", "broker"], {"quota.window.num": "1"})
    site.set_up(list(site.hosts.values()))
    admin_of(site)("quotas set --client-id raw request_percentage=0.00001")
    with wire.Connection(site.brokers[0].port, timeout=120) as client:

        def is_delayed() -> bool:
            began = time.monotonic()
            for _ in range(2):
                client.ask(delete_topics, 1, bytes(8))
            return time.monotonic() - began >= 1

        until(is_delayed, what="a throttled request")


def test_a_refused_registration_is_not_logged_at_each_attempt(new_site: NewSite) -> None:
    """The controller repeats its line every 30 s."""
    site = new_site(["controller", "broker", "broker"], {"broker.session.timeout.ms": "600000", "initial.broker.registration.timeout.ms": "600000"})
    controller, first, double = site.hosts.values()
    double.configure(controller.controller, {"node.id": "2", "initial.broker.registration.timeout.ms": "600000"})
    site.set_up([controller, first])
    until(lambda: logged(controller, "broker 2 is unfenced"), what="the first broker")
    double.format()
    began, waiting = time.monotonic(), "waiting to register with the active controller: This broker ID is already in use"
    double.launch()
    until(lambda: logged(double, waiting), what="the first refusal")
    refused = 'kafka_network_requestmetrics_errors_total{request="BrokerRegistration",error="DUPLICATE_BROKER_REGISTRATION"}'
    until(lambda: controller.metrics().get(refused, 0) >= 5, what="five refusals")
    for request in ("BrokerRegistration", "BrokerHeartbeat", "FetchFollower"):
        assert controller.metrics()[f'kafka_network_requestmetrics_totaltimems_count{{request="{request}"}}'] >= 1
    lines = logged(controller, "refused to register a broker")
    assert {line["broker"] for line in lines} == {2}
    assert len(lines) <= 1 + (time.monotonic() - began) // 30
    assert len(logged(double, waiting)) == 1


def test_configs_are_changed_and_described_through_each_controller(new_site: NewSite) -> None:
    """KIP-919: only the active controller takes a change, and only a controller itself describes its configs."""
    site = new_site(["controller"] * 3, {})
    site.set_up(site.controllers)
    for host in site.controllers:
        admin, key, other = Command(host.controller, "--timeout", "120s"), "max.connections", host.number % 3 + 1
        # A controller registers after its start.
        until(lambda: admin.run(f"configs describe --broker {other}").returncode == 0, what="the registration")  # noqa: B023
        admin(f"configs set --broker {other} {key}={1000 + other}")
        until(lambda: [row["value"] for row in admin(f"configs describe --broker {other}")] == [str(1000 + other)], what="the value")  # noqa: B023
        assert admin(f"configs describe --broker {other} node.id")[0]["value"] == str(other)
    assert "node 9 is not a registered controller" in admin.fails("configs describe --broker 9", 2)


@pytest.mark.parametrize("key", ["metadata.max.retention.bytes", "metadata.max.retention.ms"])
def test_old_metadata_snapshots_are_deleted_as_configured(new_site: NewSite, key: str) -> None:
    site = new_site(["broker,controller"], {key: "1", "metadata.log.max.record.bytes.between.snapshots": "1"})
    (host,) = site.brokers
    site.set_up([host])
    admin = admin_of(site)

    def snapshots() -> set[Path]:
        """Without the one that formatting wrote, which stays."""
        return {path for path in (host.data / METADATA).glob("*.checkpoint") if int(path.name[:20]) > 0}

    before = until(snapshots, what="a snapshot")
    admin("topics create afterwards")
    until(lambda: not before & snapshots(), what="the deletion of the old snapshots")
    assert snapshots()


def test_a_follower_that_cannot_copy_logs_the_partition_the_offset_and_the_reason(new_site: NewSite) -> None:
    """The log of the only in-sync replica is damaged."""
    site = new_site(["broker,controller", "broker"], {})
    leader, follower = site.brokers
    site.set_up(site.brokers)
    admin = admin_of(site)
    admin("topics create damaged -p 1 -r 2")
    assert admin.run("produce damaged", "first\n").returncode == 0
    assert follower.stop() == 0
    for value in ("second", "third"):
        assert admin.run("produce damaged", f"{value}\n").returncode == 0
    assert leader.stop() == 0
    segment = leader.data / "damaged-0" / "00000000000000000000.log"
    assert segment.read_bytes().count(b"second") == 1
    segment.write_bytes(segment.read_bytes().replace(b"second", b"SECOND"))
    site.start(site.brokers)
    line = until(lambda: logged(follower, "cannot replicate records from the leader"), what="the line")[0]
    assert (line["level"], line["log"], line["offset"], line["leader"]) == ("WARN", str(follower.data / "damaged-0"), 1, 1)
    assert line["message"].endswith("the leader answers KAFKA_STORAGE_ERROR")


def test_a_leader_whose_log_is_newer_than_the_metadata_counts_as_offline(new_site: NewSite) -> None:
    """Metadata that was copied back by hand has lower leader epochs than the logs."""
    site = new_site(["broker,controller"], {})
    (host,) = site.brokers
    site.set_up([host])
    admin = admin_of(site)
    for topic in ("newer", "healthy"):
        admin(f"topics create {topic} -p 1")
        assert admin.run(f"produce {topic}", "first\n").returncode == 0
    assert host.stop() == 0
    epoch, at_epoch = 50, 12
    with (host.data / "newer-0" / "00000000000000000000.log").open("r+b") as segment:
        segment.seek(at_epoch)
        segment.write(epoch.to_bytes(4))
    (host.data / "newer-0" / "leader-epoch-checkpoint").write_text(f"0\n1\n{epoch} 0\n")
    site.start([host])
    line = until(lambda: logged(host, f"the log has leader epoch {epoch}"), what="the line")[0]
    assert (line["level"], line["topic"]) == ("ERROR", "newer")
    assert admin.run("produce healthy", "second\n").returncode == 0
    assert host.metrics()["kafka_server_replicamanager_offlinereplicacount"] == 1


def test_brokers_replicate_with_the_user_of_a_jaas_file(new_site: NewSite, monkeypatch: pytest.MonkeyPatch) -> None:
    site = new_site(["controller", "broker", "broker"], {})
    (controller,) = site.controllers
    jaas = site.folder / "jaas.conf"
    jaas.write_text('KafkaServer {\n  org.apache.kafka.common.security.scram.ScramLoginModule required username="nodes" password="change-me";\n};\n')
    monkeypatch.setenv("KAFKA_OPTS", f"-Xmx1g -Djava.security.auth.login.config={jaas}")
    controller.format("--initial-controllers", site.initial, "--add-scram", "SCRAM-SHA-512=[name=nodes,password=change-me]")
    for host in site.brokers:
        sasl = {
            "listeners": f"PLAINTEXT://{host.bootstrap},SASL_PLAINTEXT://127.0.0.1:{free_port()}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        }
        host.configure(controller.controller, sasl)
        host.format()
    site.start(list(site.hosts.values()))
    admin = admin_of(site)
    admin("topics create copied -p 1 -r 2 --config min.insync.replicas=2")
    produced = admin.run("produce copied", "on both brokers\n")
    assert produced.returncode == 0, produced.stderr
    for host in site.brokers:
        assert host.stop() == 0
        assert b"on both brokers" in (host.data / "copied-0" / "00000000000000000000.log").read_bytes()


@pytest.mark.parametrize("is_log_lost", [False, True])
def test_a_backup_is_restored_after_the_metadata_log_was_shortened(new_site: NewSite, *, is_log_lost: bool) -> None:
    """The start offset of the metadata log is stored outside the log's directory. After a recovery, it is above the backup's end."""
    site = new_site(["broker,controller"], {})
    (host,) = site.brokers
    site.set_up([host])
    admin, backup, state = admin_of(site), site.folder / "metadata.backup", site.folder / "node-1.state"

    def repair(command: str, *files: str) -> None:
        state.unlink(missing_ok=True)
        flowstone("metadata", "inspect", "-c", str(host.properties), str(state))
        flowstone("metadata", command, "-c", str(host.properties), *files, str(state), "--yes")

    def stored(checkpoint: str) -> list[int]:
        rows = [row.split() for row in (host.data / checkpoint).read_text().splitlines()]
        return [int(row[2]) for row in rows if row[0] == "__cluster_metadata"]

    admin("quotas set --user alice producer_byte_rate=1000000")
    admin(f"metadata backup {backup}")
    end = admin("cluster quorum")["high_watermark"]
    admin("quotas delete --user alice producer_byte_rate")
    assert host.stop() == 0
    repair("recover")
    host.start()
    admin_of(site)("quotas set --user bob producer_byte_rate=1000000")
    assert host.stop() == 0
    assert stored("log-start-offset-checkpoint") > [end]

    if is_log_lost:
        shutil.rmtree(host.data / METADATA)
    repair("restore", str(backup))
    for checkpoint in ("log-start-offset-checkpoint", "recovery-point-offset-checkpoint", "replication-offset-checkpoint"):
        assert stored(checkpoint) == [], checkpoint
    host.start()
    quotas = json.dumps(admin_of(site)("quotas list"))
    assert ("alice" in quotas, "bob" in quotas) == (True, False)


def test_the_only_voter_fences_no_broker_while_it_stops(new_site: NewSite) -> None:
    """A client that reads no responses holds up the stop for five seconds. Meanwhile, no heartbeat can arrive."""
    site = new_site(["controller", "broker"], {"broker.heartbeat.interval.ms": "200", "broker.session.timeout.ms": "2000"})
    site.set_up(list(site.hosts.values()))
    admin_of(site)
    controller = site.hosts[1]
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.settimeout(1)
        client.connect(("127.0.0.1", controller.controller_port))
        with contextlib.suppress(TimeoutError):
            while True:
                client.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1) * 1000)  # ApiVersions
        assert controller.stop() == 0
    assert "fencing broker" not in controller.log.read_text().partition('"stopping"')[2]
