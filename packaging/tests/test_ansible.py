"""The Ansible collection, as the package ships it, with the inventory of docs/install.md.

test_machine.py has its steps for disks, test_migrate.py the migration, test_upgrade.py the upgrade from the last release,
and test_playbook_rules.py the rules that need no host.
"""

import os
import re
import shutil
import subprocess

import manual
import pytest
from fleet import ADMIN, PROCESS, Fleet
from folders import PACKAGING
from manual import VERSION, block, needs_hosts, over_ssh
from observed import until
from quick_build import AFTER_ALL_RELEASES, packages
from ssh_hosts import ANSIBLE, Hosts, address, debian, name

BILLING = '      billing: ["--role consumer --topic orders --group billing"]\n'

pytestmark = pytest.mark.timeout(1800)


@pytest.mark.skipif(not ANSIBLE.exists(), reason="needs Ansible")
def test_ansible_lint_is_content(tmp_path):
    env = os.environ | {"PATH": f"{ANSIBLE}:{os.environ['PATH']}", "ANSIBLE_HOME": str(tmp_path / "home")}
    collection = shutil.copytree(PACKAGING / "ansible", tmp_path / "ansible")
    done = subprocess.run(["ansible-lint", "--strict"], cwd=collection, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.whole
@needs_hosts
class TestTheLifeOfACluster:
    """Each test continues with the cluster of the one before."""

    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, tmp_path_factory):
        with Hosts(tmp_path_factory.mktemp("hosts"), 4) as hosts:
            yield Fleet(hosts)

    def test_a_check_of_empty_hosts_changes_nothing(self, fleet):
        assert {"Copy the package", "Found the cluster"} <= fleet.play("install --check")
        fleet.run("test ! -e secrets")
        fleet.each("test ! -e /etc/flowstone")

    def test_an_installation_that_is_killed_again_and_again_founds_one_cluster(self, fleet):
        fleet.kill("install", "Create the missing secrets on this computer")
        cluster = fleet.run("cat secrets/cluster-id").strip()
        for task in ("Install the deb", "Write the configuration", "Found the cluster", "Format the new log directories", "Start or restart the service"):
            fleet.kill("install", task)
        fleet.each("ip rule add dport 9092 prohibit", [2])
        assert f"This host cannot connect to {name(1)}:9092 (Permission denied)" in fleet.failure("install")
        fleet.each("ip rule delete dport 9092 prohibit", [2])
        fleet.kill("install", "Add the voter")
        fleet.play("install")
        manual.connect(fleet.hosts)
        assert fleet.ask("cluster id") == {"cluster_id": cluster}
        assert list(fleet.voters().values()) == [it.strip() for it in fleet.each("sed -n s/directory.id=//p /var/lib/flowstone/data/meta.properties")]
        assert fleet.each("cat /proc/sys/vm/zone_reclaim_mode; apt-mark showhold | grep flowstone") == 3 * ["0flowstone\n"]
        fleet.each("grep -q User:nodes /var/lib/flowstone/audit/*")

    def test_the_cluster_is_monitored_and_ready(self, fleet):
        manual.monitor(fleet.hosts, 3)
        # The inventory has combined nodes, and no retention.bytes.
        assert manual.warnings(fleet.hosts, 2) == {"retention", "roles"}
        assert "not authorized" in fleet.run("! flowstone --command-config secrets/clients/shop.properties topics create other").lower()

    def test_a_second_run_changes_nothing(self, fleet):
        assert fleet.play("install") == fleet.play("install --check") == set()

    def test_mistakes_are_refused_before_any_change(self, fleet):
        assert "whose id is not in" in fleet.refusal("install -e flowstone_secrets_dir=elsewhere")
        assert "leave --limit out" in fleet.refusal(f"install --limit {name(1)}")
        assert "Keep these directories" in fleet.refusal("""install -e '{"flowstone_log_dirs": ["/var/lib/flowstone/other"]}'""")
        assert "cannot resolve n1.invalid" in fleet.refusal("install -e 'flowstone_host={{inventory_hostname_short}}.invalid'")
        assert "did you mean log.retention.ms" in fleet.refusal("""configure -e '{"flowstone_host_config": {"log.retenton.ms": 1}}'""")
        assert "would lose log.retention.hours=72" in fleet.refusal("""configure -e '{"flowstone_config": {"flowstone.cpus": 0}}'""")

    def test_a_second_run_is_refused_while_the_first_runs(self, fleet):
        plays = "[{import_playbook: flowstone.cluster.upgrade}, {hosts: localhost, gather_facts: false, tasks: [wait_for: {path: /run/go}]}]"
        first = f"{ANSIBLE}/ansible-playbook -i inventory.yml --limit {name(3)},localhost slow.yml"
        # The processes that release the leases outlive the playbook.
        fleet.run(f"echo '{plays}' >slow.yml; systemd-run --same-dir --setenv=LANG=C.UTF-8 --property=KillMode=process {first}")
        until(lambda: fleet.each("cat /run/flowstone-playbook", [3]) != [""])
        assert "runs on this cluster" in fleet.refusal("configure")
        fleet.run("touch /run/go")
        until(lambda: fleet.each("cat /run/flowstone-playbook") == 3 * [""])

    def test_a_changed_password_is_applied_and_an_old_one_returns_only_on_request(self, fleet):
        fleet.run(r"""cp -a secrets old; printf '\357\273\277a\\b"\303\244 $c\r\n' >secrets/clients/shop.password""")
        assert "Set the new and the changed passwords" in fleet.play("configure")
        fleet.run("flowstone --command-config secrets/clients/shop.properties topics list")
        fleet.run("if flowstone --command-config old/clients/shop.properties topics list; then exit 1; fi")
        fleet.run("cp old/clients/* secrets/clients")
        assert "has another password for shop" in fleet.refusal("configure")
        fleet.play("configure -e flowstone_confirm=yes")
        fleet.run("flowstone --command-config old/clients/shop.properties topics list")

    def test_removed_access_and_a_raised_minimum_are_taken_back_only_on_request(self, fleet):
        inventory, acls = fleet.inventory, fleet.ask("acls list")
        fleet.write(inventory.replace("flowstone_users:\n", f"flowstone_users:\n{BILLING}"))
        fleet.play("configure")
        fleet.ask("configs set --brokers min.insync.replicas=3")
        fleet.write(inventory)
        said = fleet.refusal("configure")
        for question in ("no longer has billing", "Allow Read on Group billing for User:billing", "min.insync.replicas=3, which would be lowered to 2"):
            assert question in said
        fleet.play("configure -e flowstone_confirm=yes")
        assert (fleet.ask("acls list"), [it for it in fleet.ask("users list") if it["user"] == "billing"]) == (acls, [])
        assert fleet.ask("configs describe --brokers min.insync.replicas")[0]["value"] == "2"
        assert fleet.play("configure") == set()

    def test_a_changed_key_restarts_each_node_once(self, fleet):
        fleet.write(fleet.inventory + "      log.retention.bytes: 1000000\n      flowstone.metrics.password: hunter2\n      min.insync.replicas: 2\n")
        before = fleet.each(PROCESS)
        assert fleet.play("configure --check") == {"Write the configuration", "Start or restart the service"}
        assert fleet.each(PROCESS) == before
        with fleet.load("configure"):
            fleet.kill("configure", "Write the configuration")
            fleet.kill("configure", "Start or restart the service")
            fleet.play("configure")
        assert fleet.each("journalctl -u flowstone | grep -c 'Stopped flowstone'") == 3 * ["1\n"]
        assert {fleet.ask(f"configs describe --all --broker {number} log.retention.bytes")[0]["value"] for number in (1, 2, 3)} == {"1000000"}

    def test_no_node_restarts_while_another_is_unresponsive(self, fleet):
        before = fleet.each(PROCESS)
        fleet.each("systemctl service-watchdogs no; systemctl kill --signal=STOP flowstone", [3])
        try:
            said = fleet.refusal("""configure -e '{"flowstone_host_config": {"num.partitions": 5}, "flowstone_wait": "1s"}'""")
        finally:
            fleet.each("systemctl kill --signal=CONT flowstone", [3])
        assert "node 1 cannot stop safely" in said
        assert fleet.each(PROCESS, [1, 2]) == before[:2]
        fleet.ask("cluster health --wait 2m")

    def test_certificates_and_their_ca_are_renewed_without_a_restart(self, fleet):
        old_secrets, before = fleet.secrets(), fleet.each(PROCESS)
        with fleet.load("renew_certificates"):
            fleet.kill("renew_certificates", "Copy the certificate")
            fleet.play("renew_certificates")
        fleet.run("/usr/share/flowstone/create-secrets next any; cp next/ca.key secrets; cat next/ca.pem secrets/ca.pem >both; mv both secrets/ca.pem")
        fleet.play("renew_certificates")
        fleet.run("for n in 1 2 3; do openssl s_client -connect n$n.example.com:9092 -CAfile next/ca.pem -verify_return_error </dev/null; done")
        assert fleet.each(PROCESS) == before
        assert [it for it in old_secrets if it in fleet.said] == []
        assert "would get an older node.pem" in fleet.refusal("configure -e flowstone_secrets_dir=old")

    def test_brokers_replicate_over_a_second_listener(self, fleet):
        host = address(0).removesuffix("0") + "{{ flowstone_node_id }}"
        fleet.write(fleet.inventory + f"    flowstone_listeners: [{{name: replication, port: 9094, host: '{host}'}}]\n")
        switch = "    flowstone_host_config: {inter.broker.listener.name: REPLICATION}\n"
        with fleet.load("a second listener"):
            fleet.play("configure")
            fleet.write(fleet.inventory + switch)
            fleet.play("configure")
        assert fleet.each("ss -Htn state established dport 9094 | grep -q . && ! ss -Htn state established dport 9092 | grep .") == 3 * [""]

    def test_a_node_is_added_from_a_repository_and_another_is_removed(self, fleet):
        deb = fleet.hosts.servers[4].copy_in(packages(VERSION)["flowstone.deb"])
        fleet.each(f"mkdir /srv/debs; cd /srv/debs; mv {deb} .; dpkg-scanpackages . >Packages", [4])
        fleet.each("echo 'deb [trusted=yes] file:/srv/debs ./' >/etc/apt/sources.list", [4])
        fleet.add_host(4)
        with fleet.load("add_node"):
            fleet.play("add_node -e flowstone_package=flowstone")
        assert list(fleet.voters()) == [1, 2, 3, 4]
        assert "The quorum will have 4 voters" in fleet.said
        fleet.each("ls -d /var/lib/flowstone/data/orders-*", [4])

        with fleet.load("remove_node"):
            fleet.kill(f"remove_node -e flowstone_remove={name(1)}", "Move the replicas to other brokers")
            fleet.play(f"remove_node -e flowstone_remove={name(1)}")
        assert list(fleet.voters()) == [it["broker"] for it in fleet.ask("cluster brokers")] == [2, 3, 4]
        assert name(1) not in fleet.run("cat secrets/prometheus/targets.yml")
        assert fleet.play(f"remove_node -e flowstone_remove={name(1)}") == set()
        fleet.write(re.sub(f".*{name(1)}.*\n", "", fleet.inventory))

    def test_a_node_without_its_data_joins_only_on_request(self, fleet):
        before = fleet.voters()
        fleet.each("systemctl stop flowstone; rm -r /var/lib/flowstone/data", [2])
        assert "had data, and is empty" in fleet.refusal("install")
        assert "The quorum is lost" in fleet.refusal(f"install -e flowstone_lost={name(2)},{name(3)}")
        fleet.play(f"install -e flowstone_lost={name(2)}")
        assert [number for number, directory in fleet.voters().items() if directory != before[number]] == [2]

    def test_no_second_cluster_is_founded_with_the_same_secrets(self, fleet):
        fleet.each("rm -r /var/lib/flowstone/data", [1])
        fleet.write(re.sub(".*flowstone_node_id.*\n", "", fleet.inventory))
        fleet.add_host(1)
        assert "was founded before" in fleet.refusal("install")
        # An installation by hand records no directories.
        fleet.run("rm secrets/*.formatted")
        assert "Only the playbook install founds a cluster" in fleet.refusal("add_node")
        assert f"is also for {name(2)}" in fleet.refusal("install")

    def test_no_secret_was_printed_or_logged(self, fleet):
        said = fleet.said + "".join(fleet.each("journalctl", [1, 2, 3, 4]))
        assert [it for it in [*fleet.secrets(), "hunter2"] if it in said] == []


@pytest.mark.whole
@needs_hosts
class TestTheRepairsOfACluster:
    """Each test continues with the cluster of the one before."""

    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, tmp_path_factory):
        with Hosts(tmp_path_factory.mktemp("hosts"), 4) as hosts:
            fleet = Fleet(hosts)
            fleet.write(re.sub(".*flowstone_node_id: [23].*\n", "", fleet.inventory) + "    flowstone_wait: 3m\n")
            yield fleet

    @staticmethod
    def lose_host(fleet, number):
        """Ansible keeps its connections open, so they must end too."""
        fleet.run('for socket in /root/.ansible/cp/*; do ssh -O exit -S "$socket" any || true; done')
        fleet.each("systemctl stop flowstone login", [number])

    def test_a_single_node_grows_with_its_own_super_users(self, fleet):
        fleet.play("install")
        manual.connect(fleet.hosts)
        fleet.add_host(2, ", flowstone_log_dirs: [/var/lib/flowstone/data, /var/lib/flowstone/second]")
        fleet.add_host(3)
        fleet.write(fleet.inventory.replace("hours: 72\n", "hours: 72\n      super.users: User:alice\n"))
        fleet.run("echo nodes2=$(openssl rand -hex 24) >>secrets/users.properties")
        fleet.play("add_node")
        assert fleet.each("grep ^super.users /etc/flowstone/server.properties") == 3 * ["super.users=User:nodes;User:nodes2;User:admin;User:alice\n"]
        assert fleet.ask("configs describe --brokers min.insync.replicas")[0]["value"] == "2"
        assert "partitions move orders --replication-factor 3" in fleet.said
        assert fleet.run("cat secrets/clients/admin.password").strip() not in "".join(fleet.each("cat /etc/flowstone/*"))
        fleet.run(f"echo more | {ADMIN} produce orders; {ADMIN} partitions move orders --replication-factor 3 --yes --wait; {ADMIN} cluster health --wait 3m")

    def test_a_running_node_restarts_after_it_has_lost_its_second_directory(self, fleet):
        before = fleet.each(PROCESS)
        fleet.each("find /var/lib/flowstone/second -mindepth 1 -delete", [2])
        fleet.play(f"install -e flowstone_lost={name(2)}")
        assert [old != new for old, new in zip(before, fleet.each(PROCESS), strict=True)] == [False, True, False]

    def test_certificates_are_renewed_beside_a_dead_host(self, fleet):
        before = fleet.each("cksum /etc/flowstone/node.pem")
        self.lose_host(fleet, 3)
        assert f"{name(3)} is unreachable, and keeps its old certificate" in fleet.failure("renew_certificates")
        assert [old != new for old, new in zip(before, fleet.each("cksum /etc/flowstone/node.pem"), strict=True)] == [True, True, False]

    def test_a_user_is_added_beside_a_dead_host(self, fleet):
        fleet.write(fleet.inventory.replace("flowstone_users:\n", f"flowstone_users:\n{BILLING}"))
        said = fleet.failure("configure")
        assert f"{name(3)} is unreachable, and keeps its old state" in said
        fleet.run("flowstone --command-config secrets/clients/billing.properties consume orders --from beginning --exit | grep -x hello")

    def test_a_key_that_prevents_the_start_stops_one_node_until_it_is_removed(self, fleet):
        before = fleet.each(PROCESS, [2])
        fleet.each("systemctl stop flowstone", [1])
        assert "CPU 60000" in fleet.failure("""configure -e '{"flowstone_host_config": {"flowstone.cpus": 60000}}'""").split("flowstone.service has stopped")[1]
        assert f"{name(3)} is unreachable" in fleet.failure("configure")
        assert fleet.each("systemctl is-active flowstone", [1]) + fleet.each(PROCESS, [2]) == ["active\n", *before]

    def test_an_inventory_and_secrets_that_contradict_the_cluster_are_refused(self, fleet):
        right = fleet.inventory
        fleet.run("cp -a secrets right; rm secrets/clients/shop.password; sed -i s/^nodes=/nodes=x/ secrets/users.properties")
        fleet.write(right.replace(f"{name(3)}: {{flowstone_node_id: 3", f"{name(4)}: {{flowstone_node_id: 4").replace("id: 1,", "id: 1, flowstone_host: n1,"))
        try:
            said = fleet.refusal("add_node -e flowstone_node_user=nodes3")
        finally:
            fleet.run("rm -r secrets; mv right secrets")
            fleet.write(right)
        reasons = next(line for line in said.splitlines() if '"msg": "The id, the roles and the flowstone_host' in line)
        for reason in ("lacks node 3", "shop.password, but that file is missing", "logs in with a password that is not in", "Add nodes3 to"):
            assert reason in reasons

    def test_a_new_host_takes_the_id_of_the_dead_one_and_the_nodes_change_their_password(self, fleet):
        before = fleet.voters()
        fleet.write(fleet.inventory.replace(name(3), name(4)) + "    flowstone_node_user: nodes2\n")
        fleet.play(f"install -e flowstone_lost={name(4)}")
        assert {number: directory != before[number] for number, directory in fleet.voters().items()} == {1: False, 2: False, 3: True}
        fleet.each("grep 'username=.nodes2.*:nodes2}' /etc/flowstone/server.properties; ls -d /var/lib/flowstone/*/orders-*", [1, 2, 4])
        fleet.run(f"{ADMIN} users delete nodes --yes; {ADMIN} consume orders --from beginning --exit | grep -x hello")

    def test_a_dead_host_is_removed(self, fleet):
        fleet.run(f"{ADMIN} partitions move orders --replication-factor 2 --yes --wait")
        self.lose_host(fleet, 4)
        fleet.play(f"remove_node -e flowstone_remove={name(4)}")
        assert f"{name(4)} is unreachable, and still has its certificate" in fleet.said
        assert list(fleet.voters()) == [it["broker"] for it in fleet.ask("cluster brokers")] == [1, 2]
        fleet.run(f"test ! -e secrets/node-3.formatted; ! grep {name(4)} secrets/prometheus/targets.yml secrets/clients/*")

    def test_an_upgrade_starts_no_stopped_node_and_refuses_instances(self, fleet):
        fleet.each("systemctl disable --now flowstone", [1])
        unit = "flowstone@other.service"
        fleet.each(f"printf '[Service]\\nExecStart=sleep infinity\\n' >/run/systemd/system/{unit}; systemctl daemon-reload; systemctl start {unit}", [2])
        assert '"msg": "The host runs flowstone@NAME' in fleet.refusal("upgrade")
        assert fleet.each("systemctl is-active flowstone || systemctl is-enabled flowstone || true", [1]) == ["inactive\ndisabled\n"]

    def test_no_secret_was_printed(self, fleet):
        assert [it for it in fleet.secrets() if it in fleet.said] == []


@pytest.mark.whole
@needs_hosts
class TestAClusterThatWasMadeByHand:
    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, tmp_path_factory):
        with Hosts(tmp_path_factory.mktemp("hosts"), 2) as hosts:
            yield Fleet(hosts)

    def test_it_keeps_its_files_and_gets_a_broker_and_a_user(self, fleet):
        fleet.run(f"/usr/share/flowstone/create-secrets secrets {name(1)}\n" + block("scp "))
        steps = manual.of_host(1, block("process.roles") + block("--scram-users"))
        fleet.run(over_ssh(1, re.sub(",n[23].example.com:9093", "", steps)) + "\n" + block("users set admin"))
        before = fleet.each("cat /etc/flowstone/server.properties", [1])[0]

        fleet.write(re.sub(".*flowstone_node_id.*\n", "", fleet.inventory))
        fleet.add_host(2)
        assert "Only the playbook install founds a cluster" in fleet.refusal("add_node")
        fleet.write(fleet.inventory.replace("  vars:", f"    {name(1)}:\n  vars:"))
        fleet.play("add_node")
        assert ([it["broker"] for it in fleet.ask("cluster brokers")], list(fleet.voters())) == ([1, 2], [1])
        assert fleet.each("cat /etc/flowstone/server.properties", [1]) == [f"{before}\nlog.retention.hours=72\n"]
        fleet.run("flowstone --command-config secrets/clients/shop.properties topics list")
        assert fleet.play("configure") == set()

    def test_a_changed_password_of_the_metrics_is_applied(self, fleet):
        fleet.each("echo other=1 >>/etc/flowstone/secrets.properties", [1])
        fleet.run("echo hunter2 >secrets/prometheus/password")
        fleet.play("configure")
        assert fleet.each("cat /etc/flowstone/secrets.properties", [1, 2]) == ["metrics=hunter2\nother=1\n", "metrics=hunter2\n"]
        manual.monitor(fleet.hosts, 2)
        assert "hunter2" not in fleet.said


@pytest.mark.whole
@needs_hosts
@pytest.mark.skipif(not shutil.which("mmdebstrap"), reason="needs mmdebstrap")
def test_a_node_is_installed_on_debian_13_with_the_ansible_of_that_system(tmp_path):
    with Hosts(tmp_path, 1, system=debian("trixie")) as hosts:
        fleet = Fleet(hosts)
        fleet.write(re.sub(".*flowstone_node_id: [23].*\n", "", fleet.inventory))
        fleet.play("install")
        manual.connect(hosts)
        assert fleet.each("cut -d . -f 1 /etc/debian_version", [1]) == ["13\n"]
        assert fleet.play("install") == set()


@pytest.mark.whole
@needs_hosts
@pytest.mark.skipif(not shutil.which("dnf"), reason="needs dnf")
def test_a_dedicated_controller_and_a_broker_are_installed_from_the_rpm(tmp_path):
    """With Debian's dnf. A package without files tells it that the libraries are there."""
    rpm = packages(VERSION)["flowstone.rpm"]
    needs = subprocess.check_output(["rpm", "-qp", "--requires", rpm], text=True).splitlines()
    provides = "".join(f"Provides: {it}\n" for it in needs if not it.startswith(("rpmlib", "config")))
    (spec := tmp_path / "system.spec").write_text(f"Name: system\nVersion: 1\nRelease: 1\nSummary: -\nLicense: -\n{provides}%description\n%files\n")
    subprocess.run(["rpmbuild", "--quiet", "-bb", f"--define=_topdir {tmp_path}", f"--define=_dbpath {tmp_path}/db", spec], check=True)
    with Hosts(tmp_path, 2) as hosts:
        for server in hosts.servers.values():
            server.run(f"rpm --force-debian -i {server.copy_in(next(tmp_path.glob('RPMS/*/*.rpm')))}")
        fleet = Fleet(hosts)
        fleet.write(re.sub(".*flowstone_node_id.*\n", "", fleet.inventory).replace(packages(VERSION)["flowstone.deb"].name, str(rpm)))
        fleet.options += """ -e '{"ansible_facts": {"pkg_mgr": "dnf"}, "ansible_python_interpreter": "/usr/bin/python3"}'"""
        fleet.add_host(1, ", flowstone_roles: [controller]")
        fleet.add_host(2, ", flowstone_roles: [broker]")
        assert "Install the rpm" in fleet.play("install")
        manual.connect(hosts)

        before = fleet.each(PROCESS, [1, 2])
        fleet.write(fleet.inventory.replace(str(rpm), str(packages(AFTER_ALL_RELEASES)["flowstone.rpm"])).replace("hours: 72", "hours: 48"))
        assert "Install the rpm" in fleet.play("upgrade")
        assert "Start or restart the service" in fleet.play("configure")
        assert "Wait until the node serves the certificate" in fleet.play("renew_certificates")
        assert set(fleet.each(PROCESS, [1, 2])).isdisjoint(before)
        assert fleet.play("upgrade") == set()
