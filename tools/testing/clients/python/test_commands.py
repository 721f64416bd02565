"""The commands for administration against one node: Flowstone, or Apache Kafka."""

import json
import os
import ssl
import subprocess
import time

import pytest
from confluent_kafka import TopicPartition
from harness import broker as brokers
from harness import groups, transactions
from harness.certificates import Authority
from harness.command import Command
from harness.console import console, get, rows
from harness.places import free_port
from harness.until import HANG_SECONDS, until

SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"


@pytest.fixture(scope="module")
def node(run_folder):
    """Clients of the plaintext listener are super users. The listener LOGIN has SCRAM."""
    ports = {name: free_port() for name in ("PLAINTEXT", "LOGIN", "CONTROLLER")}
    listeners = ",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items())
    settings = {
        "listeners": listeners,
        "advertised.listeners": listeners,
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{ports['CONTROLLER']}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "PLAINTEXT",
        "listener.name.login.sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512",
        "listener.name.login.scram-sha-256.sasl.jaas.config": f"{SCRAM};",
        "listener.name.login.scram-sha-512.sasl.jaas.config": f"{SCRAM};",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "delegation.token.secret.key": "the key of all nodes",
    }
    broker = brokers.chosen()(run_folder / "commands", settings=settings)
    broker.port, broker.login_port = ports["PLAINTEXT"], ports["LOGIN"]
    yield broker.start()
    broker.close()


@pytest.fixture
def admin(node):
    return Command(node.bootstrap, "--timeout", "60s")


def client(node, user, password, mechanism="SCRAM-SHA-512"):
    file = node.folder / f"{user}-{password}-{mechanism}.properties"
    file.write_text(f'security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\nsasl.jaas.config={SCRAM} username="{user}" password="{password}";\n')
    return Command(f"127.0.0.1:{node.login_port}", "--command-config", str(file), "--timeout", "60s")


def authenticates(command):
    return command.run("cluster id").returncode == 0


def test_a_password_is_set_changed_and_deleted(node, admin):
    def mechanisms():
        return [row["mechanism"] for row in admin("users list") if row["user"] == "anna"]

    first = {"user": "anna", "mechanism": "SCRAM-SHA-512", "iterations": 4096}
    assert admin("users set anna --dry-run", "first-password\n") == {"dry_run": True, "changes": [first]}
    assert mechanisms() == []
    assert "not empty" in admin.fails("users set anna", 2)
    assert admin.changes("users set anna", "first-password\n") == [first]
    admin("users set anna -m SCRAM-SHA-256 --iterations 5000", "first-password")
    until(lambda: len(mechanisms()) == 2)
    until(lambda: authenticates(client(node, "anna", "first-password")))

    file = node.folder / "anna.secret"
    file.write_text("second-password\r\n")
    assert [row["iterations"] for row in admin.changes(f"users set anna --password-file {file}")] == [5000, 4096]
    for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
        until(lambda mechanism=mechanism: authenticates(client(node, "anna", "second-password", mechanism)))
        assert "SASL_AUTHENTICATION_FAILED" in client(node, "anna", "first-password", mechanism).fails("cluster id", 4)

    behind_a_dead_broker = client(node, "anna", "first-password")
    behind_a_dead_broker.words[2] = f"127.0.0.1:{free_port()},{behind_a_dead_broker.words[2]}"
    assert "SASL_AUTHENTICATION_FAILED" in behind_a_dead_broker.fails("cluster id", 4)

    assert "nothing was changed" in admin.fails("users delete anna", 1, stdin="no\n")
    assert len(admin.changes("users delete anna --dry-run")) == len(mechanisms()) == 2
    assert len(admin.changes("users delete anna", "y\n")) == 2
    until(lambda: mechanisms() == [])
    assert "RESOURCE_NOT_FOUND" in admin.fails("users delete anna --yes", 4)


def test_roles_let_clients_produce_and_consume_until_they_are_removed(node, admin):
    admin("topics create orders")
    admin("users set shop", "shop-password")
    shop = client(node, "shop", "shop-password")
    until(lambda: authenticates(shop))
    assert "TOPIC_AUTHORIZATION_FAILED" in shop.fails("consume orders --exit", 4)
    assert "CLUSTER_AUTHORIZATION_FAILED" in shop.fails("acls list", 4)

    producer = "--principal User:shop --role producer --topic ord --prefixed"
    assert len(admin.changes(f"acls add {producer} --dry-run")) == 3
    assert admin("acls list") == []
    admin(f"acls add {producer}")
    admin("acls add --principal User:shop --role consumer --topic orders --group billing")
    admin("acls add --principal User:shop --deny --operation Delete --topic * --host 127.0.0.1")
    until(lambda: len(admin("acls list")) == 7)
    assert admin.changes(f"acls add {producer}") == []
    denial = {
        "principal": "User:shop",
        "permission": "Deny",
        "operation": "Delete",
        "resource": "Topic",
        "name": "*",
        "pattern": "Literal",
        "host": "127.0.0.1",
    }
    assert admin("acls list --topic other") == [denial]
    assert shop.run("produce orders", "hello\n").returncode == 0
    assert shop.run("consume orders --group billing --from beginning --count 1").stdout == "hello\n"

    assert "nothing was changed" in admin.fails(f"acls remove {producer}", 1)
    assert len(admin.changes("acls remove --principal User:shop --dry-run")) == 6
    assert len(admin.changes(f"acls remove {producer} --yes")) == 3
    until(lambda: len(admin("acls list")) == 4)
    assert "AUTHORIZATION_FAILED" in shop.fails("produce orders", 4, stdin="again\n")
    admin("acls remove --principal User:shop --yes")
    until(lambda: admin("acls list") == [denial])


def test_quotas_are_set_listed_and_deleted(admin):
    admin("quotas set --user billing producer_byte_rate=1 --dry-run")
    assert admin("quotas list") == []
    admin("quotas set --user billing producer_byte_rate=10MiB request_percentage=12.5")
    admin("quotas set --user billing --default-client-id consumer_byte_rate=1MB")
    admin("quotas set --ip 127.0.0.9 connection_creation_rate=20")
    until(lambda: len(admin("quotas list")) == 4)
    rows = [(row["client_id"], row["key"], row["value"]) for row in admin("quotas list --user billing")]
    assert rows == [("<default>", "consumer_byte_rate", 10**6), (None, "producer_byte_rate", 10 << 20), (None, "request_percentage", 12.5)]
    assert "INVALID_REQUEST" in admin.fails("quotas set --user billing no_such_rate=1 --dry-run", 4)
    assert "--user" in admin.fails("quotas set request_percentage=1", 2)

    assert len(admin.changes("quotas delete --user billing --dry-run")) == 2
    assert len(admin.changes("quotas delete --user billing request_percentage")) == 1
    admin("quotas delete --ip 127.0.0.9")
    until(lambda: [row["key"] for row in admin("quotas list")] == ["consumer_byte_rate", "producer_byte_rate"])


def test_a_topic_is_trimmed_by_offset_by_time_and_whole(admin):
    def starts():
        return [partition["start"] for partition in admin("topics describe old")[0]["partitions"]]

    admin("topics create old --partitions 2 --config retention.ms=-1")
    lines = "".join(f'{{"partition": {partition}, "timestamp": {1000 * at}, "value": "{at}"}}\n' for partition in (0, 1) for at in range(10))
    assert admin.run("produce old --format json", lines).returncode == 0
    assert sorted(admin.run("consume old --from 1970-01-01T00:00:02Z --until 1970-01-01T00:00:04Z").stdout.split()) == ["2", "2", "3", "3"]
    assert [len(admin.run(f"consume old {times}").stdout.split()) for times in ("--until -1h", "--from -1h --exit")] == [20, 0]
    assert "needs --partition" in admin.fails("topics trim old --before 3 --yes", 2)
    assert "ends at offset 10" in admin.fails("topics trim old -p 0 --before 11 --yes", 2)
    assert "Up to 20 records" in admin.fails("topics trim old --all", 1)
    assert admin.changes("topics trim old -p 1 --before 6 --dry-run") == [{"topic": "old", "partition": 1, "start": 0, "new_start": 6, "end": 10}]
    assert starts() == [0, 0]
    admin("topics trim old -p 1 --before 6", "yes\n")
    assert starts() == [0, 6]
    admin("topics trim old --before-time 1970-01-01T00:00:03.5Z --yes")
    assert starts() == [4, 6]
    admin("topics trim old --all --yes")
    assert starts() == [10, 10]


def test_a_feature_is_downgraded_and_upgraded_by_a_release(admin):
    feature = "eligible.leader.replicas.version"

    def level():
        return next(row["level"] for row in admin("features list") if row["feature"] == feature)

    admin(f"features downgrade {feature}=0 --dry-run")
    assert level() == 1
    assert "INVALID_UPDATE_VERSION" in admin.fails(f"features upgrade {feature}=9 --dry-run", 4)
    admin(f"features downgrade {feature}=0 --yes")
    until(lambda: level() == 0)
    assert admin.changes("features upgrade --release-version 4.3 --yes") == [{"feature": feature, "level": 0, "new_level": 1, "release": None}]
    until(lambda: level() == 1)


def test_a_principal_in_place_of_a_user_gets_no_quota(admin):
    assert "without User:, such as --user shop" in admin.fails("quotas set --user User:shop producer_byte_rate=1MB", 2)
    assert admin("quotas list --user User:shop") == []


def test_a_principal_whose_type_has_another_case_gets_a_warning(admin):
    warnings = [admin.fails(f"acls add --principal {principal} --operation Read --topic t --dry-run", 0) for principal in ("user:shop", "User:shop")]
    assert ["the ACLs of user:shop do not apply to User:shop" in text for text in warnings] == [True, False]


def test_the_acls_of_a_principal_include_those_of_all_users(admin, name):
    admin(f"acls add --principal User:* --operation Read --topic {name}")
    until(lambda: "User:*" in [row["principal"] for row in admin(f"acls list --principal User:{name}")])
    assert admin.changes(f"acls remove --principal User:{name} --yes") == []
    admin(f"acls remove --topic {name} --yes")
    until(lambda: admin(f"acls list --principal User:{name}") == [])


def test_a_topic_is_reported_as_it_was_asked_for_if_its_configs_are_hidden(node, admin, name):
    admin(f"users set {name}", "secret")
    admin(f"acls add --principal User:{name} --operation Create,Describe --topic {name} --prefixed")
    team = client(node, name, "secret")
    until(lambda: team.run(f"topics create {name} --validate-only").returncode == 0)
    assert team.run(f"topics create {name}-a -p 3").stdout == f"{name}-a created: 3 partitions, the default number of replicas\n"
    created = [team(f"topics create {name}-{words}") for words in ("b -r 1", "c --replica-assignment 1,1")]
    assert [(it["partitions"], it["replication_factor"]) for it in created] == [(None, 1), (2, 1)]
    admin(f"acls remove --principal User:{name} --yes")


def test_a_delegation_token_is_created_renewed_and_expired(node, admin):
    admin("users set tessa", "secret\n")
    tessa = client(node, "tessa", "secret")
    until(lambda: authenticates(tessa))
    token = tessa("tokens create --max-lifetime 2d --renewer ben")
    until(lambda: [(row["id"], row["owner"], row["renewers"]) for row in tessa("tokens list")] == [(token["id"], "User:tessa", ["User:ben"])])
    assert tessa(f"tokens renew {token['id']} --for 30h")["expires"] > token["expires"]
    assert "nothing was changed" in tessa.fails(f"tokens expire {token['id']}", 1)
    tessa(f"tokens expire {token['id']} --yes")
    until(lambda: tessa("tokens list") == [])


def test_a_profile_overrides_the_environment_but_not_the_command_line(node, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    Command(node.bootstrap)("profiles set plant")
    monkeypatch.setenv("FLOWSTONE_BOOTSTRAP", f"127.0.0.1:{free_port()}")
    flowstone = Command(None)
    assert flowstone("profiles list") == [{"profile": "plant", "bootstrap_servers": node.bootstrap, "command_config": None}]
    assert flowstone("cluster id --profile plant --timeout 60s")["cluster_id"]
    flowstone.fails(f"--profile plant cluster id -b 127.0.0.1:{free_port()}", 3)
    assert "is not a profile name" in flowstone.fails("--profile ../plant cluster id", 2)
    Command(node.bootstrap)("profiles set cloud --dry-run")
    flowstone("profiles delete plant --dry-run")
    assert [row["profile"] for row in flowstone("profiles list")] == ["plant"]
    flowstone("profiles delete plant")
    assert "there is no profile plant" in flowstone.fails("--profile plant cluster id", 2)


def console_keys(folder):
    """The file for --tls-config, and what a browser needs to trust it."""
    authority = Authority(folder)
    keys = folder / "console.properties"
    keys.write_text("".join(f"{key}={value}\n" for key, value in authority.sign("console", "/CN=console", "IP:127.0.0.1").keys().items()))
    tls = ssl.create_default_context(cafile=authority.certificate)
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return keys, tls


def test_the_console_shows_each_user_what_the_acls_allow(node, admin, name, tmp_path):
    admin("users set carla", "secret\n")
    for topic in (f"{name}-own", f"{name}-other"):
        admin(f"topics create {topic}")
    admin(f"acls add --principal User:carla --operation Describe --topic {name}-own")
    keys, tls = console_keys(tmp_path)
    with console(client(node, "carla", "secret"), "--tls-config", str(keys)) as url:
        assert get(f"{url}topics", None, tls)[0] == 401, "the login of --command-config is not used"
        until(lambda: get(f"{url}topics", "carla:wrong", tls)[0] == 401)
        page = until(lambda: (page := get(f"{url}topics", "carla:secret", tls)[1]) and f"{name}-own" in page and page)
        assert f"{name}-other" not in page
        assert admin.run(f"produce {name}-own -p 0", "private\n").returncode == 0
        until(lambda: "TOPIC_AUTHORIZATION_FAILED" in get(f"{url}records?topic={name}-own", "carla:secret", tls)[1])


def test_the_console_shows_no_topic_group_or_client_of_another_team(node, admin, name, tmp_path):
    own, secret = f"{name}-own", f"{name}-secret"
    admin("users set dora", "secret\n")
    for topic in own, secret:
        admin(f"topics create {topic} -p 1")
        groups.fill(node.bootstrap, topic, [70] * 3)
    admin(f"acls add --principal User:dora --operation Describe --topic {own} --group {own} --prefixed")
    groups.commit(node.bootstrap, f"{own}-stopped", secret, {0: 0})
    members = [
        groups.member(node.bootstrap, f"{own}-classic", [own, secret]),
        groups.member(node.bootstrap, f"{own}-modern", [own, secret], {"group.protocol": "consumer"}),
        groups.member(node.bootstrap, secret, [own], {"client.id": secret}),
    ]
    for member in members:
        member.commit(offsets=[TopicPartition(it.topic, 0, 1) for it in member.assignment()], asynchronous=False)
    keys, tls = console_keys(tmp_path)
    dora = client(node, "dora", "secret")
    with console(dora, "--tls-config", str(keys)) as url:

        def page(path, text):
            return until(lambda: text in (page := get(url + path, "dora:secret", tls)[1]) and page, what=f"{text} at {path}")

        def lags():
            return {row["Group"].removeprefix(own): row["Lag in records"] for row in rows(page("groups", "Lag in records"), "groups")}

        until(lambda: lags() == {"-classic": "\u2265 2", "-modern": "2", "-stopped": "0"})
        pages = {"?checks=1": "Brokers that serve", "topics": own, "groups": own, f"clients?name={own}": f"{own}-classic", "broker?id=1": "Broker 1"}
        pages |= {f"group?name={own}-{group}": "Lag in records" for group in ("classic", "modern", "stopped")}
        for path, text in pages.items():
            assert secret not in page(path, text), path
        assert "<table" not in page(f"group?name={secret}", "GROUP_AUTHORIZATION_FAILED")
        assert "<table" not in page(f"search?name={secret}&text=", "UNKNOWN_TOPIC_OR_PARTITION")
    listed = dora.run("groups list")
    assert (listed.returncode, f"{own}-classic" in listed.stdout, secret in listed.stdout + listed.stderr) == (0, True, False)
    for member in members:
        member.close()


@pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="the log filter is Flowstone's")
def test_a_cordoned_directory_gets_no_replica_and_the_log_filter_changes(new_broker, tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    broker = new_broker(properties=True, settings={"log.dirs": f"{one},{two}", "flowstone.log.filter": "warn"})
    Command(None)(f"format -t MkU3OEVBNTcwNTJENDM2Qg -c {broker.properties} --standalone")
    flowstone = Command(broker.start().bootstrap, "--timeout", "60s")
    assert "entries of log.dirs" in flowstone.fails("configs set --broker 1 cordoned.log.dirs=/elsewhere", 4)
    flowstone(f"configs set --broker 1 flowstone.log.filter=info cordoned.log.dirs={one}")
    until(lambda: "a log directory is cordoned" in broker.log.read_text())
    flowstone("topics create orders -p 3")
    until(lambda: len(list(two.glob("orders-*"))) == 3)
    assert "INVALID_REPLICA_ASSIGNMENT" in flowstone.fails(f"partitions move-disk orders --broker 1 --to {one}", 4)
    flowstone("configs delete --broker 1 cordoned.log.dirs")
    until(lambda: "is no longer cordoned" in broker.log.read_text())
    assert len(flowstone.changes(f"partitions move-disk orders -p 0,2 --broker 1 --to {one} --wait")) == 2
    assert sorted(path.name for path in one.glob("orders-*")) == ["orders-0", "orders-2"]

    # A rollback plan of kafka-reassign-partitions names the directory of each replica.
    plan = tmp_path / "plan.json"
    entries = [{"topic": "orders", "partition": index, "replicas": [1], "log_dirs": [str(two)]} for index in (0, 1)]
    plan.write_text(json.dumps({"version": 1, "partitions": entries}))
    assert f"would move to log directory {two} of broker 1: 1" in flowstone.run(f"partitions move --plan {plan} --dry-run").stderr
    flowstone(f"partitions move --plan {plan} --wait")
    until(lambda: [path.name for path in one.glob("orders-?")] == ["orders-2"])
    assert sorted(path.name for path in two.glob("orders-?")) == ["orders-0", "orders-1"]
    plan.write_text(plan.read_text().replace(str(two), "/elsewhere"))
    assert "broker 1 has no log directory /elsewhere" in flowstone.fails(f"partitions move --plan {plan}", 2)
    plan.write_text(plan.read_text().replace("log_dirs", "log_dir"))
    assert '"log_dir" is unknown' in flowstone.fails(f"partitions move --plan {plan}", 2)


@pytest.mark.skipif(brokers.chosen() is brokers.Kafka, reason="Apache Kafka does not record the users of topics")
def test_the_users_of_a_topic_are_known_after_a_restart(new_broker):
    broker = new_broker().start()
    flowstone = Command(broker.bootstrap, "--timeout", "60s")
    for topic in ("orders", "old"):
        flowstone(f"topics create {topic}")
    assert flowstone.run("produce orders", "x" * 1000 + "\n").returncode == 0
    assert flowstone.run("consume orders --from beginning --exit").returncode == 0
    broker.stop()
    broker.start()
    users = flowstone("who orders")
    assert sorted((row["role"], row["principal"], row["client_id"], row["host"]) for row in users) == [
        (role, "User:ANONYMOUS", "flowstone-cli", "127.0.0.1") for role in ("consumer", "producer")
    ]
    assert all(1000 < row["bytes"] < 1100 and row["software"].startswith("flowstone-cli ") and not row["connected"] for row in users)
    assert flowstone("topics list --unused 30d") == [], "the broker has not recorded users for so long"
    until(lambda: [row["topic"] for row in flowstone("topics list --unused 0")] == ["old", "orders"])
    assert "flowstone-cli" in flowstone.run("topics delete orders").stderr


def test_the_brokers_of_the_client_file_are_used_unless_others_are_named(node, admin, tmp_path):
    file = tmp_path / "client.properties"
    file.write_text(f"bootstrap.servers = PLAINTEXT://{node.bootstrap}, \r\n")
    assert Command(None, "--timeout", "60s")(f"cluster brokers --command-config {file}")[0]["port"] == node.port
    # Both the address and the protocol come from a pipe, which has its content only once.
    piped = f"bootstrap.servers={node.bootstrap}\nsecurity.protocol=other"
    assert "security.protocol=other" in Command(None).fails("cluster id --command-config /dev/stdin", 2, piped)
    file.write_text(f"bootstrap.servers=127.0.0.1:{free_port()}")
    assert admin(f"cluster id --command-config {file}") == admin("cluster id")


def test_a_dry_run_deletes_no_topic(admin):
    admin("topics create spared")
    assert admin("topics delete spared --dry-run") == {"topic": "spared", "deleted": False, "dry_run": True, "exists": True}
    admin.fails("topics delete absent --dry-run", 4)
    assert admin("topics delete absent --dry-run --if-exists")["exists"] is False
    assert admin("topics delete spared")["deleted"] is True


def test_an_unusual_number_is_a_time_only_for_such_timestamps(admin):
    for topic, base in (("early", 0), ("recent", int(time.time()) * 1000 - 60_000)):
        admin(f"topics create {topic} --partitions 1 --config retention.ms=-1")
        produced = admin.run(f"produce {topic} -f json", "".join(f'{{"timestamp": {base + 1000 * at}, "value": "{at}"}}\n' for at in range(1, 6)))
        assert (produced.returncode, produced.stderr.count("is read as milliseconds")) == (0, int(topic == "early"))
    assert admin.run("consume early --until 3000").stdout == "1\n2\n"
    assert [row["new"] for row in admin("groups reset-offsets early --topic early --to-time 3000")] == [2]
    assert [row["new_start"] for row in admin.changes("topics trim early --before-time 3000 --yes")] == [2]
    for line in ("consume recent --until", "groups reset-offsets early --topic recent --to-time", "topics trim recent --yes --before-time"):
        for number in (3000, base // 1000, base * 1000):
            assert "no such timestamps" in admin.fails(f"{line} {number}", 2)

    assert admin.run(f"consume recent --from {base + 2000} --until {base + 5000}").stdout == "2\n3\n4\n"
    for options in (f"--from {base // 1000} -e", f"--from {base * 1000} --until -1s", f"--from 1 --until {base}"):
        done = admin.run(f"consume recent {options}")
        assert (done.returncode, done.stdout, "is read as an offset" in done.stderr) == (0, "", True)


def test_the_last_records_are_counted_without_markers_and_aborted_records(node, admin):
    admin("topics create last --partitions 1")
    producer = transactions.begin(node.bootstrap, "last")
    for number in range(12):
        transactions.write(producer, "last", str(number), 1)
        (producer.abort_transaction if number in {8, 11} else producer.commit_transaction)(HANG_SECONDS)
        producer.begin_transaction()
    until(lambda: admin("topics describe last")[0]["partitions"][0]["end"] == 24)
    for options, want in (("-1", [11]), ("-10", range(2, 12)), ("-13", range(12)), ("-0", []), ("-3 --isolation-level read_committed", [7, 9, 10])):
        assert [int(it) for it in admin.run(f"consume last -e --from {options}").stdout.split()] == list(want)


def test_batches_fit_the_limit_of_their_topic(admin):
    admin("topics create narrow --partitions 1 --config max.message.bytes=2000")
    lines = "a line\n" * 3000
    assert admin("produce narrow", lines)["records"] == 3000
    assert "lower --batch-bytes" in admin.fails("produce narrow --batch-bytes 1MiB", 4, lines)


def test_a_closed_pipe_changes_no_exit_status(admin):
    admin("topics create piped --partitions 1")
    admin("produce piped", "a\n")
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed:
        for line, status in (("cluster can-stop 1", 1), ("topics describe absent", 4), ("produce piped", 0), ("consume piped --from 0", 0)):
            done = subprocess.run([*admin.words, *line.split()], input=b"", stdout=closed, stderr=closed, timeout=HANG_SECONDS, check=False)
            assert done.returncode == status, line


def test_offsets_are_saved_and_restored_as_kafkas_csv(admin, tmp_path):
    admin("topics create saved --partitions 2")
    assert admin.run("produce saved -p 0", "a\nb\nc\n").returncode == 0
    reset, file = "groups reset-offsets savers", tmp_path / "offsets.csv"
    assert "1970-01-01T05:37" in admin.fails(f"{reset} --topic saved --to-time 20261230", 2)
    admin(f"{reset} --topic saved --to-offset 2 --execute")
    file.write_text(admin.run(f"{reset} --all-topics --to-current --export").stdout)
    assert file.read_text() == "saved,0,2\nsaved,1,0\n"
    admin(f"{reset} --all-topics --to-latest --execute")
    assert [(row["committed"], row["new"]) for row in admin(f"{reset} --from-file {file} --execute")] == [(3, 2), (0, 0)]
    file.write_text("saved,0,1\nsaved,7,0\n")
    assert admin.run(f"{reset} --from-file {file} --execute").returncode in (2, 4)
    assert [row["committed"] for row in admin("groups describe savers")["offsets"]] == [2, 0]
