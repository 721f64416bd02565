"""The steps of migrate_back on one host, with a stand-in for systemd. test_migrate.py has the real Kafka."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest
from folders import ROLE
from quick_build import BUILD

sys.path.insert(0, str(ROLE / "module_utils"))

from flowstone import RefusalError, host, kafka, migration, properties, survey


@pytest.fixture
def node(tmp_path, monkeypatch):
    """A migrated node. The services in `failing` do not start."""
    node = SimpleNamespace(file=tmp_path / "kafka.properties", running={host.SERVICE}, failing=set(), command="kafka-server-start.sh")
    node.state, node.findings, node.is_exported = "enabled", [], True
    for name in ("CONFIG", "RECORD", "REPLACED", "UNITS"):
        monkeypatch.setattr(kafka, name, tmp_path / name)
    (tmp_path / "meta.properties").touch()

    def run(program, *words, **_):
        if "check-back" in words:
            return subprocess.CompletedProcess(words, 0, json.dumps(node.findings), "")
        if "export" in words:
            return subprocess.CompletedProcess(words, 0 if node.is_exported else 1, "", "")
        if program == "flowstoned":
            return subprocess.run([BUILD / "release" / program, *words], capture_output=True, text=True, check=True)
        if words[0] == "start" and words[-1] not in node.failing:
            node.running.add(words[-1])
        if words[0] == "stop":
            node.running.discard(words[-1])
        if words == ("enable", "kafka.service"):
            node.state = "enabled"
        shown = f"LoadState=loaded\nUnitFileState={node.state}\nExecStart={{ path=/a ; argv[]={node.command} ; ignore_errors=no ; pid=0 }}\n"
        return subprocess.CompletedProcess(words, 0, shown, "")

    def wait_for(unit, *_):
        if unit not in node.running:
            raise RefusalError(f"{unit} has stopped.")

    def migrate(of_kafka, of_flowstone, **noted):
        node.file.write_text(f"log.dirs={tmp_path}\n{of_kafka}")
        node.configure(of_flowstone)
        keys = list(properties.parse(kafka.CONFIG.read_text()))
        kafka.RECORD.write_text(json.dumps({"unit": "kafka.service", "file": str(node.file), "keys": keys, **noted}))
        kafka.REPLACED.write_text(kafka.DONE)

    monkeypatch.setattr(host, "run", run)
    monkeypatch.setattr(host, "wait_for", wait_for)
    monkeypatch.setattr(host, "wait_until_in_sync", lambda *_: wait_for(host.SERVICE))
    monkeypatch.setattr(host.os, "fchown", lambda *_: None)
    node.migrate = migrate
    node.configure = lambda keys: kafka.CONFIG.write_text(f"log.dirs={tmp_path}\n{keys}")
    return node


def keys_of(file):
    return {key: value for key, value in properties.parse(host.read(file)).items() if key != "log.dirs"}


def objections():
    """The refusals and the questions of migrate_back."""
    found = SimpleNamespace(kafka=survey.kafka_state("", "", True)[0], is_enabled=True, machine=[])
    member = SimpleNamespace(name="n1", wanted=SimpleNamespace(only=[], instance=""), found=found, formatted={}, is_running=True, now=SimpleNamespace(keys={}))
    cluster = SimpleNamespace(playbook="migrate_back", unreachable=[], members=[member], reached=[member], with_data=[], fenced=[])
    return " ".join(migration.refusals(cluster, member)), " ".join(migration.questions(cluster, member))


def test_kafka_loses_the_keys_that_flowstone_ran_without_and_keeps_its_plugins(node):
    plugins = "create.topic.policy.class.name=a.Policy\nmetric.reporters=a.Reporter\nreporter.url=a\n"
    node.migrate(f"log.retention.ms=1000\nlog.retention.bytes=1\n{plugins}", "log.retention.hours=720\n")
    kafka.to_kafka(1)
    assert keys_of(node.file) == properties.parse(plugins) | {"log.retention.hours": "720"}


@pytest.mark.parametrize(
    ("then", "now", "keys", "is_refused", "is_asked"),
    [
        ("--override log.retention.ms=1", None, "log.retention.ms=2", True, False),
        ("--override log.retention.ms=1", None, "log.retention.hours=720", True, False),
        ("--override log.retention.ms=1", "", "log.retention.ms=2", False, False),
        ("--override log.retention.ms=${TIME}", None, "log.retention.ms=1", False, False),
        ("--override log.retention.ms=1", "--override=log.retention.ms=3", "log.retention.ms=1", True, False),
        ("$OPTIONS", None, "log.retention.ms=2", False, True),
        ("$OPTIONS", None, "log.retention.ms=1", False, False),
    ],
)
def test_an_override_of_kafka_must_have_flowstones_value(node, then, now, keys, is_refused, is_asked):
    node.migrate("", keys, command=f"start {then}".split(), overrides={"log.retention.ms": "1"})
    node.command = f"start {then if now is None else now}"
    assert ["log.retention.ms" in it for it in objections()] == [is_refused, is_asked]


@pytest.mark.parametrize(
    ("check", "state", "is_exported", "question"),
    [
        ("way back", "ok", True, ""),
        ("revocation", "warning", True, "Revocation: found. Advice."),
        ("features", "wrong", True, "Features: found. Advice."),
        ("tiered topics", "warning", False, "Tiered topics: found. Advice."),
        ("tiered topics", "warning", True, ""),
    ],
)
def test_what_would_stop_working_is_a_question_and_no_refusal(node, check, state, is_exported, question):
    node.migrate("", "", command=[node.command])
    node.findings, node.is_exported = [{"check": check, "state": state, "found": "found", "advice": "Advice."}], is_exported
    assert objections() == ("", question)


def test_a_second_service_does_not_take_the_files_of_the_first(node, monkeypatch):
    node.migrate("", "node.id=11\n")
    monkeypatch.setattr(survey, "CONFIG", kafka.CONFIG)
    monkeypatch.setattr(kafka, "runs", lambda _: True)
    for running, is_refused in [(11, False), (1, True)]:
        monkeypatch.setattr(kafka, "Kafka", lambda *_, running=running: SimpleNamespace(text=f"node.id={running}"))
        assert ("flowstone_instance" in survey.kafka_state("controller.service", "/file", False)[0]["problem"]) == is_refused


@pytest.mark.parametrize(("before", "after"), [("disabled", "enabled"), ("generated", "generated")])
def test_kafka_starts_at_the_next_boot(node, before, after):
    node.migrate("", "")
    node.state = before
    kafka.to_kafka(1)
    assert node.state == after


def test_flowstone_goes_on_if_kafkas_file_is_missing(node):
    node.migrate("", "")
    node.file.unlink()
    with pytest.raises(FileNotFoundError):
        kafka.to_kafka(1)
    assert node.running == {host.SERVICE}
    assert f"{node.file} is missing" in objections()[0]


def test_flowstone_starts_again_if_kafkas_file_cannot_be_written(node):
    node.migrate("", "num.partitions=2\n")
    node.file.with_name("kafka.properties.before-flowstone").mkdir()
    with pytest.raises(RefusalError, match="The node runs Flowstone again"):
        kafka.to_kafka(1)
    assert node.running == {host.SERVICE}


@pytest.mark.parametrize("failing", [{"kafka.service"}, {"kafka.service", host.SERVICE}])
def test_a_failed_attempt_leaves_nothing_in_kafkas_file(node, failing):
    node.migrate("log.retention.hours=1\n", "log.retention.hours=1\n")
    node.configure("log.retention.hours=2\nbad.for.kafka=1\n")
    node.failing = failing
    with pytest.raises(RefusalError, match=r"kafka\.service has stopped"):
        kafka.to_kafka(1)
    assert keys_of(node.file) == {"log.retention.hours": "1"}

    node.configure("log.retention.hours=3\n")
    node.failing = set()
    kafka.to_kafka(1)
    assert [keys_of(node.file), keys_of(f"{node.file}.before-flowstone")] == [{"log.retention.hours": "3"}, {"log.retention.hours": "1"}]
