"""The rules of the playbooks, without hosts."""

import grp
import json
import os
import re
import subprocess
import sys

import pytest
from folders import ROLE
from ssh_hosts import ANSIBLE

sys.path.insert(0, str(ROLE / "module_utils"))

from flowstone import RefusalError, files, grants, guard, inventory, migration, properties, survey
from flowstone.cluster import Cluster, Member

KNOWN = re.findall(r"^(flowstone_\w+):", (ROLE / "defaults/main.yml").read_text(), re.M)
DEFAULTS = {"wait": "30m", "node_user": "nodes", "package": "flowstone", "roles": ["broker", "controller"], "log_dirs": ["/data"]}
EMPTY_HOST = {
    "is_running": False,
    "is_rendered": False,
    "is_installed": True,
    "has_openssl": True,
    "kafka": {"runs": False, "is_prepared": False},
    "granted": grants.empty(),
    "login": "",
    "metrics_password": "",
    "issued": {"ca.pem": 0, "node.pem": 0},
    **{name: {} for name in ("config", "formatted", "sums", "disks")},
    **{name: [] for name in ("unresolved", "files", "started_with")},
}
OWN_FILE = """node.id=N
process.roles=broker,controller
listeners=OUT://10.0.0.N:9092,C://:9093
advertised.listeners=OUT://nN:19092,C://nN:9093
controller.listener.names=C
inter.broker.listener.name=OUT
controller.quorum.bootstrap.servers=n1:9093
log.dirs=/kafka
super.users=User:broker
"""
ANSWER = {"voters": {it: f"n{it}:9093" for it in "123"}, "brokers": {it: f"n{it}:19092" for it in "123"}, "users": ["shop"]}
WITHOUT_DATA = {"formatted": {}, "is_running": False}


def member(number, found=EMPTY_HOST, **variables):
    values = DEFAULTS | {"host": f"n{number}"} | variables
    node = inventory.describe(dict.fromkeys(KNOWN) | {f"flowstone_{name}": value for name, value in values.items()}, "/")
    return Member(f"n{number}", node | {"given": list(variables), "passwords": []}, found)


def running(number, text):
    keys = properties.parse(text)
    formatted = {keys["log.dirs"]: {"cluster": "id", "node": str(number)}}
    return EMPTY_HOST | {"is_running": True, "is_rendered": text.startswith("# Ansible"), "config": keys, "formatted": formatted, "started_with": list(keys)}


def installed(secrets, count, before, after, answer=None):
    """A cluster that was installed with the variables `before`, in a run with `after`."""
    (secrets / "cluster-id").write_text("id\n")
    first = Cluster("install", [member(number, node_id=number, secrets_dir=str(secrets), **before) for number in range(1, count + 1)], {})
    hosts = [running(int(it.id), files.render(first, it)[0]) for it in first.members]
    hosts += [EMPTY_HOST] * after.pop("added", 0)
    return Cluster("configure", [member(number, it, node_id=number, secrets_dir=str(secrets), **after) for number, it in enumerate(hosts, 1)], answer or {})


def adopted(number, text=OWN_FILE, **found):
    return running(number, text.replace("N", str(number))) | found


def play(folder, play, *options):
    """Runs a play on this machine, with the inventory `hosts`."""
    (folder / "play.yml").write_text(json.dumps([{"hosts": "all", "connection": "local", "gather_facts": False, **play}]))
    command = [ANSIBLE / "ansible-playbook", "-i", "hosts", "play.yml", "-e", f"ansible_python_interpreter={sys.executable}", *options]
    env = os.environ | {"ANSIBLE_HOME": str(folder / "home"), "LC_ALL": "C.UTF-8"}
    done = subprocess.run(command, cwd=folder, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("flowstone_confg", "flowstone_config"),
        ("flowstone_configuration", "flowstone_config"),
        ("flowtsone_config", "flowstone_config"),
        ("Flowstone-Config", "flowstone_config"),
        ("flowstone_disk", "flowstone_disks"),
        ("flowstone_secret_dir", "flowstone_secrets_dir"),
        ("flowstone_role", "flowstone_roles"),
        ("flowstone_version", None),
        ("flowstone_port", None),
        ("flowstone_config_common", None),
    ],
)
def test_a_variable_that_nearly_has_a_known_name_is_a_slip(typed, meant):
    assert inventory.nearest(typed, KNOWN) == meant


def test_a_variable_that_a_template_uses_is_no_slip():
    assert inventory.slips({"flowstone_disk": "/dev/a", "flowstone_disks": {"a": "{{ flowstone_disk }}"}}, KNOWN) == []
    assert "Put this key into flowstone_config" in inventory.slips({"log.retention.hours": 1}, KNOWN)[0]


def test_the_roles_own_variables_are_no_slips():
    """A playbook may follow another in one run."""
    own = {name for path in ROLE.glob("[tv]a*/*.yml") for name in re.findall(r"(?:register: |^ *)(flowstone_\w+)", path.read_text(), re.M)}
    assert inventory.slips(dict.fromkeys(own), KNOWN) == []
    assert sorted(re.findall(r"^ {6}(flowstone_\w+):", (ROLE / "meta/argument_specs.yml").read_text(), re.M)) == sorted(KNOWN)


@pytest.mark.skipif(not ANSIBLE.exists(), reason="needs Ansible")
def test_an_ini_inventory_has_the_types_of_the_specification(tmp_path):
    (tmp_path / "hosts").write_text("[flowstone]\na flowstone_roles=broker\nb flowstone_confg=1\n[flowstone:vars]\nflowstone_tpm=false\nflowstone_tune=no\n")
    tasks = [
        {"import_role": {"name": str(ROLE), "tasks_from": "end.yml"}, "when": False},
        {"flowstone_decide": {"step": "inventory"}, "register": "node"},
        {"copy": {"content": "{{ node | to_json }}", "dest": f"{tmp_path}/{{{{ inventory_hostname }}}}"}},
    ]
    play(tmp_path, {"vars": {"flowstone_playbook": "install"}, "tasks": tasks}, "-e", "flowstone_schema_registry=False")
    a, b = (json.loads((tmp_path / name).read_text()) for name in "ab")
    assert [a["tpm"], a["tune"], a["schema_registry"], a["roles"], a["problems"]] == [False, False, False, ["broker"], []]
    assert b["problems"] == ["flowstone_confg is no variable of these playbooks. Did you mean flowstone_config?"]


def test_the_keys_of_a_host_add_to_those_of_the_group():
    config = {"log.retention.hours": 8760, "log.retention.bytes": "", "ssl.endpoint.identification.algorithm": "", "num.partitions": 2}
    keys = member(1, config=config, host_config={"num.partitions": 3, "a": [True, 1], "b": False}).wanted.config
    assert list(keys.values()) == ["8760", None, "", "3", "True,1", "false"]


@pytest.mark.parametrize(
    ("before", "after", "gone"),
    [
        ({"log.retention.hours": 8760}, {"flowstone.cpus": "0-1"}, ["log.retention.hours=8760"]),
        ({"min.insync.replicas": 3}, {}, ["min.insync.replicas=3"]),
        ({"log.retention.hours": 8760}, {"log.retention.hours": None}, []),
        ({"log.retention.hours": 8760}, {"log.retention.hours": 1}, []),
    ],
)
def test_a_key_disappears_only_on_request(tmp_path, before, after, gone):
    cluster = installed(tmp_path, 3, {"config": before}, {"config": after})
    assert list(guard.disappearing_keys(cluster, cluster.members[0])) == gone


@pytest.mark.parametrize(("added", "is_warned"), [(1, True), (2, False)])
def test_a_cluster_grows_without_a_question_and_warns_of_an_even_quorum(tmp_path, added, is_warned):
    cluster = installed(tmp_path, 1, {}, {"added": added}, {"voters": {"1": "n1:9093"}})
    assert list(guard.questions(cluster, cluster.members[0])) == []
    assert ["will have 2 voters" in it for it in guard.warnings(cluster)] == [True] * is_warned


def test_a_listener_is_added_before_the_brokers_use_it(tmp_path):
    listeners = [{"name": "replication", "port": 9094, "host": None, "protocol": "SASL_SSL"}]
    after = {"listeners": listeners, "config": {"inter.broker.listener.name": "REPLICATION"}}
    cluster = installed(tmp_path, 3, {}, dict(after))
    assert "has no listener REPLICATION yet" in "".join(guard.of_keys(cluster, cluster.members[0]))
    cluster = installed(tmp_path, 3, {"listeners": listeners}, after)
    assert list(guard.of_keys(cluster, cluster.members[0])) == []
    assert "n3:9094" in guard.plan(cluster, cluster.members[0])["ports"]


YEAR = {"log.retention.hours": 8760}


@pytest.mark.parametrize("lost", [[], ["n4"]])
@pytest.mark.parametrize(
    ("group", "own", "asked"),
    [
        (YEAR, {"flowstone.cpus": "0-7"}, "log.retention.hours"),
        (YEAR, {"log.retention.hours": ""}, "log.retention.hours"),
        ({"min.insync.replicas": 3, "a.password": "hunter2"}, {}, "a.password, min.insync.replicas"),
        (YEAR, YEAR, ""),
        (YEAR, {"log.retention.hours": 1}, ""),
        (YEAR, {"log.retention.hours": None}, ""),
        ({"flowstone.cpus": "0-7", "flowstone.memory.percent": 50, "ssl.keystore.password": "a"}, {}, ""),
    ],
)
def test_an_empty_broker_lacks_a_key_of_all_others_only_on_request(tmp_path, group, own, asked, lost):
    old = installed(tmp_path, 3, {"config": group, "rack": "a"}, {"config": group, "rack": "a"}).members
    new = member(4, node_id=4, secrets_dir=str(tmp_path), roles=["broker"], config=own, lost=lost)
    questions = guard.questions(Cluster("add_node", [*old, new], ANSWER), new)
    assert [f"n4 would not get {asked} as" in it for it in questions] == [True] * bool(asked)


@pytest.mark.parametrize(("own", "is_asked"), [({}, False), ({"log.retention.hours": ""}, True)])
def test_a_new_broker_of_an_adopted_cluster_has_the_keys_of_the_others(own, is_asked):
    old = [member(number, adopted(number, OWN_FILE + "log.retention.hours=8760\nbroker.rack=a\n")) for number in (1, 2)]
    new = member(4, node_id=4, config=own)
    assert ["log.retention.hours" in it for it in guard.questions(Cluster("add_node", [*old, new], ANSWER), new)] == [True] * is_asked


def test_a_lost_node_loses_a_key_of_its_own_file_only_on_request(tmp_path):
    first, second = installed(tmp_path, 2, {"config": YEAR}, {}).members
    lost = member(2, vars(second.found) | WITHOUT_DATA, node_id=2, secrets_dir=str(tmp_path), lost=["n2"])
    assert "n2 would lose log.retention.hours=8760" in "".join(guard.questions(Cluster("install", [first, lost], ANSWER), lost))


@pytest.mark.parametrize("is_rendered", [True, False])
@pytest.mark.parametrize(
    ("key", "value", "is_asked"),
    [("log.retention.hours", "", True), ("min.insync.replicas", "", True), ("log.retention.hours", None, False), ("log.retention.ms", "", False)],
)
def test_an_empty_text_removes_a_key_only_on_request(tmp_path, key, value, is_asked, is_rendered):
    found = vars(installed(tmp_path, 3, {"config": YEAR}, {}).members[0].found) | {"is_rendered": is_rendered}
    node = member(1, found, node_id=1, secrets_dir=str(tmp_path), config=YEAR | {key: value})
    cluster = Cluster("configure", [node], ANSWER)
    assert key not in files.next_config(cluster, node).keys
    assert [f"n1 would lose {key}," in it for it in guard.questions(cluster, node)] == [True] * is_asked


def migrated(number, runs_kafka=False, **variables):
    kafka = {"runs": runs_kafka, "is_prepared": True, "is_done": not runs_kafka, "way_back": {"problems": [], "overrides": [], "losses": []}}
    found = adopted(number, OWN_FILE + "log.retention.hours=8760\n", kafka=kafka, is_enabled=True, is_running=not runs_kafka, machine=[f"n{number}"])
    return member(number, found, **variables)


@pytest.mark.parametrize(("instance", "is_refused"), [("", True), ("controller", False)])
def test_the_second_service_of_a_machine_needs_a_name(instance, is_refused):
    members = [migrated(1), migrated(2, instance=instance)]
    members[1].found.machine = members[0].found.machine
    refusals = migration.refusals(Cluster("migrate_back", members, ANSWER), members[0])
    assert ["n1 and n2 are one machine" in it for it in refusals] == [True] * is_refused


def test_only_a_migration_knows_a_second_service():
    members = [member(1, adopted(1)), member(2, adopted(2), instance="controller")]
    assert "Only migrate and migrate_back" in "".join(guard.refusals(Cluster("configure", members, ANSWER), members[0]))
    with pytest.raises(RefusalError, match="flowstone_instance"):
        member(1, instance="secrets")


@pytest.mark.parametrize(
    ("variables", "keys"),
    [
        ({}, []),
        ({"instance": "controller"}, ["127.0.0.1:9645"]),
        ({"metrics_password": "p"}, ["0.0.0.0:9644", "p"]),
        ({"metrics_password": "p", "instance": "controller"}, ["0.0.0.0:9645", "p"]),
        ({"metrics_password": "p", "config": {"flowstone.metrics.listener": "10.0.0.1:1"}}, ["10.0.0.1:1", "p"]),
    ],
)
def test_one_variable_opens_the_metrics_with_a_password(variables, keys):
    assert list(member(1, **variables).wanted.config.values()) == keys


@pytest.mark.parametrize(("runs_kafka", "only", "cleaner"), [([], [], "n1"), ([], ["n1"], None), ([2], ["n1"], "n1"), ([1, 2], [], "n1")])
def test_flowstones_configs_are_removed_only_after_the_last_node(runs_kafka, only, cleaner):
    members = [migrated(number, number in runs_kafka, only=only) for number in (1, 2)]
    cluster = Cluster("migrate_back", members, ANSWER)
    assert [it.name for it in members if migration.plan(cluster, it)["cleans_up"]] == [cleaner] * bool(cleaner)


READ = {"principal": "User:shop", "permission": "Allow", "operation": "Read", "resource": "Topic", "name": "orders", "pattern": "Literal", "host": "*"}
BY_HAND = READ | {"name": "salaries"}


@pytest.mark.parametrize(
    ("users", "answer", "logins", "acls"),
    [
        ({"shop": ["--topic orders --operation Read"]}, {"listed_acls": [READ]}, [], []),
        ({"shop": []}, {"listed_acls": []}, [], [READ]),
        ({}, {"listed_acls": []}, ["shop"], [READ]),
        ({}, {"listed_acls": [], "users": [], "acls": [BY_HAND]}, [], []),
        ({"shop": ["--typo"]}, {"listed_acls": None}, [], []),
    ],
)
def test_only_what_the_inventory_has_granted_is_taken_back_after_a_question(users, answer, logins, acls):
    newer = {"serial": 2, "logins": ["shop"], "acls": [READ]}
    older = {"serial": 1, "logins": ["anna"], "acls": [BY_HAND]}
    members = [member(number, adopted(number, granted=it), users=users) for number, it in enumerate([older, newer], 1)]
    cluster = Cluster("configure", members, ANSWER | {"users": ["shop", "anna"], "acls": [READ, BY_HAND]} | answer)
    plan = guard.plan(cluster, members[0])
    assert plan["grants"]["revoked"] == {"logins": logins, "acls": acls}
    asked = " ".join(plan["questions"])
    assert ["no longer has shop" in asked, "Allow Read on Topic orders for User:shop" in asked] == [bool(logins), bool(acls)]


def test_a_silent_cluster_loses_no_access():
    node = member(1, adopted(1, granted={"serial": 1, "logins": ["shop"], "acls": [READ]}))
    assert guard.plan(Cluster("configure", [node], {}), node)["grants"]["revoked"] == {"logins": [], "acls": []}


@pytest.mark.parametrize(("now", "config", "is_asked"), [(3, {}, True), (2, {}, False), (1, {}, False), (3, {"min.insync.replicas": 3}, False)])
def test_min_insync_replicas_is_lowered_only_on_request(tmp_path, now, config, is_asked):
    cluster = installed(tmp_path, 3, {}, {"config": config}, ANSWER | {"min_insync_replicas": now})
    plan = guard.plan(cluster, cluster.members[0])
    assert ["min.insync.replicas=3, which would be lowered to 2" in it for it in plan["questions"]] == [True] * is_asked
    assert plan["lowers_minimum"] == is_asked


def test_a_directory_that_began_with_zookeeper_has_its_node(tmp_path):
    (tmp_path / "meta.properties").write_text("version=0\nbroker.id=7\n")
    assert survey.identity(str(tmp_path))["node"] == "7"


def test_an_empty_text_removes_a_key_of_kafka_only_on_request():
    node = migrated(1, runs_kafka=True, config={"log.retention.hours": "", "log.retention.ms": "", "super.users": ""})
    assert ["n1 would lose log.retention.hours, because" in it for it in migration.questions(Cluster("migrate", [node], {}), node)] == [True]


@pytest.mark.parametrize(("package", "reason"), [("flowstone", ""), ("none.deb", "no package /none.deb"), ("flowstone-fips", "has the other one")])
def test_a_repeated_migration_judges_its_package(package, reason):
    node = migrated(1, runs_kafka=True, package=package, kafka_unit="kafka", kafka_config="/file")
    node.is_running = False
    node.found.is_fips = False
    node.found.kafka["problem"] = ""
    assert [reason in it for it in migration.refusals(Cluster("migrate", [node], {}), node)] == [True] * bool(reason)


@pytest.mark.parametrize(("fenced", "only", "is_refused"), [("3", [], True), ("2", ["n1"], True), ("2", [], False)])
def test_the_way_back_does_not_begin_beside_a_broker_that_stays_fenced(fenced, only, is_refused):
    members = [migrated(number, only=only) for number in (1, 2)]
    refusals = migration.refusals(Cluster("migrate_back", members, ANSWER | {"fenced": [fenced]}), members[0])
    assert [f"flowstone cluster decommission {fenced}" in it for it in refusals] == [True] * is_refused


def test_configure_tells_how_to_unregister_a_retired_broker():
    members = [member(number, adopted(number)) for number in (1, 2, 3)]
    cluster = Cluster("configure", members, ANSWER | {"brokers": ANSWER["brokers"] | {"7": "n7:19092"}, "fenced": ["7"]})
    assert "flowstone cluster decommission 7" in "".join(guard.refusals(cluster, members[0]))


@pytest.mark.parametrize(
    ("password", "recorded", "line", "is_asked"),
    [("\ufeffp\u00e4ss\r\n", "old", "", False), ("new\n", "p\\u00e4ss", "metrics=new\n", False), ("old\n", "old", "metrics=old\n", True)],
)
def test_an_adopted_node_gets_a_changed_metrics_password_and_keeps_its_other_secrets(tmp_path, monkeypatch, password, recorded, line, is_asked):
    own = "other=1\nmetrics=p\\u00e4ss\n"
    texts = {"secrets.properties": own, "cluster-id": "id\n", "prometheus/password": password, "hosts/n1/secrets.properties": f"metrics={recorded}\n"}
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(text.encode())
    monkeypatch.setattr(survey, "ETC", str(tmp_path))
    checksum = survey.metrics_password({"flowstone.metrics.password": f"${{file:{tmp_path}/secrets.properties:metrics}}"})
    node = member(1, adopted(1, metrics_password=checksum, sums={"secrets.properties": "any"}), secrets_dir=str(tmp_path))
    cluster = Cluster("configure", [node], ANSWER)
    assert ["prometheus/password" in it for it in guard.questions(cluster, node)] == [True] * is_asked
    wanted = files.compare(cluster, node, OWN_FILE, own, [])
    assert [wanted["texts"][name] for name in wanted["stale_config"]] == [f"other=1\n{line}"] * bool(line)
    assert survey.metrics_password({"flowstone.metrics.password": "own"}) == ""


@pytest.mark.parametrize(("count", "used", "is_refused"), [(3, "REPLICATION", True), (3, "SASL_SSL", False), (1, "REPLICATION", False)])
def test_a_listener_stays_while_another_broker_uses_it(tmp_path, count, used, is_refused):
    listeners = [{"name": "replication", "port": 9094, "host": None, "protocol": "SASL_SSL"}]
    before = {"listeners": listeners, "config": {"inter.broker.listener.name": used}}
    cluster = installed(tmp_path, count, before, {"config": {"inter.broker.listener.name": "SASL_SSL"}})
    assert ["still use the listener REPLICATION" in it for it in guard.of_keys(cluster, cluster.members[0])] == [True] * is_refused


def test_a_host_whose_survey_has_failed_is_named():
    members = [member(1, adopted(1)), member(2, {"failed": True, "msg": "Input/output error"}, node_id=2)]
    with pytest.raises(RefusalError, match=r"n2 .* Input/output error"):
        guard.refusals(Cluster("configure", members, ANSWER), members[0])


def test_a_renamed_host_is_told_its_old_name(tmp_path):
    cluster = installed(tmp_path, 1, {}, {"host": "new"})
    assert "set flowstone_host: n1" in "".join(guard.refusals(cluster, cluster.members[0]))


def test_a_missing_package_is_refused(tmp_path):
    cluster = Cluster("install", [member(1, EMPTY_HOST | {"is_installed": False}, node_id=1, secrets_dir=str(tmp_path), package="none.deb")], {})
    assert guard.refusals(cluster, cluster.members[0]) == ["This computer has no package /none.deb. Correct flowstone_package."]


def test_an_adopted_cluster_keeps_its_files_and_gets_a_controller():
    config = {"super.users": "User:anna"}
    old = member(1, running(1, OWN_FILE.replace("N", "1")), config=config)
    new = member(2, node_id=2, roles=["controller"], config=config)
    cluster = Cluster("add_node", [old, new], {"voters": {"1": "n1:9093"}, "brokers": {"1": "n1:19092"}})
    assert guard.refusals(cluster, old) == guard.refusals(cluster, new) == []
    shared = {"controller.quorum.bootstrap.servers": "n1:9093,n2:9093", "super.users": "User:broker;User:anna"}
    assert files.adopted_changes(cluster, old) == shared
    own = {"node.id": "2", "process.roles": "controller", "listeners": "C://:9093", "advertised.listeners": "C://n2:9093"}
    assert files.next_config(cluster, new).keys == old.now.keys | shared | own
    assert guard.plan(cluster, new)["voter"] == "C://n2:9093"


def test_an_adopted_node_without_its_data_is_no_new_node():
    text = OWN_FILE.replace("N", "2")
    lost = running(2, text) | {"formatted": {}, "is_running": False}
    for variables, reason in [({}, "If its disk is missing, mount the disk"), ({"node_id": 2}, "/kafka had data, and is empty")]:
        cluster = Cluster("configure", [member(1, running(1, OWN_FILE.replace("N", "1"))), member(2, lost, **variables)], {"brokers": {"2": "n2:19092"}})
        assert reason in "".join(guard.refusals(cluster, cluster.members[1]))


@pytest.mark.skipif(not ANSIBLE.exists(), reason="needs Ansible")
def test_the_preparation_replaces_no_file_that_a_node_has(tmp_path):
    (tmp_path / "hosts").write_text("a\n")
    (tmp_path / "renewed").write_text("new")
    (tmp_path / "keystore").write_text("old")
    variables = {
        "flowstone_node": {"files": {f"{tmp_path}/{name}": f"{tmp_path}/renewed" for name in ("keystore", "keytab")}},
        "flowstone_found": {"group": grp.getgrgid(os.getgid()).gr_name},
        "flowstone_plan": {"model_files": [], "is_adopted": False},
    }
    play(tmp_path, {"vars": variables, "tasks": [{"import_role": {"name": str(ROLE), "tasks_from": "named_files.yml"}}]})
    assert {path.name: path.read_text() for path in tmp_path.glob("key*")} == {"keystore": "old", "keystore.new": "new", "keytab": "new", "keytab.new": "new"}


@pytest.mark.parametrize(
    ("answer", "is_asked"),
    [
        (ANSWER | {"tried": ["shop"], "refused": ["shop"]}, True),
        (ANSWER | {"tried": ["shop"]}, False),
        (ANSWER | {"users": []}, False),
        (ANSWER, True),
        ({}, True),
    ],
)
def test_the_password_of_an_adopted_user_is_replaced_only_on_request(tmp_path, answer, is_asked):
    (tmp_path / "clients").mkdir()
    (tmp_path / "clients/shop.password").write_text("leaked\n")
    node = member(1, adopted(1), secrets_dir=str(tmp_path), users={"shop": []})
    node.wanted.passwords = ["shop"]
    assert ["another password for shop" in it for it in guard.questions(Cluster("configure", [node], answer), node)] == [True] * is_asked


@pytest.mark.parametrize(
    ("found", "lost", "voters", "voter"),
    [
        (adopted(3, **WITHOUT_DATA), ["n3"], "123", "C://n3:9093"),
        (EMPTY_HOST, ["n3"], "123", "C://n3:9093"),
        (adopted(3), ["n3"], "12", "C://n3:9093"),
        (adopted(3), [], "123", "C://n3:9093"),
        (adopted(3), [], "12", ""),
    ],
)
def test_an_adopted_voter_votes_again_and_an_observer_stays_one(found, lost, voters, voter):
    members = [member(number, adopted(number), lost=lost) for number in (1, 2)] + [member(3, found, node_id=3, lost=lost)]
    cluster = Cluster("install", members, ANSWER | {"voters": {it: f"n{it}:9093" for it in voters}})
    assert guard.refusals(cluster, members[2]) == []
    assert guard.plan(cluster, members[2])["voter"] == voter


@pytest.mark.parametrize("found", [adopted(3, **WITHOUT_DATA), EMPTY_HOST])
@pytest.mark.parametrize("lost", [[], ["n3"]])
def test_a_node_of_a_silent_adopted_cluster_is_formatted_only_on_request(found, lost):
    members = [member(number, adopted(number, is_running=False), lost=lost) for number in (1, 2)] + [member(3, found, node_id=3, lost=lost)]
    refusals = guard.refusals(Cluster("configure", members, {}), members[2])
    assert ["Mount the disk" in it for it in refusals] == ([] if lost else [True])


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("own", ["OUT://nN:19092,C://nN:9093", "OUT://:9092"])
def test_brokers_behind_a_load_balancer_have_their_own_names(own, is_named):
    text = OWN_FILE + f"listeners=LB://:9094,OUT://:9092,C://:9093\nadvertised.listeners=LB://kafka:910N,{own}\n"
    members = [member(number, adopted(number, text), **({"host": f"n{number}"} if is_named else {})) for number in (1, 2, 3)]
    cluster = Cluster("configure", members, ANSWER)
    assert [guard.refusals(cluster, it) for it in members] == [[], [], []]
    assert [it.host for it in members] == ["n1", "n2", "n3"]


def test_a_network_for_replication_renames_no_host(tmp_path):
    listeners = [{"name": "replication", "port": 9094, "host": "10.0.1.1", "protocol": "SASL_SSL"}]
    variables = {"listeners": listeners, "config": {"inter.broker.listener.name": "REPLICATION"}}
    cluster = installed(tmp_path, 1, variables, dict(variables))
    assert list(guard.of_identity(cluster, cluster.members[0])) == []
    (tmp_path / "hosts/n1").mkdir(parents=True)
    (tmp_path / "hosts/n1/node.pem").touch()
    by_hand = member(1, vars(cluster.members[0].found) | {"is_rendered": False}, secrets_dir=str(tmp_path))
    assert guard.plan(Cluster("configure", [by_hand], ANSWER), by_hand)["own_address"] == "n1:9092"


def test_an_edit_changes_only_its_keys():
    text = "# a=0 \\\n a : 1,\\\r\n   2\r\nb=\\u00e4\\\\\nc 3\nb2=x\nc=4\nlast=\\"
    assert properties.parse(text) == {"a": "1,2", "b": "\u00e4\\", "c": "4", "b2": "x", "last": ""}
    assert properties.edit(text, {"a": "1,2", "b": "\u00e4\\", "none": None}) == text
    edited = properties.edit(text, {"a": None, "c": "\U0001f511\\", "new": "5"})
    assert edited == "# a=0 \\\nb=\\u00e4\\\\\nc=\\ud83d\\udd11\\\\\nb2=x\nlast=\\\n\nnew=5\n"
    assert properties.parse(edited)["c"] == "\U0001f511\\"
