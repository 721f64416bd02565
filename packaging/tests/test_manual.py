"""The path by hand of docs/install.md. test_ansible.py has the path with Ansible."""

import re

import manual
import pytest
from manual import block, of_host, over_ssh
from ssh_hosts import Hosts

COMMANDS_MAX = 12

pytestmark = [pytest.mark.whole, pytest.mark.timeout(900), manual.needs_hosts]


def test_a_host_takes_few_commands():
    steps = [block(words) for words in ("scp ", "process.roles", "disk prepare", "quorum add", "--readiness")]
    script = re.sub(r"<<END.*?^END", "", "".join(steps), flags=re.M | re.S)
    assert len(re.findall(r"\n|;|&&", script)) <= COMMANDS_MAX


def test_the_manual_leads_to_a_secured_and_monitored_cluster(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        manual.install_the_command(hosts)
        hosts.run(block("create-secrets"))
        for number in hosts.servers:
            hosts.run(of_host(number, block("scp ")))
            hosts.run(over_ssh(number, of_host(number, block("process.roles") + block("--scram-users" if number == 1 else "quorum add"))))
        hosts.run(block("users set admin"))
        manual.connect(hosts)
        assert hosts.servers[2].run("flowstone cluster quorum").count("voter") == 2
        manual.monitor(hosts, 3)
        # These depend on the applications, or on further hosts.
        assert manual.warnings(hosts, 3) == {"ACLs", "retention", "roles"}

        passwords = re.findall("=(.+)", hosts.run("cat secrets/users.properties secrets/hosts/n1*/secrets.properties"))
        passwords += hosts.run("cat secrets/clients/admin.password").split()
        journal = hosts.servers[1].run("journalctl")
        assert "--scram-users" in journal
        assert [it for it in passwords if it in journal] == []


def test_the_manual_leads_to_a_single_node(tmp_path):
    with Hosts(tmp_path, 1) as hosts:
        hosts.run(f"scp {manual.packages(manual.VERSION)['flowstone.deb']} n1:")
        assert "false" in hosts.run(over_ssh(1, "sudo apt install ./flowstone_*.deb\n" + block("random-uuid")))
        hosts.servers[1].run("echo flowstone.data.encryption=required >>/etc/flowstone/server.properties; ! systemctl restart flowstone")
