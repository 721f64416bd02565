"""Nothing leaves a site by accident, nothing is left out silently, and Confluent's deserializers read what leaves."""

import json
import signal

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from harness import transactions
from harness.command import PATIENT, Command
from harness.mirror import Mirror, Node, produce
from harness.registry import USER_INFO, Registry
from harness.secured import is_kafka
from harness.until import HANG_SECONDS, until

pytestmark = pytest.mark.skipif(is_kafka(), reason="both clusters are Flowstone")
WAITS = "Until then, this file is not in force"
PERSON = {"id": 7, "schema": json.dumps({"type": "record", "name": "Person", "fields": [{"name": "id", "type": "string"}]})}
ANNA = "\0\0\0\0\x07\x0eannabel"


@pytest.fixture(scope="module")
def sites(run_folder):
    nodes = [Node(run_folder / f"rules-{alias}") for alias in "ab"]
    try:
        yield [node.start() for node in nodes]
    finally:
        for node in nodes:
            node.close()


@pytest.fixture
def new_mirror(sites, tmp_path, name):
    """Makes a flow a->b for the test's topic, which exists. `rule` has the keys of its field rule."""
    made = []
    sites[0].cli(f"topics create {name} --partitions 1")
    sites[0].cli(f"mirror keygen {tmp_path / 'keys'}")

    def make(rule=None, protect=None, keys=None):
        common = {"a->b.enabled": "true", "topics": name, "group.id": name, "mode": "exact", "emit.heartbeats.enabled": "false"}
        common |= {"offset.storage.partitions": "1"}
        if rule:
            rule = {"topics": name, "format": "json", "keep": ""} | rule
            protect = {"key.file": tmp_path / "keys"} | {f"r.{key}": value for key, value in rule.items()} | (protect or {})
        common |= {f"a->b.protect.{key}": value for key, value in (protect or {}).items()}
        made.append(Mirror(tmp_path / f"{len(made)}.properties", {"a": sites[0].client_keys, "b": sites[1].client_keys}, common | (keys or {})))
        made[-1].cli = Command(None, *PATIENT, "mirror")
        return made[-1]

    yield make
    for mirror in made:
        mirror.stop(signal.SIGKILL)


def of_registry(*servers):
    return {"schema.registry.url": ",".join(it.url for it in servers), "schema.registry.basic.auth.user.info": USER_INFO}


def copy_all(mirror):
    mirror.start()
    until(mirror.has_caught_up, pause=0.2)
    assert mirror.stop() == 0


def assert_waits(mirror):
    mirror.start()
    until(lambda: mirror.has_logged(WAITS) or mirror.has_logged("copies share"))
    assert mirror.has_logged(WAITS)


def assert_ends(mirror, cause):
    assert (mirror.process.wait(HANG_SECONDS), mirror.has_logged(cause)) == (2, True)


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_a_process_with_an_old_file_or_other_keys_sends_nothing(sites, new_mirror, name, tmp_path, mode):
    (a, b), rule, keys, secret = sites, {"token": "card"}, {"mode": mode}, json.dumps({"card": f"SECRET of {name}"})
    a.cli(f"mirror keygen {tmp_path / 'other'}")
    right, stale = new_mirror(rule, keys=keys), new_mirror(keys=keys)
    produce(a, name, [secret])
    right.start()
    until(right.has_caught_up, pause=0.2)
    assert_waits(stale)
    assert right.stop() == 0
    produce(a, name, [secret])
    assert_ends(stale, "this file has no rule for it")
    other_keys = new_mirror(rule, {"key.file": tmp_path / "other"}, keys)
    other_keys.start()
    assert_ends(other_keys, "another key file")
    assert "protect.version = 1" in new_mirror({"keep": "card"}, keys=keys).fails("plan", 1)
    assert not any(secret.encode() in stream for stream in b.link.recorded())
    copy_all(new_mirror(None, {"version": 1}, keys))
    assert transactions.read(b.bootstrap, f"a.{name}")[1:] == [secret]


@pytest.mark.whole
def test_a_frozen_process_sends_nothing_after_a_rule_was_added(sites, new_mirror, name):
    (a, b), stale, right = sites, new_mirror(), new_mirror({"keep": "id"})
    produce(a, name, ["{}"])
    stale.start()
    until(stale.has_caught_up, pause=0.2)
    stale.process.send_signal(signal.SIGSTOP)
    right.start()
    until(lambda: right.has_logged("copying"))
    produce(a, name, [json.dumps({"card": f"SECRET of {name}"})])
    stale.process.send_signal(signal.SIGCONT)
    until(lambda: stale.has_logged(WAITS) or stale.has_logged("of 2") or stale.process.poll())
    assert not any(f"SECRET of {name}".encode() in stream for stream in b.link.recorded())


def test_two_plants_with_one_file_do_not_share_partitions(new_mirror, new_broker):
    first = new_mirror()
    first.start()
    other = new_broker().start()
    until(lambda: first.has_logged("copying"))
    assert_waits(new_mirror(keys={"a.bootstrap.servers": other.bootstrap}))


def test_verify_applies_the_rule(sites, new_mirror, name):
    rule = {"keep": "id", "encrypt": "card", "on-error": "drop"}
    produce(sites[0], name, ['{"id":1,"card":true}', "broken", '{"id":2}'])
    mirror = new_mirror(rule)
    copy_all(mirror)
    stricter = new_mirror(rule | {"keep": ""})
    assert [row["difference"] for row in stricter.rows("verify", 1)] == ["the records at offset 0 differ"]
    assert [row["compared"] for row in stricter.rows("verify --offsets-only")] == ["offsets"]
    assert [(row["equal_records"], row["dropped_records"]) for row in mirror.rows("verify")] == [(2, 1)]
    assert mirror.has_logged(f"drops records of {name}-0, such as offset 1: the value is not valid JSON")


def test_verify_finds_a_record_in_clear(sites, new_mirror, name):
    produce(sites[0], name, ['{"card":1}'])
    copy_all(new_mirror())
    assert "left without its field rule" in new_mirror({"encrypt": "card"}).rows("verify", 1)[0]["difference"]


@pytest.mark.whole
def test_a_rule_outlasts_a_failover_and_spares_the_records_of_the_target(sites, new_mirror, name):
    (a, b), keys = sites, {"b->a.enabled": "true", "b->a.topics": f"a.{name}", "refresh.topics.interval.seconds": "1"}
    mirror = new_mirror({"keep": "id"}, keys=keys)
    produce(a, name, ['{"id":1,"card":1}'])
    copy_all(mirror)
    mirror.rows("promote --to b --all")
    until(lambda: b.cli.run(f"produce a.{name}", '{"id":2,"card":2}\n').returncode == 0)
    mirror.rows("return --to a --all")
    copy_all(mirror)
    mirror.rows("promote --to a --all")
    mirror.rows("return --to b --all")
    until(lambda: [row["state"] for row in mirror.rows("plan --to b")] == ["mirrored"])
    assert "this file has no rule for it" in new_mirror().fails("plan", 1)
    assert [row["equal_records"] for row in mirror.rows("verify --to b")] == [2]


def test_no_record_is_dropped_for_a_registry_that_lags(sites, new_mirror, name):
    produce(sites[0], name, [ANNA])
    with Registry({}) as follower, Registry({}) as leader:
        mirror = new_mirror({"format": "avro", "keep": "id", "on-error": "drop"}, of_registry(follower, leader))
        mirror.start()
        until(lambda: leader.requests > 3 or mirror.has_caught_up(), pause=0.2)
        leader.schemas["/schemas/ids/7"] = PERSON
        until(mirror.has_caught_up, pause=0.2)
    assert transactions.read(sites[1].bootstrap, f"a.{name}") == [ANNA]


def test_only_a_registry_that_knows_the_topic_drops_its_records(sites, new_mirror, name):
    produce(sites[0], name, [ANNA])
    with Registry({}) as registry:
        mirror = new_mirror({"format": "avro", "keep": "id", "on-error": "drop"}, of_registry(registry))
        assert "may be the wrong registry" in mirror.fails("plan", 1)
        registry.schemas[f"/subjects/{name}-value/versions/latest"] = {"id": 8}
        assert "drops 1 of 1 sampled records" in mirror.fails("plan", 1)
        copy_all(new_mirror({"format": "avro", "keep": "id", "on-error": "drop"}, of_registry(registry) | {"schema.registry.unknown.wait.ms": 1}))
        registry.schemas["/schemas/ids/7"] = PERSON
        assert [row["difference"] for row in mirror.rows("verify", 1)] == ["the target lacks offset 0"]


def test_the_registry_gets_the_subject_the_ids_of_confluent_cloud_and_a_new_token(sites, new_mirror, name):
    produce(sites[0], name, [ANNA])
    schemas = {"/schemas/ids/7": {"schema": '"int"'}, f"/schemas/ids/7?subject={name}-value": PERSON}
    # This token has expired in 1970, so each request needs a new one.
    token = "eyJhbGciOiJub25lIn0.eyJleHAiOjF9."
    with Registry(schemas) as registry, Registry({"/": {"access_token": token}}) as issuer:
        registry.needed_headers = {"Authorization": f"Bearer {token}", "target-sr-cluster": "lsrc-1", "Confluent-Identity-Pool-Id": "pool-1"}
        keys = {"credentials.source": "OAUTHBEARER", "issuer.endpoint.url": issuer.url, "logical.cluster": "lsrc-1", "identity.pool.id": "pool-1"}
        keys |= dict(zip(("client.id", "client.secret"), USER_INFO.split(":"), strict=True))
        protect = {"schema.registry.url": registry.url} | {f"schema.registry.bearer.auth.{key}": value for key, value in keys.items()}
        assert new_mirror({"format": "avro", "keep": "id"}, protect).rows("plan")[0]["sample"].endswith("annabel")
        assert issuer.requests == registry.requests > 1


def deserialized(node, topic, registry, kind):
    """The key and the value of the first record."""
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    record = consumer.poll(HANG_SECONDS)
    consumer.close()
    client = SchemaRegistryClient({"url": registry.url, "basic.auth.user.info": USER_INFO})
    read = kind(schema_str=None, schema_registry_client=client)
    parts = {MessageField.KEY: record.key(), MessageField.VALUE: record.value()}
    return [read(data, SerializationContext(topic, part, record.headers())) for part, data in parts.items()]


def test_the_json_deserializer_takes_a_protected_value(sites, new_mirror, name):
    fields = {"total": {"type": "number", "minimum": 1}, "state": {"$ref": "state.json"}, "email": {"type": ["string", "null"]}, "notes": {"type": "string"}}
    schema = json.dumps({"type": "object", "properties": fields, "required": list(fields)})
    schemas = {
        "/schemas/ids/7": {"schemaType": "JSON", "schema": schema, "references": [{"name": "state.json", "subject": "state", "version": 1}]},
        "/subjects/state/versions/1": {"schemaType": "JSON", "schema": '{"enum": ["new", "paid"]}', "id": 6, "subject": "state", "version": 1},
    }
    produce(sites[0], name, ["\0\0\0\0\x07" + json.dumps({"total": 9.5, "state": "paid", "email": "a@example.org", "notes": "ring"})])
    with Registry(schemas) as registry:
        rule = {"format": "json-schema", "mask": "total, state", "encrypt": "notes"}
        copy_all(new_mirror(rule, of_registry(registry)))
        _, value = deserialized(sites[1], f"a.{name}", registry, JSONDeserializer)
        assert (value.pop("notes")[:4], value) == ("fs1.", {"total": 1, "state": "new", "email": None})
        numbers = new_mirror(rule | {"mask": "state", "encrypt": "notes, total"}, of_registry(registry))
        assert "the field `total` breaks `type`" in numbers.fails("plan", 1)


@pytest.mark.parametrize("rule", [{"key": "keep", "keep": "id"}, {"key": "token", "key-format": "avro", "token": "id"}], ids=["keep", "token"])
def test_the_avro_deserializer_takes_a_key_that_joins_its_field(sites, new_mirror, name, rule):
    producer = Producer({"bootstrap.servers": sites[0].bootstrap})
    producer.produce(name, ANNA, "\x0eannabel", headers={"__key_schema_id": b"\1" * 17})
    assert producer.flush(HANG_SECONDS) == 0
    with Registry({"/schemas/ids/7": PERSON, "/schemas/guids/01010101-0101-0101-0101-010101010101": {"schema": '"string"'}}) as registry:
        mirror = new_mirror(rule | {"format": "avro"}, of_registry(registry))
        mirror.rows("plan")
        copy_all(mirror)
        key, value = deserialized(sites[1], f"a.{name}", registry, AvroDeserializer)
    assert (value, key == "annabel") == ({"id": key}, rule["key"] == "keep")


def test_the_length_of_an_encrypted_boolean_tells_nothing(sites, new_mirror, name):
    produce(sites[0], name, ['{"a":true}', '{"a":false}'])
    copy_all(new_mirror({"encrypt": "a"}))
    assert [len(value) for value in transactions.read(sites[1].bootstrap, f"a.{name}")] == [165, 165]


def test_a_plan_names_a_path_that_matches_nothing(sites, new_mirror, name):
    with Registry({f"/subjects/{name}-value/versions/latest": PERSON, "/schemas/ids/7": PERSON}) as registry:
        assert "`ID` matches no field" in new_mirror({"format": "avro", "keep": "*", "mask": "ID"}, of_registry(registry)).fails("plan", 1)
    produce(sites[0], name, ['{"id":1,"customer":{"email":"a"}}'])
    for keep, status in (("customer", 1), ("id", 0)):
        assert "`customer.emial` matches no field" in new_mirror({"keep": keep, "mask": "customer.emial"}).fails("plan", status)


@pytest.mark.parametrize("mode", ["exact", "copy"])
def test_a_misspelt_path_is_refused_before_its_rule_is_recorded(sites, new_mirror, name, mode):
    def with_mask(paths):
        return new_mirror({"keep": "customer", "mask": paths}, keys={"mode": mode})

    produce(sites[0], name, ['{"customer":{"card":"4111"}}'])
    assert "`customer.crad` matches no field" in with_mask("customer.crad").fails("run", 2)
    assert f"a.{name}" not in sites[1].cli.run("topics list").stdout.split()
    optional = with_mask("customer.card, customer.phone:optional")
    optional.rows("plan")
    copy_all(optional)

    # No record has the phone, but its path is recorded.
    produce(sites[0], name, ['{"customer":{"card":"4112"}}'])
    copy_all(with_mask("customer.card, customer.phone"))

    produce(sites[0], name, ['{"customer":{"card":"4113","email":"anna"}}'])
    changed = with_mask("customer.card, customer.phone:optional, customer.emial")
    changed.start()
    until(lambda: changed.has_logged(f"error: topic {name}: protect.r: `customer.emial` matches no field"))
    assert changed.stop() == 0
    assert transactions.read(sites[1].bootstrap, f"a.{name}") == ['{"customer":{"card":"****"}}'] * 2


def test_a_restored_topic_does_not_leave_without_the_rule_of_its_original(sites, new_mirror, name, tmp_path):
    def states(rule):
        return [row["state"] for row in new_mirror(rule, keys={"topics": f"{name}.*"}).status()]

    produce(sites[0], name, ['{"card":"4111"}'])
    sites[0].cli(f"backup run {tmp_path}/backup --once --topics {name}")
    sites[0].cli(f"backup restore {tmp_path}/backup {name} --as {name}-before")
    assert states({"mask": "card"}) == ["refused", "new"]
    assert states({"mask": "card", "topics": f"{name}.*"}) == states(None) == ["new", "new"]


def test_a_flow_can_deny_by_default(sites, new_mirror, name):
    sites[0].cli(f"topics create {name}-new")
    mirror = new_mirror(None, {"unchanged": name}, {"topics": f"{name}.*"})
    assert [row["state"] for row in mirror.rows("plan", 1)] == ["new", "refused"]


def test_an_exclusion_wins_over_heartbeats_or_is_reported(sites, new_mirror, name):
    sites[0].cli(f"topics create {name}.heartbeats")
    try:
        mirror = new_mirror(keys={"mode": "copy", "topics.exclude": f"{name}.heartbeats, payrol"})
        assert [row["topic"] for row in mirror.rows("plan")] == [name]
        assert "`payrol` of topics.exclude matches no topic" in mirror.fails("plan", 0)
    finally:
        sites[0].cli(f"topics delete {name}.heartbeats")


def test_every_named_topic_has_a_row(sites, new_mirror, name):
    states = {f"b.{name}": "named as a copy", f"{name}.replica": "excluded", f"{name}-misspelt": "missing"}
    for topic in list(states)[:2]:
        sites[0].cli(f"topics create {topic}")
    mirror = new_mirror(keys={"topics": ", ".join([name, *states])})
    copy_all(mirror)
    for command in ("plan", "status"):
        assert {row["topic"]: row["state"] for row in mirror.rows(command, 1)} == states | {name: "mirrored"}
    assert "Nothing is promoted" in mirror.fails("promote --all", 1)
    for text in (mirror.log.read_text(), mirror.fails("promote --all --force", 0)):
        assert all(f"{topic} is not copied" in text for topic in states)


def test_a_partition_that_begins_at_its_end_is_logged(sites, new_mirror, name):
    produce(sites[0], name, ["old"])
    mirror = new_mirror(keys={"mode": "copy", "a.consumer.auto.offset.reset": "latest"})
    copy_all(mirror)
    assert mirror.has_logged(f"{name}-0 begins at its end, offset 1")


@pytest.mark.parametrize(
    ("rule", "keys", "status", "text"),
    [
        (None, {"topics.exclude": "payroll # stays"}, 2, "matches no name"),
        ({"keep": "customer", "mask": "customer/email"}, {}, 2, "is not a path"),
        (None, {"mode": "copy", "consumer.auto.offset.reset": "latest"}, 0, "no effect: consumer.auto.offset.reset"),
        (None, {"exclude.internal.topics": "true"}, 0, "no effect: exclude.internal.topics"),
        ({"topics": "(?!other).*", "keep": "id"}, {}, 0, "its paths are not checked"),
    ],
)
def test_a_plan_judges_the_lines_of_a_file(new_mirror, rule, keys, status, text):
    assert text in new_mirror(rule, keys=keys).fails("plan", status)


def test_a_copy_does_not_go_back_to_an_alias_with_the_separator(sites, new_mirror, name):
    sites[0].cli(f"topics create dc-2-{name}")
    keys = {"mode": "copy", "topics": f".*{name}", "replication.policy.separator": "-", "target.cluster.alias": "dc-2"}
    assert [row["state"] for row in new_mirror(keys=keys).rows("plan")] == ["new", "named as a copy"]
