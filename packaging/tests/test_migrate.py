"""The playbooks on a cluster of Apache Kafka: under systemd, as its own user, with JKS keystores, a JAAS file, SCRAM and ACLs."""

import re
import shlex
from itertools import pairwise

import pytest
from fleet import ADMIN, Fleet
from folders import REPO
from manual import needs_hosts, over_ssh
from observed import until
from quick_build import AFTER_ALL_RELEASES, BUILD, packages
from ssh_hosts import Hosts, name

LIBS = BUILD / "clients/kafka/libs"
GAP_SECONDS_MAX = 5
# While Kafka coordinates the transactions, only this setting ends librdkafka's wait for a lost group coordinator (docs/clients.md).
CLIENT = "transactional_client.py connections.max.idle.ms=1000"
JAVA = "/usr/bin/java -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog4j2.configurationFile=/etc/kafka/log4j2.properties -cp '/opt/kafka/libs/*'"
UNIT = f"""
[Service]
User=kafka
Environment=STORE_PASSWORD=hunter2
ExecStart={JAVA} -Djava.security.auth.login.config=/etc/kafka/jaas.conf kafka.Kafka /etc/kafka/server.properties
Restart=on-failure
[Install]
WantedBy=multi-user.target
"""
PROPERTIES = r"""
# Kafka's own file.
node.id=NUMBER
process.roles=broker,controller
controller.quorum.voters=1@n1.example.com:9093,\
  2@n2.example.com:9093,3@n3.example.com:9093
listeners=CLIENTS://:9092,QUORUM://:9093
advertised.listeners=CLIENTS://nNUMBER.example.com:9092
listener.security.protocol.map=CLIENTS:SASL_SSL,QUORUM:SSL
controller.listener.names=QUORUM
inter.broker.listener.name=CLIENTS
log.dirs=/data/kafka
config.providers=env
config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
ssl.keystore.location=/etc/kafka/keystore.jks
ssl.keystore.password=${env:STORE_PASSWORD}
ssl.truststore.location=/etc/kafka/truststore.jks
ssl.truststore.password=hunter2
listener.name.quorum.ssl.client.auth=required
listener.name.quorum.ssl.principal.mapping.rules=RULE:^CN=n.*$/broker/
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:broker;User:admin
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
log.retention.hours=24
log.cleaner.dedupe.buffer.size=2097152
num.io.threads=4
"""
# These lines follow PROPERTIES, and replace some of its keys.
AS_BROKER = "node.id=1NUMBER\nprocess.roles=broker\nlisteners=CLIENTS://:9092\n"
AS_CONTROLLER = "process.roles=controller\nlisteners=QUORUM://:9093\nadvertised.listeners=QUORUM://nNUMBER.example.com:9093\nlog.dirs=/data/controller\n"
WITHOUT_SECURITY = """controller.listener.names=C
listener.security.protocol.map=C:PLAINTEXT,PLAINTEXT:PLAINTEXT
controller.quorum.bootstrap.servers=n1.example.com:19093,n2.example.com:19093,n3.example.com:19093
log.dirs=/data/kafka
log.cleaner.dedupe.buffer.size=2097152
"""
JAAS = 'KafkaServer { org.apache.kafka.common.security.scram.ScramLoginModule required username="broker" password="hunter2"; };'
KEYTOOL = "keytool -J-XX:TieredStopAtLevel=1 -noprompt -storetype JKS -storepass hunter2"
RUNS = "systemctl is-active kafka flowstone | xargs"
ON_KAFKA, ON_FLOWSTONE = "active inactive\n", "inactive active\n"
FILES = "find /etc/kafka /etc/flowstone /etc/systemd/system -type f -exec cksum {} + 2>/dev/null | sort -k 3"
JOURNAL = "flowstone log dump --json /data/kafka/flowstone-journal-* || true"
# A switch has this file open. It goes on without its playbook, unless it is killed too.
KILL_THE_SWITCH = "fuser --kill /run/flowstone-switch; rm /run/held"
END_WHEN_A_RUN_WAITS = "systemd-run sh -c 'until lslocks | grep WRITE[*].*/run/flowstone-switch; do sleep 0.5; done; rm /run/held'"
KAFKA_PROCESS = "systemctl show --value -p InvocationID kafka"

pytestmark = [pytest.mark.whole, pytest.mark.timeout(1800), needs_hosts, pytest.mark.skipif(not LIBS.exists(), reason="needs Kafka's jars")]


def install_kafka(fleet, number, keys, options):
    """Formats a node with these options. The files in the home of the host's login are for Kafka."""
    fleet.run(f"scp {REPO}/tools/testing/clients/kafka/broker-log4j2.properties {name(number)}:log4j2.properties")
    script = f"""useradd --system kafka; install -d -o kafka -m 700 /data/kafka /etc/kafka; cd /etc/kafka; mv ~ops/* .
        echo {shlex.quote(keys)} >server.properties; echo {shlex.quote(JAAS)} >jaas.conf
        chown kafka: *; chmod 600 *; echo {shlex.quote(UNIT)} >/etc/systemd/system/kafka.service
        STORE_PASSWORD=hunter2 setpriv --reuid kafka --regid kafka --clear-groups \
          {JAVA} kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qg -c server.properties {options}"""
    fleet.run(over_ssh(number, "sudo bash -e") + f" <<<{shlex.quote(script)}")


def install_controller(fleet, number, keys, options):
    """The same for a second service beside that of install_kafka."""
    unit = UNIT.replace("server.properties", "controller.properties")
    script = f"""install -d -o kafka -m 700 /data/controller; cd /etc/kafka
        echo {shlex.quote(keys)} >controller.properties; chown kafka: *; echo {shlex.quote(unit)} >/etc/systemd/system/kafka-controller.service
        STORE_PASSWORD=hunter2 setpriv --reuid kafka --regid kafka --clear-groups \
          {JAVA} kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qg -c controller.properties {options}"""
    fleet.run(over_ssh(number, "sudo bash -e") + f" <<<{shlex.quote(script)}")


def start_kafka(fleet, *, has_two_services=False):
    """create-secrets only stands in for the company's CA. The inventory does not name its directory."""
    fleet.run(f"/usr/share/flowstone/create-secrets --user shop --bootstrap {name(1)}:9092,{name(2)}:9092 secrets {' '.join(map(name, range(1, 5)))}")
    fleet.run(f"{KEYTOOL} -importcert -file secrets/ca.pem -keystore truststore.jks")
    for number in (1, 2, 3):
        fleet.run(f"openssl pkcs12 -export -in secrets/hosts/{name(number)}/node.pem -passout pass:hunter2 -out store.p12")
        fleet.run(f"{KEYTOOL} -importkeystore -srckeystore store.p12 -srcstorepass hunter2 -destkeystore n{number}.jks")
    admin = fleet.run("cat secrets/clients/admin.password").strip()
    users = f"-S 'SCRAM-SHA-512=[name=broker,password=hunter2]' -S 'SCRAM-SHA-512=[name=admin,password={admin}]'"
    for number in (1, 2, 3):
        fleet.run(f"scp n{number}.jks {name(number)}:keystore.jks; scp truststore.jks {name(number)}:")
        install_kafka(fleet, number, (PROPERTIES + (AS_BROKER if has_two_services else "")).replace("NUMBER", str(number)), users)
        if has_two_services:
            install_controller(fleet, number, (PROPERTIES + AS_CONTROLLER).replace("NUMBER", str(number)), users)
    fleet.each(f"systemctl enable --now kafka {'kafka-controller' if has_two_services else ''}")
    until(lambda: "healthy" in fleet.run(f"{ADMIN} cluster health --wait 1m >/dev/null 2>&1 && {ADMIN} topics list && echo healthy || true"))
    fleet.run(f"""until [ $({ADMIN} cluster brokers --json | grep -o '"fenced": *false' | wc -l) = 3 ]; do sleep 1; done
        {ADMIN} users set shop <secrets/clients/shop.password
        for topic in orders copies; do {ADMIN} topics create $topic --partitions 6; done
        for resource in '--topic orders' '--topic copies' '--group shop' '--transactional-id shop'; do
          {ADMIN} acls add --principal User:shop --operation All $resource
        done""")


def kill_in_the_switch(fleet, playbook, number, unit, hook):
    """Kills a playbook while the node's switch waits in this hook of a service. The hook ends when /run/held is removed."""
    folder = f"/run/systemd/system/{unit}.service.d"
    keys = f"[Service]\n{hook}=+sh -c 'mv /run/once /run/held; while [ -e /run/held ]; do sleep 0.2; done'"
    fleet.each(f"touch /run/once; mkdir -p {folder}; echo {shlex.quote(keys)} >{folder}/hold.conf; systemctl daemon-reload", [number])
    fleet.kill_when(playbook, number, "until [ -e /run/held ]; do sleep 0.2; done")


def new_fleet(folder, count=4, libs=LIBS, example=0):
    """The hosts, and an inventory of docs/migration.md."""
    with Hosts(folder, count, [f"--bind-ro={libs}:/opt/kafka/libs"]) as hosts:
        fleet = Fleet(hosts)
        fleet.write(re.findall("```yaml\n(.*?)```", (REPO / "docs/migration.md").read_text(), re.S)[example])
        yield fleet


class TestASecuredCluster:
    """Each test continues with the cluster of the one before."""

    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, tmp_path_factory):
        yield from new_fleet(tmp_path_factory.mktemp("hosts"))

    def test_kafka_runs(self, fleet):
        start_kafka(fleet)
        assert fleet.each(RUNS) == 3 * [ON_KAFKA]

    def test_a_check_reports_what_would_stop_working_and_changes_nothing(self, fleet):
        state = f"{FILES}; {KAFKA_PROCESS}; ls /var/cache /data/kafka; dpkg -l flowstone 2>&1 || true"
        before = fleet.each(state)
        keys = '{"create.topic.policy.class.name": "a.Policy", "metric.reporters": "a.Reporter"}'
        said = fleet.refusal(f"""migrate --check -e '{{"flowstone_config": {keys}}}'""")
        for finding in ("wrong, keys: /etc/kafka/server.properties", "warning, plugins: metric.reporters=a.Reporter", "ok, old clients", "ok, dynamic configs"):
            assert said.count(finding) >= 3, finding
        assert said.count("warning, monitoring: JMX ends") >= 3
        assert "ok, version: the node supports metadata.version 4.3-IV0" in said
        assert re.search(r"flush time: /data/kafka: [\d.]+ ms", said)
        assert fleet.each(state) == before
        assert "Run migrate first" in fleet.refusal("configure")

    def test_a_killed_preparation_leaves_kafka_alone(self, fleet):
        before = fleet.each(KAFKA_PROCESS)
        for task in ("Copy the package", "Install the deb", "Tune the host", "Copy Kafka's keys, and let only one of the two services start"):
            fleet.kill("migrate", task)
        assert fleet.each(KAFKA_PROCESS) == before

    def test_a_node_that_does_not_come_up_is_put_back(self, fleet):
        before = fleet.each(KAFKA_PROCESS)
        with fleet.load("a failed migration", CLIENT):
            said = fleet.failure("""migrate -e '{"flowstone_config": {"flowstone.cpus": 60000}}'""")
        assert re.search("flowstone.service has stopped.*CPU 60000.*The node runs Kafka again", said)
        assert fleet.each(f"systemctl start flowstone; {RUNS}") == 3 * [ON_KAFKA]
        assert sum(old != new for old, new in zip(before, fleet.each(KAFKA_PROCESS), strict=True)) == 1

    def test_one_command_migrates_the_cluster_under_load_with_a_new_package(self, fleet):
        acls = fleet.ask("acls list")
        fleet.write(re.sub(r"\S+\.deb", str(packages(AFTER_ALL_RELEASES)["flowstone.deb"]), fleet.inventory))
        with fleet.load("migrate", CLIENT):
            fleet.play("migrate")
        # A boot starts both services.
        assert fleet.each(f"systemctl start kafka; {RUNS}") == 3 * [ON_FLOWSTONE]
        assert fleet.each("stat -c %U /proc/$(pidof flowstoned); find /data/kafka ! -user kafka") == 3 * ["kafka\n"]
        assert fleet.each("dpkg-query --show --showformat '${Version} ${Status}' flowstone") == 3 * [f"{AFTER_ALL_RELEASES}-1 hold ok installed"]
        assert fleet.ask("acls list") == acls
        assert fleet.play("migrate") == set()

    def test_a_node_keeps_its_keystore_and_the_password_until_its_turn(self, fleet):
        before = fleet.inventory
        for number in (1, 2, 3, 4):
            fleet.run(f"openssl pkcs12 -export -in secrets/hosts/{name(number)}/node.pem -passout pass:hunter2-new -out {name(number)}.p12")
        keystores = "cksum </etc/kafka/keystore.jks"
        old = fleet.each(keystores)
        fleet.write(before + "    flowstone_files: {/etc/kafka/keystore.jks: '{{ inventory_hostname }}.p12'}\n")
        assert "ssl.keystore.location: the password is wrong" in fleet.failure("configure").split("Refuse an invalid configuration")[1]
        assert fleet.each(keystores) == old

        fleet.write(fleet.inventory + "    flowstone_host_config: {ssl.keystore.type: PKCS12, ssl.keystore.password: hunter2-new}\n")
        fleet.kill("configure", "Replace flowstone_files together with the keys")
        assert fleet.each(keystores, [2, 3]) == old[1:]
        fleet.play("configure")
        assert fleet.each(keystores) == [fleet.run(f"cksum <{name(number)}.p12") for number in (1, 2, 3)]
        assert fleet.each("cat /etc/kafka/keystore.jks.* | cksum") == old
        assert fleet.each("journalctl -u flowstone --since @$(stat -c %Y /etc/kafka/keystore.jks) | grep -c 'Stopped flowstone'") == 3 * ["1\n"]
        assert "hunter2" not in fleet.said
        fleet.write(before)

    def test_the_migrated_cluster_is_changed_grown_and_shrunk(self, fleet):
        fleet.write(fleet.inventory + "    flowstone_config: {log.retention.hours: 8760, flowstone.undelete.ms: 1000}\n")
        with fleet.load("configure", CLIENT):
            fleet.play("configure")
        assert {fleet.ask(f"configs describe --all --broker {number} log.retention.hours")[0]["value"] for number in (1, 2, 3)} == {"8760"}
        three = fleet.inventory
        fleet.add_host(4)
        assert "needs its own /etc/kafka/keystore.jks" in fleet.refusal("add_node")
        fleet.write(three)
        fleet.add_host(4, ", flowstone_files: {/etc/kafka/keystore.jks: n4.example.com.p12}")
        with fleet.load("add_node and remove_node", CLIENT):
            fleet.play("add_node")
            fleet.each("ls -d /data/kafka/*-[0-5]", [4])
            assert "Run remove_node for the host first" in fleet.refusal("migrate_back")
            fleet.play(f"remove_node -e flowstone_remove={name(4)}")
        assert [it["broker"] for it in fleet.ask("cluster brokers")] == [1, 2, 3]
        fleet.write(three)
        assert fleet.play("configure") == set()
        assert fleet.play("upgrade") == set()

    def test_kafka_does_not_start_beside_a_journal(self, fleet):
        with fleet.load("a kill", CLIENT):
            until(lambda: "frame_position" in fleet.each(JOURNAL, [1])[0])
            fleet.each("echo flowstone.cpus=60000 >>/etc/flowstone/server.properties; systemctl kill --signal=KILL flowstone", [1])
        del fleet.gaps["a kill"]
        assert "Kafka was not started, because it cannot read the records in /data/kafka/flowstone-journal-" in fleet.failure("migrate_back")
        assert fleet.each("systemctl stop flowstone; mv /etc/flowstone/replaces-kafka /run; systemctl start kafka; " + RUNS, [1]) == ["inactive inactive\n"]
        fleet.each("mv /run/replaces-kafka /etc/flowstone; sed -i /flowstone.cpus/d /etc/flowstone/server.properties", [1])

    def test_all_nodes_go_back_with_their_present_keys(self, fleet):
        with fleet.load("migrate_back", CLIENT):
            fleet.play("migrate_back")
        assert fleet.each(f"systemctl start flowstone; {RUNS}") == 3 * [ON_KAFKA]
        assert fleet.each("grep -e ^log.retention -e flowstone /etc/kafka/server.properties") == 3 * ["log.retention.hours=8760\n"]
        assert fleet.ask("configs describe --all --broker 1 log.retention.hours")[0]["value"] == "8760"

    def test_a_migration_stops_after_one_node_and_goes_on_after_each_kill(self, fleet):
        only, identity = f"migrate -e flowstone_only={name(2)}", ("cluster id", "acls list", "users list")
        before = [fleet.ask(it) for it in identity]
        fleet.each("touch /data/kafka/flowstone-journal-0", [2])
        assert "a replay would overwrite Kafka's records" in fleet.refusal(only)
        fleet.each("rm /data/kafka/flowstone-journal-0", [2])
        with fleet.load("a second migration", CLIENT):
            kill_in_the_switch(fleet, only, 2, "kafka", "ExecStopPost")
            fleet.each(f"{KILL_THE_SWITCH}; systemctl stop kafka; test ! -e /etc/flowstone/replaces-kafka; ! pidof java flowstoned", [2])
            kill_in_the_switch(fleet, only, 2, "flowstone", "ExecStartPre")
            fleet.each(f"{KILL_THE_SWITCH}; test ! -s /etc/flowstone/replaces-kafka", [2])
            assert fleet.play(only) == {"Switch the node"}
            assert fleet.each(RUNS) == [ON_KAFKA, ON_FLOWSTONE, ON_KAFKA]

            fleet.kill("migrate", "Switch the node")
            last = fleet.each(RUNS).index(ON_KAFKA) + 1
            kill_in_the_switch(fleet, "migrate", last, "flowstone", "ExecStartPre")
            fleet.each(END_WHEN_A_RUN_WAITS, [last])
            assert fleet.play("migrate") == set()
        assert fleet.each(f"systemctl start kafka; {RUNS}") == 3 * [ON_FLOWSTONE]
        fleet.each("test -s /etc/flowstone/replaces-kafka; systemctl is-enabled flowstone")
        assert [fleet.ask(it) for it in identity] == before
        fleet.ask("cluster health")

    def test_a_journal_is_not_replayed_after_kafka_was_started_by_hand(self, fleet):
        with fleet.load("a kill", CLIENT):
            until(lambda: "frame_position" in fleet.each(JOURNAL, [1])[0])
            fleet.each("systemctl kill --signal=KILL flowstone; systemctl stop flowstone", [1])
        del fleet.gaps["a kill"]
        fleet.each("rm -r /etc/systemd/system/kafka.service.d; systemctl daemon-reload; systemctl start kafka", [1])
        # Kafka refuses the journal's marker, until somebody removes it.
        fleet.each("until journalctl -u kafka | grep -q flowstone-has-a-journal; do sleep 1; done; systemctl stop kafka", [1])
        fleet.each("rmdir /data/kafka/flowstone-has-a-journal-*; systemctl reset-failed kafka; systemctl start kafka", [1])
        fleet.run(f"until {ADMIN} -b {name(1)}:9092 cluster health --wait 10m; do sleep 1; done")
        said = fleet.each("systemctl stop kafka; systemctl start flowstone || journalctl -u flowstone --lines 10", [1])[0]
        assert "Apache Kafka has run in /data/kafka since Flowstone was killed" in said
        fleet.each("mv /data/kafka/flowstone-journal-* /root; systemctl restart flowstone", [1])
        fleet.ask("cluster health --wait 10m")

    def test_no_secret_was_printed_or_logged(self, fleet):
        said = fleet.said + "".join(fleet.each("journalctl", [1, 2, 3, 4]))
        assert [it for it in [*fleet.secrets(), "hunter2"] if it in said] == []

    def test_the_application_never_waited_long(self, fleet):
        assert max(fleet.gaps.values()) <= GAP_SECONDS_MAX, fleet.gaps


class TestDedicatedControllers:
    """Three controllers with a dynamic quorum and one broker, without security, and with other ports."""

    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, tmp_path_factory):
        yield from new_fleet(tmp_path_factory.mktemp("hosts"))

    def test_all_nodes_are_migrated_and_go_back(self, fleet):
        voters = ",".join(f"{number}@{name(number)}:19093:{number}EXY6aqzQY-32P5TStzaFg" for number in (1, 2, 3))
        for number in (1, 2, 3, 4):
            role, listener = ("broker", f"PLAINTEXT://{name(4)}:19092") if number == 4 else ("controller", f"C://{name(number)}:19093")
            keys = f"node.id={number}\nprocess.roles={role}\nlisteners={listener}\n{WITHOUT_SECURITY}"
            install_kafka(fleet, number, keys, "" if number == 4 else f"-I {voters}")
        fleet.each("systemctl enable --now kafka", (1, 2, 3, 4))
        command = f"flowstone -b {name(4)}:19092"
        fleet.run(f"{command} cluster health --wait 10m; {command} topics create orders; echo hello | {command} produce orders")
        fleet.write(fleet.inventory.replace("  vars:", f"    {name(4)}:\n  vars:"))
        for playbook, state in (("migrate", ON_FLOWSTONE), ("migrate_back", ON_KAFKA)):
            fleet.play(playbook)
            assert fleet.each(RUNS, (1, 2, 3, 4)) == 4 * [state]
            fleet.run(f"{command} cluster health --wait 2m; {command} consume orders --from beginning --exit | grep -x hello")


def start_java_transactions(fleet, libs):
    """Until the file `stop` exists, Java writes numbers to `ledger` and to the compacted topic `latest`, and aborts some."""
    fleet.ask("topics create ledger --partitions 1")
    fleet.ask("topics create latest --partitions 1 --config cleanup.policy=compact --config segment.ms=5000 --config min.cleanable.dirty.ratio=0.01")
    for resource in ("--topic ledger", "--topic latest", "--transactional-id copier"):
        fleet.ask(f"acls add --principal User:shop --operation All {resource}")
    source = REPO / "tools/testing/clients/kafka/transactions/SteadyTransactions.java"
    java = f"java -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp '{libs}/*' {source} {name(1)}:9092,{name(2)}:9092"
    script = f"(until [ -e stop ]; do sleep 1; done; echo) | {java} secrets/clients/shop.properties ledger latest >committed 2>java.log; echo $? >status"
    fleet.run(f"systemd-run --same-dir sh -c {shlex.quote(script.replace('$', '$$'))}")
    until(lambda: fleet.run("grep -s -x 1 committed || true"), lambda: fleet.run("cat java.log"))


def administer(fleet, topic):
    """A topic is created, its config is changed, and its replica is moved."""
    fleet.ask(f"topics create {topic} --partitions 1 --replication-factor 2")
    fleet.ask(f"configs set --topic {topic} retention.ms=7200000")
    fleet.run(f"{ADMIN} partitions move {topic} --replication-factor 3 --yes --wait; {ADMIN} cluster health --wait 2m")
    assert fleet.ask(f"configs describe --topic {topic} retention.ms")[0]["value"] == "7200000"
    assert [it["replication_factor"] for it in fleet.ask("topics list") if it["topic"] == topic] == [3]


class TestTwoServicesOfKafka39:
    """Three hosts, each with a broker and a controller of Kafka 3.9. Each test continues with the cluster of the one before."""

    LIBS = LIBS.with_name("libs-3.9")
    # Java has the transactional id shop.
    CLIENT = f"{CLIENT} transactional.id=copier"
    BROKERS = f"-e flowstone_only={name(1)},{name(2)},{name(3)}"
    STATES = "systemctl is-active kafka kafka-controller flowstone flowstone@controller | xargs"

    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, tmp_path_factory):
        yield from new_fleet(tmp_path_factory.mktemp("hosts"), 3, cls.LIBS, example=1)

    def test_kafka_runs(self, fleet):
        start_kafka(fleet, has_two_services=True)
        start_java_transactions(fleet, self.LIBS)
        fleet.write(fleet.inventory + "    flowstone_config: {flowstone.undelete.ms: 3600000}\n    flowstone_metrics_password: hunter2\n")

    def test_the_brokers_are_migrated_with_kafkas_defaults(self, fleet):
        with fleet.load("migrate the brokers", self.CLIENT):
            fleet.play(f"migrate {self.BROKERS}")
            administer(fleet, "under-kafka")
        assert fleet.each(self.STATES) == 3 * ["inactive active active inactive\n"]
        assert fleet.ask("configs describe --topic orders message.timestamp.after.max.ms")[0]["value"] == str(2**63 - 1)

    def test_the_controllers_follow_with_a_new_package_that_restarts_one_broker_at_a_time(self, fleet):
        fleet.write(re.sub(r"\S+\.deb", str(packages(AFTER_ALL_RELEASES)["flowstone.deb"]), fleet.inventory))
        with fleet.load("migrate the controllers", self.CLIENT):
            fleet.play("migrate")
            administer(fleet, "on-flowstone")
        assert fleet.each(self.STATES) == 3 * ["inactive inactive active active\n"]
        assert fleet.each("for node in $(pidof flowstoned); do readlink /proc/$node/exe; done") == 3 * [2 * "/usr/bin/flowstoned\n"]
        times = fleet.each("journalctl -u flowstone --output short-unix --grep '^(Stopping|Started) flowstone' | tail -n 2 | cut -d ' ' -f 1")
        restarts = sorted([float(time) for time in it.split()] for it in times)
        assert all(before[1] < after[0] for before, after in pairwise(restarts)), restarts

    def test_other_hosts_get_the_metrics_with_the_password(self, fleet):
        for port in (9644, 9645):
            curl = f"curl --silent --output /dev/null --write-out %{{http_code}} http://{name(1)}:{port}/metrics"
            assert [fleet.run(curl), fleet.run(f"{curl} --user prometheus:hunter2")] == ["401", "200"]

    def test_the_way_back_asks_first_and_keeps_the_configs_until_the_last_node(self, fleet):
        fleet.ask("configs set --topic copies flowstone.durability=written")
        fleet.ask("topics create gone")
        fleet.ask("topics delete gone --yes")
        assert "Deleted topics: gone" in fleet.refusal("migrate_back")
        with fleet.load("migrate_back of the brokers", self.CLIENT):
            assert "Remove the configs" not in fleet.play(f"migrate_back {self.BROKERS} -e flowstone_confirm=true")
            administer(fleet, "under-flowstone")
        assert fleet.each(self.STATES) == 3 * ["active inactive inactive active\n"]

    def test_the_way_back_leaves_no_config_of_flowstone(self, fleet):
        with fleet.load("migrate_back of the controllers", self.CLIENT):
            assert "Remove the configs" in fleet.play("migrate_back -e flowstone_confirm=true")
            administer(fleet, "on-kafka")
        assert fleet.each(self.STATES) == 3 * ["active active inactive inactive\n"]
        assert '"value": "written"' in fleet.said.split("Show the removed configs")[-1]
        fleet.ask("configs set --topic copies retention.ms=7200000")

    def test_each_commit_of_java_is_there_once(self, fleet):
        def read(topic):
            return fleet.run(f"{ADMIN} consume {topic} --from beginning --exit --isolation-level read_committed").split()

        assert fleet.run("touch stop; until [ -s status ]; do sleep 1; done; cat status") == "0\n", fleet.run("cat java.log")
        committed = fleet.run("grep -x '[0-9]*' committed").split()
        until(lambda: len(read("ledger")) >= len(committed))
        assert read("ledger") == committed
        # The key is the last digit.
        until(lambda: {it[-1]: it for it in read("latest")} == {it[-1]: it for it in committed})
        assert set(read("latest")) < set(committed)
        print(f"\n{len(committed)} transactions of Java")

    def test_no_secret_was_printed(self, fleet):
        assert [it for it in [*fleet.secrets(), "hunter2"] if it in fleet.said] == []

    def test_the_application_never_waited_long(self, fleet):
        assert max(fleet.gaps.values()) <= GAP_SECONDS_MAX, fleet.gaps
