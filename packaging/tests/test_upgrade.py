"""The playbook upgrades a loaded cluster of the last release that uses the main features, and one node goes back as docs/upgrade.md says.

crash/test_upgrade_by_roll.py of the client tests upgrades each release without packages.
"""

import json
import re
import shlex
from pathlib import PurePath

import manual
import pytest
from fleet import ADMIN, PROCESS, Fleet
from folders import REPO
from manual import needs_hosts, over_ssh
from observed import until
from quick_build import AFTER_ALL_RELEASES, RELEASED, packages, released_packages
from ssh_hosts import Hosts, name

NODES, PARTITIONS = (1, 2, 3), range(6)
# Step 5 of docs/install.md creates `orders`, which transactional_client.py copies to `copies`.
NEW_TOPICS = {
    "copies": "",
    "notes": "-c flowstone.durability=written",
    "history": "-c remote.storage.enable=true -c segment.ms=10000 -c local.retention.ms=1000",
}
TOPICS = ["orders", *NEW_TOPICS]
SOURCE, TARGET = f"{ADMIN} --timeout 2m", "flowstone -b 127.0.0.1:9092 --timeout 2m"
REGISTRIES = [f"flowstone --timeout 2m --command-config registry.properties schemas --schema-registry https://{name(number)}:8081" for number in NODES]
STORE = "/mnt/tiered"
FEATURES = f"""\
      remote.log.storage.system.enable: true
      rsm.config.storage.root: {STORE}
      remote.log.manager.task.interval.ms: 1000
      log.retention.check.interval.ms: 1000
    flowstone_schema_registry: true
"""
MIRROR = f"""\
clusters = plant, cloud
cloud.bootstrap.servers = 127.0.0.1:9092
plant->cloud.enabled = true
plant->cloud.topics = _schemas, {", ".join(TOPICS)}
plant->cloud.mode = exact
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
sync.topic.acls.enabled = false
"""
MIRROR_FILE = "/etc/flowstone/mirror.properties"
NEW_INFO = "dpkg -x flowstone.deb new; sudo new/usr/bin/flowstone info -c /etc/flowstone/server.properties"
# dpkg puts the package's changed example beside the node's own file, and `configure` begins its record of the inventory's users.
NEW_FILES = ["granted.json", "server.properties.dpkg-dist"]
FILES = f"cd /etc/flowstone; grep -r '' {' '.join(f'--exclude={it}' for it in NEW_FILES)} *"
# systemd's restart would hide them.
CRASHES = "journalctl -u flowstone -u flowstone-mirror | grep 'Failed with result' || true"

pytestmark = [pytest.mark.whole, pytest.mark.timeout(1800), needs_hosts]


def program_of(unit):
    """Prints the checksum of a running program. The version would not do: this source can still have that of the last release."""
    return f"cksum </proc/$(systemctl show --value -p MainPID {unit})/exe"


def install(fleet):
    """The store is set up as docs/tiered.md says."""
    fleet.each(f"printf '[Service]\\nReadWritePaths=-{STORE}\\n' >/etc/systemd/system/flowstone.service.d/store.conf; chmod 777 {STORE}")
    acls = "".join(f"--operation All {it}, " for it in ("--transactional-id shop", *(f"--topic {topic}" for topic in NEW_TOPICS)))
    fleet.write(fleet.inventory.replace("shop: [", f"shop: [{acls}") + FEATURES)
    fleet.play("install")
    manual.connect(fleet.hosts)
    for topic, configs in NEW_TOPICS.items():
        fleet.run(f"{SOURCE} topics create {topic} {configs}")
    keys = "basic.auth.user.info=admin:$(cat secrets/clients/admin.password) ssl.truststore.type=PEM ssl.truststore.location=secrets/ca.pem"
    fleet.run(f"printf 'schema.registry.%s\\n' {keys} >registry.properties")


def start_mirror(fleet):
    """The package's service on the administrator's computer. Its target is a single node there, which keeps the last release."""
    fleet.run(f"""systemd-run --unit=target flowstoned dev --data /srv/target --set flowstone.memory.percent=2 --set flowstone.registry.listener=127.0.0.1:8081
        {TARGET} cluster health --wait
        sed -E 's/^[a-z]+[.]/plant.&/' secrets/clients/admin.properties >{MIRROR_FILE}
        printf %s {shlex.quote(MIRROR)} >>{MIRROR_FILE}
        systemctl enable --now flowstone-mirror""")


def downgrade(fleet, number, deb):
    """The commands of docs/upgrade.md."""
    (steps,) = re.findall(r"^## Downgrade\n.*?^```\n(.*?)^```", (REPO / "docs/upgrade.md").read_text(), re.M | re.S)
    fleet.run(f"scp {deb} {name(number)}:flowstone.deb\n{over_ssh(number, steps)}")


class Features:
    """What the users of the cluster do beside the load, and what they must find again."""

    def __init__(self, fleet):
        self.fleet, self.users, self.schemas = fleet, [], {}

    def use(self, stage):
        """Each feature stores something new, and still has all that the earlier stages have stored."""
        until(lambda: all(self.leaders(topic) == set(NODES) for topic in TOPICS), lambda: "each node leads in each topic")
        self.add_user(stage)
        self.add_schemas(stage)
        self.wait_for_commits(SOURCE)
        self.wait_until_tiered()
        for partition, values in enumerate(self.records(SOURCE, "history")):
            assert values
            assert values == list(range(partition, values[-1] + 1, len(PARTITIONS)))
        self.wait_for_commits(TARGET)

    def wait_for(self, script):
        """Repeats a script until it succeeds."""
        until(lambda: self.fleet.run(f"if {script}; then echo; fi 2>said"), lambda: script + self.fleet.run("cat said"))

    def partitions(self, topic):
        return self.fleet.ask(f"topics describe {topic} --timeout 2m")[0]["partitions"]

    def leaders(self, topic):
        return {it["leader"] for it in self.partitions(topic)}

    def add_user(self, user):
        self.fleet.run(f"{SOURCE} users set {user} <secrets/clients/shop.password; sed /jaas/s/shop/{user}/ secrets/clients/shop.properties >{user}.properties")
        self.users.append(user)
        for it in self.users:
            for number in NODES:
                self.wait_for(f"flowstone --command-config {it}.properties -b {name(number)}:9092 topics list >&2")

    def add_schemas(self, stage):
        for number, registry in zip(NODES, REGISTRIES, strict=True):
            subject = f"{stage}{number}"
            schema = json.dumps({"type": "record", "name": subject, "fields": []})
            self.schemas[subject] = json.loads(self.fleet.run(f"{registry} register {subject} - --json <<<'{schema}'"))["id"]
        assert len(set(self.schemas.values())) == len(self.schemas)
        for registry in REGISTRIES:
            self.wait_for_schemas(registry)

    def wait_for_schemas(self, registry):
        def ids():
            return {it["subject"]: it["id"] for it in json.loads(self.fleet.run(f"{registry} list --long --json"))}

        until(lambda: ids() == self.schemas, ids)

    def wait_for_commits(self, cluster):
        """Until each partition has a new committed record."""
        for topic in TOPICS:
            self.wait_for(f"{cluster} topics describe {topic} >&2")
            self.fleet.run("\n".join(f"{cluster} consume {topic} -p {it} -n 1 --isolation-level read_committed" for it in PARTITIONS))

    def wait_until_tiered(self):
        """Until no server's disk has a record that `history` has now."""
        ends = {f"history-{it['partition']}": it["end"] for it in self.partitions("history")}

        def local():
            files = map(PurePath, "".join(self.fleet.each("cd /var/lib/flowstone/data; echo history-*/*.log")).split())
            return [it for it in files if int(it.stem) < ends[it.parent.name]]

        until(lambda: not local(), local)

    def records(self, cluster, topic):
        """The committed numbers in each partition."""
        lines = self.fleet.run(f"{cluster} consume {topic} --from beginning --exit --isolation-level read_committed -f json")
        read = [json.loads(line) for line in lines.splitlines() if line.startswith("{")]
        return [[int(it["value"]) for it in read if it["partition"] == partition and it["value"] != "hello"] for partition in PARTITIONS]

    def check_mirror(self):
        """After the load has ended."""
        for topic in TOPICS:
            records = self.records(SOURCE, topic)
            until(lambda topic=topic, records=records: self.records(TARGET, topic) == records, lambda topic=topic: topic)
        self.wait_for_schemas("flowstone schemas --schema-registry http://127.0.0.1:8081")
        assert {it["topic"] for it in json.loads(self.fleet.run(f"flowstone mirror verify -c {MIRROR_FILE} --json 2>said"))} == {"_schemas", *TOPICS}


@pytest.fixture
def hosts(tmp_path):
    (store := tmp_path / "store").mkdir()
    with Hosts(tmp_path, len(NODES), [f"--bind={store}:{STORE}"]) as hosts:
        yield hosts


def test_a_cluster_of_the_last_release_is_upgraded_under_load_and_one_node_goes_back(hosts):
    """The release's own playbook installs it. Only flowstone_package changes in the inventory."""
    old, new = released_packages([*RELEASED][-1])["flowstone.deb"], packages(AFTER_ALL_RELEASES)["flowstone.deb"]
    fleet = Fleet(hosts, old)
    features = Features(fleet)
    install(fleet)
    start_mirror(fleet)

    # At its end, each client reads all its records again.
    with fleet.load("copies", "transactional_client.py"), fleet.load("notes", "steady_client.py notes"), fleet.load("history", "steady_client.py history"):
        features.use("before")
        old_node, old_mirror = fleet.run("cksum </usr/bin/flowstoned"), fleet.run("cksum </usr/bin/flowstone")
        fleet.run(f"dpkg -i {new}")
        new_node, new_mirror = fleet.run("cksum </usr/bin/flowstoned"), fleet.run("cksum </usr/bin/flowstone")
        assert new_node != old_node
        fleet.write(fleet.inventory.replace(old.name, str(new)))
        processes, files = fleet.each(PROCESS), fleet.each(FILES)
        for number in NODES:
            fleet.run(f"scp {new} {name(number)}:flowstone.deb\n{over_ssh(number, NEW_INFO)}")
        assert fleet.play("upgrade --check") == {"Copy the package"}
        assert (fleet.each(PROCESS), fleet.each(FILES)) == (processes, files)

        fleet.kill("upgrade", "Install the deb")
        assert fleet.each(program_of("flowstone")) == [new_node, old_node, old_node]
        features.use("during")
        fleet.play("upgrade")
        assert fleet.each(program_of("flowstone")) == 3 * [new_node]
        assert fleet.each(FILES) == files
        assert fleet.play("upgrade") == set()
        assert fleet.play("configure") == {"Record the users and the ACLs"}
        assert fleet.play("configure") == set()
        fleet.each(f"cd /etc/flowstone; ls {' '.join(NEW_FILES)}")

        features.wait_for_commits(TARGET)
        assert fleet.run(program_of("flowstone-mirror")) == old_mirror
        fleet.run(f"flowstone mirror plan -c {MIRROR_FILE}; systemctl restart flowstone-mirror")
        assert fleet.run(program_of("flowstone-mirror")) == new_mirror
        features.use("after")

        # This node will also write the schemas.
        back = features.partitions("_schemas")[0]["replicas"][0]
        assert "A later version is already installed" in fleet.failure(f"upgrade --limit {name(back)} -e flowstone_package={old}")
        downgrade(fleet, back, old)
        until(lambda: features.leaders("_schemas") == {back})
        features.use("back")
        assert fleet.play("configure") == set()

    assert fleet.each(program_of("flowstone")) == [old_node if number == back else new_node for number in NODES]
    assert fleet.each(FILES) == files
    assert fleet.each("apt-mark showhold | grep flowstone") == 3 * ["flowstone\n"]
    assert features.records(SOURCE, "orders") == features.records(SOURCE, "copies")
    features.check_mirror()
    assert [*fleet.each(CRASHES), fleet.run(CRASHES)] == 4 * [""]
    fleet.ask("cluster health --wait 2m")
