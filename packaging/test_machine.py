"""A deb on a whole server: an encrypted disk that the TPM opens, a restart, a kill, an upgrade under load, and the end."""

import os
import platform
import shutil
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from machine import PATIENCE, Machine, image
from quick_build import BUILD, packages

CONFIG = "/etc/flowstone/server.properties"
FORMAT = f"runuser -u flowstone -- flowstone format --standalone -t $(flowstone random-uuid) -c {CONFIG}"
DISK = "/var/lib/flowstone/disk1"
TOOLS = ("qemu-system-x86_64", "swtpm", "mmdebstrap")

pytestmark = [
    pytest.mark.whole,
    pytest.mark.timeout(4 * PATIENCE),
    pytest.mark.skipif(os.geteuid() != 0 or not all(map(shutil.which, TOOLS)), reason=f"needs root, {', '.join(TOOLS)}"),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the virtual machine is one for x86-64"),
]


@pytest.fixture
def machine(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    debs = [packages(version)["flowstone.deb"] for version in ("0.1.0", "0.1.1")]
    with Machine(image(BUILD / "tools"), tmp_path, debs, port) as machine:
        yield machine


class Client:
    """An unchanged client outside of the machine, which stays connected all the time."""

    def __init__(self, port):
        where = {"bootstrap.servers": f"127.0.0.1:{port}"}
        self.producer = Producer(where | {"enable.idempotence": True, "message.timeout.ms": PATIENCE * 1000})
        self.consumer = Consumer(where | {"group.id": "outside"})
        self.consumer.assign([TopicPartition("orders", 0, 0)])
        self.sent, self.acknowledged, self.read = 0, [], []

    def send(self):
        def delivered(error, message):
            assert error is None, error
            self.acknowledged.append(int(message.value()))

        self.producer.produce("orders", str(self.sent), on_delivery=delivered)
        self.sent += 1
        self.producer.poll(0)

    def check(self):
        """All that was sent was acknowledged, and is read once and in order."""
        assert self.producer.flush(PATIENCE) == 0
        assert self.acknowledged == list(range(self.sent))
        until = time.monotonic() + PATIENCE
        while len(self.read) < self.sent:
            assert time.monotonic() < until, f"{len(self.read)} of {self.sent} records"
            self.read += [int(message.value()) for message in self.consumer.consume(1000, timeout=1) if message.error() is None]
        assert self.read == list(range(self.sent))


def test_a_server_from_an_empty_disk_to_the_purge(machine):
    run, port = machine.run, machine.port
    run("apt-get install -qq ./flowstone_0.1.0-1_amd64.deb")
    assert run("systemctl is-enabled flowstone; systemctl is-active flowstone || true") == "enabled\ninactive\n"

    # The disk of the system is plain.
    run(f"sed -i 's/:9092/:{port}/; s/^#advertised.*/advertised.listeners=PLAINTEXT:\\/\\/127.0.0.1:{port}/' {CONFIG}")
    run(f"echo flowstone.data.encryption=required >>{CONFIG}; {FORMAT}; ! systemctl start flowstone; systemctl stop flowstone")
    assert "/var/lib/flowstone/data is not on an encrypted disk, and flowstone.data.encryption=required" in run("journalctl -u flowstone")

    shown = run("flowstone disk prepare /dev/nvme0n1 --dry-run")
    assert shown.startswith("# Remove the signatures of what is on the disk\nwipefs --all /dev/nvme0n1\n")
    assert run("lsblk --noheadings --output NAME /dev/nvme0n1") == "nvme0n1\n"
    said = run("! flowstone disk prepare /dev/nvme0n1")
    assert said.endswith("flowstone: /dev/nvme0n1 was not changed\n")
    assert "/dev/vda is in use" in run("! flowstone disk prepare /dev/vda --yes")
    said = run("flowstone disk prepare /dev/nvme0n1 --yes --recovery-key-file /root/disk1.key")
    assert f"{DISK} is ready" in said
    run("cryptsetup open --test-passphrase --key-file /root/disk1.key /dev/nvme0n1")
    # A second one, without the TPM.
    run("truncate -s 2G /root/file; losetup /dev/loop0 /root/file; flowstone disk prepare /dev/loop0 --yes --no-tpm --name 'second-1'")
    assert run("findmnt --noheadings --output FSTYPE /var/lib/flowstone/second-1") == "xfs\n"
    # A script that runs again does not erase a locked disk.
    again = "! flowstone disk prepare /dev/loop0 --yes --no-tpm"
    run("umount /var/lib/flowstone/second-1; cryptsetup close second-1")
    assert "/etc/crypttab has `second-1 UUID=" in run(again)
    run("sed -i /second-1/d /etc/fstab /etc/crypttab")
    assert "/dev/loop0 is not empty (crypto_LUKS)" in run(again)
    run("losetup --detach /dev/loop0")

    run(f"sed -i 's#^log.dirs=.*#log.dirs={DISK}/data#' {CONFIG}; {FORMAT}; systemctl start flowstone")
    assert '"encrypted": true' in run(f"flowstone info -c {CONFIG} --json")
    run(f"flowstone -b 127.0.0.1:{port} topics create orders --partitions 1")
    client = Client(port)
    for _ in range(100):
        client.send()
    client.check()

    # The TPM opens the disk, and the node serves by itself.
    machine.restart()
    client.send()
    client.check()
    assert run("systemctl is-active flowstone") == "active\n"
    assert "var-lib-flowstone-disk1.mount" in run("systemctl show --value -p After flowstone").split()

    run("systemctl kill --signal=KILL flowstone")
    client.send()
    client.check()

    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(run, "apt-get install -qq ./flowstone_0.1.1-1_amd64.deb")
        while not upgrade.done():
            client.send()
            time.sleep(0.05)
        upgrade.result()
    client.check()
    assert "0.1.1" in run("dpkg-query --show flowstone")

    said = run("apt-get purge -qq flowstone")
    assert "/var/lib/flowstone" in said
    run(f"if pidof flowstoned; then exit 1; fi; test -e {DISK}/data/meta.properties; test -s {DISK}/data/orders-0/00000000000000000000.log")
