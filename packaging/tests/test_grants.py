"""The commands with which the playbooks take back access, against a node. test_playbook_rules.py has the decisions."""

import json
import shlex
import socket
import subprocess
import sys

import pytest
from folders import ROLE
from quick_build import BUILD

sys.path.insert(0, str(ROLE / "module_utils"))

from flowstone import grants, host

KEYS = ["flowstone.metrics.listener=", "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS"]


@pytest.fixture
def command(tmp_path, monkeypatch):
    # The socket never listens. It keeps the port from other processes.
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        port = str(reservation.getsockname()[1])

        def flowstone(words, stdin=""):
            return host.run(str(BUILD / "release/flowstone"), "-b", f"127.0.0.1:{port}", "--timeout", "2m", *words, stdin=stdin)

        def command(line, stdin=""):
            done = flowstone([*shlex.split(line), "--json"], stdin)
            assert done.returncode == 0, done.stderr
            return json.loads(done.stdout)

        monkeypatch.setattr(host, "flowstone", flowstone)
        sets = [word for key in KEYS for word in ("--set", key)]
        with subprocess.Popen([BUILD / "release/flowstoned", "dev", "--data", tmp_path / "data", "--port", port, *sets]) as node:
            try:
                command("cluster health --wait 2m")
                yield command
            finally:
                node.kill()


def run(command, record, users):
    """What a playbook does with this flowstone_users. Returns the new record."""
    answer = {"users": [it["user"] for it in command("users list")], "acls": command("acls list"), "listed_acls": grants.listed_acls(users)}
    revoked = grants.stale(record, list(users), answer)
    for user, lines in users.items():
        command(f"users set {user}", "a long enough password")
        for line in lines:
            command(f"acls add --principal User:{user} {line}")
    grants.revoke(revoked)
    return grants.next_record(record, list(users), users)


def test_only_the_removed_access_is_taken_back(command):
    command("users set anna", "a long enough password")
    for line in ("--topic salaries --operation Read", "--topic orders --operation Write --host 10.0.0.1"):
        command(f"acls add --principal User:shop {line}")
    by_hand = command("acls list")
    others = ["--operation Describe --cluster", "--deny --operation All --topic=-secret --prefixed", "--operation Write --transactional-id t --host 10.0.0.2"]
    first = {"shop": ["--role producer --topic orders", *others], "billing": ["--role consumer --topic orders --group billing"]}
    record = run(command, grants.empty(), first)
    assert (record["logins"], len(record["acls"])) == (["billing", "shop"], 9)
    assert run(command, record, first) == record

    record = run(command, record, {"shop": ["--operation Write --topic orders"]})
    assert [grants.text_of(it) for it in command("acls list") if it not in by_hand] == ["Allow Write on Topic orders for User:shop"]
    assert [it["user"] for it in command("users list")] == ["anna", "shop"]

    assert run(command, record, {}) == {"serial": 3, "logins": [], "acls": []}
    assert (command("acls list"), [it["user"] for it in command("users list")]) == (by_hand, ["anna"])
