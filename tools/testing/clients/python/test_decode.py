"""`flowstone consume --decode` and the console show and search records as JSON. Confluent's serializers have written the values."""

import base64
import html
import json
import re
import uuid
from urllib.parse import quote

import pytest
from confluent_kafka import Producer
from harness.command import PATIENT, Command
from harness.console import console, get, shows
from harness.places import REPO
from harness.registry import USER_INFO, Registry

GOLDEN = json.loads((REPO / "tools/protect/tests/golden/decoded/values.json").read_text())
CASES = GOLDEN["cases"]
ORDER, KEY = (base64.b64decode(next(it["value"] for it in CASES if it["topic"] == topic)) for topic in ("avro", "avro-string"))
DAMAGED = {
    ORDER[:20]: "the value is not valid Avro (schema 2, field full_name)",
    b"\0\0\0\1\0" + ORDER[5:]: "the registry does not have schema 256",
    b"\7" + ORDER[1:]: "the bytes do not begin with the id of a schema",
}


@pytest.fixture
def topic(broker, name):
    """A topic with the damaged values, the golden values, a text and a null."""
    Command(broker.bootstrap, *PATIENT)(f"topics create {name} -p 1")
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for value in DAMAGED:
        producer.produce(name, value)
    for case in CASES:
        producer.produce(name, base64.b64decode(case["value"]), KEY, headers={key: base64.b64decode(it) for key, it in case["headers"].items()})
    producer.produce(name, "text\u202e", (2**40).to_bytes(8))
    producer.produce(name, None, "k")
    assert producer.flush(120) == 0
    return name


@pytest.fixture
def registry():
    with Registry(GOLDEN["registry"]) as registry:
        yield registry


@pytest.fixture
def flowstone(broker, registry, tmp_path):
    """The command, with the registry's password."""
    (tmp_path / "client").write_text(f"schema.registry.url={registry.url}\nschema.registry.basic.auth.user.info={USER_INFO}\n")
    return Command(broker.bootstrap, "--command-config", str(tmp_path / "client"), *PATIENT)


def test_consume_prints_json_and_a_damaged_value_stops_nothing(flowstone, topic):
    def lines(options):
        done = flowstone.run(f"consume {topic} --from beginning --exit --decode {options}")
        assert (done.returncode, f"{topic}-0, offset 1: the value is not decoded" in done.stderr) == (0, True), done.stderr
        assert not re.search("[\x1b\u202e]", done.stdout)
        return done.stdout.splitlines()

    expected = [{"error": why, "hex": value.hex()} for value, why in DAMAGED.items()] + [case["json"] for case in CASES]
    values = lines("")
    assert [json.loads(line) for line in values[:-2]] == expected
    assert values[3].startswith('{"id":-9223372036854775808,"customer":{"full_name":"Anna \\"K\u00f6ln')
    assert lines("-K =")[-3:] == [f'"order-7"={values[-3]}', r"0x0000010000000000=text\u{202e}", "k=null"]
    assert lines("-f full")[3].endswith(f'Z "order-7" {values[3]}')
    records = [json.loads(line) for line in lines("-f json")]
    assert [it["value"] for it in records] == [*expected, "text\u202e", None]
    assert (records[3]["key"], sorted(records[3])) == ("order-7", ["headers", "key", "offset", "partition", "timestamp", "topic", "value"])


def test_consume_fails_at_its_end_if_the_registry_has_failed(broker, registry, topic):
    flowstone, line = Command(broker.bootstrap, *PATIENT), f"consume {topic} --from beginning --exit"
    assert "no schema registry is set" in flowstone.fails(f"{line} --decode", 2)
    assert "--decode" in flowstone.fails(f"{line} --schema-registry {registry.url}", 2)
    done = flowstone.run(f"{line} --decode --schema-registry {registry.url}")
    assert (done.returncode, len(done.stdout.splitlines())) == (1, len(DAMAGED) + len(CASES) + 2)
    assert "HTTP status 401" in json.loads(done.stdout.splitlines()[3])["error"]


def test_a_busy_registry_is_asked_again_and_a_group_skips_no_record(broker, registry, name, tmp_path):
    (tmp_path / "client").write_text(f"schema.registry.url={registry.url}\nbasic.auth.user.info={USER_INFO}\nretries.wait.ms=1\n")
    flowstone = Command(broker.bootstrap, "--command-config", str(tmp_path / "client"), *PATIENT)
    # Apicurio refuses this format for Avro, and Karapace has no GUIDs.
    registry.schemas = registry.schemas | {
        "/schemas/ids/2?format=serialized": {"error_code": 400},
        f"/schemas/guids/{uuid.UUID(int=2**128 - 1)}": {"error_code": 404},
    }
    hashes = [base64.b64encode(bytes([first, 7 if first == 0 else 255]) + 30 * b"\xff").decode() for first in (0, 1)]
    records = [{"value": "text"}, *({"key_base64": key, "value_base64": base64.b64encode(ORDER).decode()} for key in hashes)]
    flowstone(f"topics create {name} -p 1")
    flowstone(f"produce {name} -f json", "".join(f"{json.dumps(it)}\n" for it in records))

    def consume(failures):
        registry.failures = failures
        done = flowstone.run(f"consume {name} --group {name} --from beginning --exit --decode -f json")
        return done.returncode, [json.loads(line) for line in done.stdout.splitlines()]

    status, lines = consume(100 * [503])
    assert (status, [it["value"] for it in lines]) == (1, ["text"])
    status, lines = consume([429, 500, 503])
    assert (status, [(it["key_base64"], it["value"]) for it in lines]) == (0, [(key, CASES[0]["json"]) for key in hashes])


def test_the_console_finds_each_line_that_it_shows(flowstone, topic):
    with console(flowstone) as url:
        page = shows(f"{url}records?topic={topic}", "K\u00f6ln", "00 00 00 00 02 ff", *(f"Not decoded: {why}" for why in list(DAMAGED.values())[:2]))
        assert page.count("Not decoded") == 2, "a binary value without the id of a schema is plain"
        assert not re.search("<b>\U0001f600|[\x1b\u202e]", page)
        for offset in 0, 3, 8, 13:
            single = shows(f"{url}records?topic={topic}&offset={offset}&single=1", 'class="single"')
            lines = html.unescape(re.findall('<code class="[^"]*block">(.*?)</code>', single, re.DOTALL)[-1]).splitlines()
            for text in " ".join(lines), max(lines, key=len):
                shows(f"{url}search?name={topic}&text={quote(text)}", f"offset={offset}&amp;single=1")
        shows(f"{url}search?name={topic}&text=BANNED", "<b>2 matches", "searched as they are stored: 2", "The search is complete")
        shows(f"{url}search?name={topic}&key=order-7", f"<b>{len(CASES)} matches")
        shows(f"{url}search?name={topic}&key=0x0000010000000000", "<b>1 match")


def test_the_console_without_a_registry_says_what_it_needs(broker, topic):
    with console(Command(broker.bootstrap)) as url:
        shows(f"{url}records?topic={topic}", "Give --schema-registry", "00 00 00 00 02 ff")
        assert get(f"{url}records?topic={topic}&offset=2&single=1")[1].count("Not decoded") == 0
