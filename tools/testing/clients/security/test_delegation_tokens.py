"""Delegation tokens with kafka-delegation-tokens: a broker passes the requests on, and clients log in with the tokens by SCRAM."""

import re

import pytest
from harness.logins import AUTHORIZER, ON_KAFKA, broker_with_controller, client_file, of_both, run
from harness.places import FLOWSTONE
from harness.until import until

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
DESCRIBE = ["--describe", "--owner-principal", "User:anna"]
NOT_ALLOWED = "UnsupportedByAuthenticationException"


@pytest.fixture(scope="module")
def node(run_folder):
    users = " ".join(f'user_{user}="secret"' for user in ("admin", "anna", "ben", "eve"))
    keys = of_both("PLAIN", {"sasl.jaas.config": f'{PLAIN} username="admin" password="secret" {users};'}) | AUTHORIZER
    keys |= {
        "listener.name.broker.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
        "listener.name.broker.scram-sha-256.sasl.jaas.config": f"{SCRAM};",
        "super.users": "User:admin",
        "delegation.token.secret.key": "the key of all nodes",
        "delegation.token.expiry.check.interval.ms": "500",
        "flowstone.audit.dir": "audit",
    }
    with broker_with_controller(run_folder / "delegation", keys) as node:
        yield node


def properties(node, who):
    """Of a user, or of a token: its id and its HMAC."""
    if isinstance(who, str):
        return client_file(node.folder / "client.properties", "PLAIN", f'{PLAIN} username="{who}" password="secret";')
    return client_file(node.folder / "client.properties", "SCRAM-SHA-256", f'{SCRAM} username="{who[0]}" password="{who[1]}" tokenauth="true";')


@pytest.fixture
def call(node, bind_tools):
    def call(who, *words, tool="kafka-delegation-tokens", fails=False):
        done = bind_tools(node)(tool, "--command-config", properties(node, who), *words, fails=fails)
        return done.out + done.err

    return call


def create(call, who, *words):
    made = call(who, "--create", "--max-life-time-period", "-1", *words)
    token = re.search(r"(?m)^(\S{22}) +(\S{88}) ", made).groups()
    until(lambda: token[0] in call("admin", *DESCRIBE), 60, "the token on the broker")
    return token


def test_a_token_acts_as_its_owner_until_it_is_expired(node, call, name):
    token = create(call, "anna", "--renewer-principal", "User:ben")
    assert "TopicAuthorizationException" in call(token, "--create", "--topic", name, tool="kafka-topics", fails=True)
    call("admin", "--add", "--allow-principal", "User:anna", "--operation", "Create", "--topic", name, tool="kafka-acls")
    call(token, "--create", "--topic", name, tool="kafka-topics")
    assert run(FLOWSTONE, "topics", "list", "-b", node.bootstrap, "--command-config", properties(node, token)).returncode == 0
    assert "Authentication failed" in call((token[0], "A" * 88), "--list", tool="kafka-topics", fails=True)

    renew = ["--renew", "--renew-time-period", "-1", "--hmac", token[1]]
    expire = ["--expire", "--expiry-time-period", "-1", "--hmac", token[1]]
    for words in (renew, expire, ["--describe"], ["--create", "--max-life-time-period", "-1"]):
        assert NOT_ALLOWED in call(token, *words, fails=True), "a token leads to no other"
    assert [token[0] in call(who, *DESCRIBE) for who in ("anna", "ben", "eve")] == [True, True, False]
    assert token[0] not in call("anna", "--describe"), "the tool asks for an empty list of owners"
    for words in (renew, expire):
        assert "OwnerMismatch" in call("eve", *words, fails=True)
        call("ben", *words)
    assert "NotFound" in call("ben", *renew, fails=True)
    until(lambda: token[0] not in call("admin", *DESCRIBE), 60, "the end of the token")
    assert "Authentication failed" in call(token, "--list", tool="kafka-topics", fails=True)
    if not ON_KAFKA:
        audit = node.folder.parent / "controller" / "audit"

        def lines():
            return "".join(file.read_text() for file in audit.glob("*.jsonl"))

        until(lambda: re.search(f'ExpireDelegationToken.*"DELEGATION_TOKEN".*{token[0]}.*expiry timestamp', lines()), 60, "the audit log")
        assert token[1] not in lines()


def test_a_token_for_another_owner_needs_a_permission(call):
    words = ["--owner-principal", "User:shop"]
    assert "DelegationTokenAuthorization" in call("anna", "--create", "--max-life-time-period", "-1", *words, fails=True)
    call("admin", "--add", "--allow-principal", "User:anna", "--operation", "CreateTokens", "--user-principal", "User:shop", tool="kafka-acls")
    until(lambda: "CREATE_TOKENS" in call("admin", "--list", tool="kafka-acls"), 60, "the ACL on the broker")
    token = create(call, "anna", *words)
    assert re.search(f"{token[0]} .* User:shop +User:anna", call("anna", "--describe", *words))


def test_tokens_that_have_ended_are_removed(call):
    token = create(call, "anna")
    call("anna", "--renew", "--renew-time-period", "1", "--hmac", token[1])
    until(lambda: token[0] not in call("admin", *DESCRIBE), 60, "the sweep")


def test_a_client_without_a_login_gets_no_token(tools, run_folder):
    empty = run_folder / "empty.properties"
    empty.touch()
    for words in (["--describe"], ["--create", "--max-life-time-period", "-1"]):
        done = tools("kafka-delegation-tokens", "--command-config", empty, *words, fails=True)
        assert NOT_ALLOWED in done.out + done.err
