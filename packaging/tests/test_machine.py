"""A deb on a whole server: an encrypted disk that the TPM opens, a restart, a kill, an upgrade under load, and the end."""

import json
import os
import platform
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from folders import PACKAGING
from machine import PATIENCE, Machine, image
from quick_build import BUILD, packages
from ssh_hosts import ANSIBLE, killed_at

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


@pytest.mark.skipif(not ANSIBLE.exists(), reason="needs Ansible")
def test_ansible_encrypts_only_an_empty_disk_and_hands_over_its_key(machine, tmp_path):
    run, key = machine.run, tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    run(f"mkdir -p .ssh /run/sshd; echo '{key.with_suffix('.pub').read_text()}' >.ssh/authorized_keys; /usr/sbin/sshd -p {machine.port}")
    # The machine reaches no time server, and no repository that has chrony.
    run("cp /usr/bin/sleep /usr/local/sbin/chronyd; systemd-run /usr/local/sbin/chronyd infinity")
    host = {
        "ansible_host": "127.0.0.1",
        "ansible_user": "root",
        "ansible_port": machine.port,
        "ansible_timeout": PATIENCE,
        "ansible_ssh_common_args": f"-F /dev/null -i {key} -o UserKnownHostsFile={tmp_path}/known -o StrictHostKeyChecking=accept-new",
        "flowstone_node_id": 1,
        "flowstone_package": str(packages("0.1.0")["flowstone.deb"]),
        "flowstone_secrets_dir": "secrets",
        "flowstone_disks": {"disk1": "/dev/nvme0n1"},
        "flowstone_config": {"flowstone.memory.percent": 10},
    }
    (inventory := tmp_path / "inventory.json").write_text(json.dumps({"flowstone": {"hosts": {"server": host}}}))

    def play(*before):
        command = [*before, ANSIBLE / "ansible-playbook", "-vvv", "--diff", "-i", inventory, PACKAGING / "ansible/playbooks/install.yml"]
        env = os.environ | {"ANSIBLE_HOME": str(tmp_path / "home"), "ANSIBLE_SSH_CONTROL_PATH_DIR": str(machine.sockets), "LC_ALL": "C.UTF-8"}
        return subprocess.run(command, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout

    run("mkfs.ext4 -q /dev/nvme0n1")
    assert "/dev/nvme0n1 is not an empty disk" in play()
    run("blkid /dev/nvme0n1 | grep ext4; wipefs --all /dev/nvme0n1")
    (tmp_path / "secrets").mkdir(exist_ok=True)
    (tmp_path / "secrets/server-disk1.recovery-key").write_text("of a replaced disk")

    said = play(*killed_at("Encrypt the new disks"))
    run("test -e /run/flowstone-disk1.key")
    said += play()
    assert " failed=0 " in said, said
    recovery_key = (tmp_path / "secrets/server-disk1.recovery-key").read_text()
    assert recovery_key not in said
    assert [it.read_text() for it in tmp_path.glob("secrets/server-disk1.recovery-key.????????T??????")] == ["of a replaced disk"]
    run(f"test ! -e /run/flowstone-disk1.key; printf %s {recovery_key} | cryptsetup open --test-passphrase --key-file - /dev/nvme0n1")
    run(f"grep -x flowstone.data.encryption=required {CONFIG}; test -e {DISK}/data/meta.properties; flowstone cluster health")
    run("test -e /etc/sysctl.d/zz-flowstone-host.conf; systemctl is-enabled fstrim.timer")
    assert " changed=0    unreachable=0    failed=0 " in play()

    run(f"systemctl stop flowstone; umount {DISK}")
    assert "disk1 is not mounted" in play()
    run("sed -i '/^disk1 /d' /etc/crypttab")
    assert "/dev/nvme0n1 is encrypted, and may have the node's data" in play()
