"""Logins by OAUTHBEARER: signed tokens against the keys of an identity provider, for clients, tools and the nodes themselves."""

import hmac
import json
import socket
import struct
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.certificates import Authority
from harness.command import Command
from harness.issuer import AUDIENCE, NAME, SECRET, Issuer, Key, encoded
from harness.logins import AUTHORIZER, ON_KAFKA, broker_with_controller, client_file, java, of_both, run
from harness.places import FLOWSTONE, FLOWSTONED, free_port
from harness.until import HANG_SECONDS, until

PACKAGE = "org.apache.kafka.common.security.oauthbearer"
MODULE = f"{PACKAGE}.OAuthBearerLoginModule required"
INVALID = b'{"status":"invalid_token"}'


@pytest.fixture(scope="module")
def issuer(run_folder):
    """With TLS. `trust` are the JAAS options that trust it."""
    authority = Authority(run_folder / "issuer")
    keys = [Key(authority.folder, kind, kind) for kind in ("ES256", "ES384", "RSA")]
    issuer = Issuer(keys, authority.sign("issuer", "/CN=issuer", "IP:127.0.0.1"))
    issuer.folder, issuer.trust = authority.folder, f'ssl.truststore.type="PEM" ssl.truststore.location="{authority.certificate}"'
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("JAVA_TOOL_OPTIONS", f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={issuer.url}/keys,{issuer.url}/token")
        yield issuer
    issuer.close()


def credentials(issuer, client, secret=SECRET):
    return {
        "sasl.jaas.config": f'{MODULE} clientId="{client}" clientSecret="{secret}" extension_trace="7" {issuer.trust};',
        "sasl.login.callback.handler.class": f"{PACKAGE}.OAuthBearerLoginCallbackHandler",
    }


@pytest.fixture(scope="module")
def node(issuer, run_folder):
    """The broker logs in to its controller with client credentials."""
    handler = {"sasl.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler"}
    keys = {
        "sasl.oauthbearer.jwks.endpoint.url": f"{issuer.url}/keys",
        "sasl.oauthbearer.token.endpoint.url": f"{issuer.url}/token",
        "sasl.oauthbearer.expected.issuer": NAME,
        "sasl.oauthbearer.expected.audience": f"other,{AUDIENCE}",
        "super.users": "User:nodes;User:anna",
    }
    with broker_with_controller(run_folder / "oauth", of_both("OAUTHBEARER", credentials(issuer, "nodes") | handler) | keys | AUTHORIZER) as node:
        yield node


@contextmanager
def connected(node):
    """Gives a function that sends a request in version 1, and returns the response."""

    def call(key, body):
        request = struct.pack(">hhih", key, 1, 1, -1) + body
        client.sendall(struct.pack(">i", len(request)) + request)
        return answers.read(int.from_bytes(answers.read(4)))[4:]

    with socket.create_connection(("127.0.0.1", node.port), timeout=60) as client, client.makefile("rb") as answers:
        yield call


def log_in(node, token):
    """The length of the session in seconds, or None if the token is refused in the error round of RFC 7628."""

    def send(message):
        return call(36, struct.pack(">i", len(message)) + message)

    with connected(node) as call:
        assert call(17, b"\0\x0bOAUTHBEARER")[:2] == b"\0\0"
        answer = send(f"n,,\x01auth=Bearer {token}\x01\x01".encode())
        assert answer[:2] == b"\0\0", answer
        if INVALID not in answer:
            return int.from_bytes(answer[-8:]) / 1000
        last = send(b"\x01")
        assert (last[:2], INVALID in last) == (b"\0\x3a", True), last
        return None


def test_each_algorithm_logs_in_until_the_token_ends(issuer, node):
    keys = {key.name: key for key in issuer.keys}
    for algorithm in ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"):
        assert 500 < log_in(node, keys.get(algorithm, keys["RSA"]).token(algorithm, seconds=600)) <= 600, algorithm


def test_claims_are_checked(issuer, node):
    key, now = issuer.keys[-1], int(time.time())
    for changes in ({"aud": ["a", AUDIENCE]}, {"nbf": now + 20}, {"scope": ["a", "b"]}, {"scope": "a b"}):
        assert log_in(node, key.token(**changes)), changes
    wrong = [{"exp": now - 40}, {"nbf": now + 300}, {"iss": NAME + "/"}, {"aud": "kafka2"}, {"aud": []}, {"sub": " "}, {"sub": 7}, {"scope": ["a", "a"]}]
    for changes in wrong + [{claim: None} for claim in ("exp", "iat", "iss", "aud", "sub")]:
        assert log_in(node, key.token(**changes)) is None, changes


def test_tokens_that_the_issuer_has_not_signed_are_refused(issuer, node):
    good = issuer.keys[-1].token()
    header, claims, signature = good.split(".")
    by_hmac = encoded({"alg": "HS256", "kid": "RSA"}) + "." + claims
    (issuer.folder / "stranger").mkdir()
    for token in (
        f"{encoded({'alg': 'none', 'kid': 'RSA'})}.{claims}.",
        f"{by_hmac}.{encoded(hmac.digest(issuer.key_set().encode(), by_hmac.encode(), 'sha256'))}",
        f"{header}.{issuer.keys[-1].token(sub='nodes').split('.')[1]}.{signature}",
        Key(issuer.folder / "stranger", "RSA").token(),
        "opaque",
    ):
        assert log_in(node, token) is None, token
    assert ON_KAFKA or signature not in node.log.read_text()


def test_a_new_key_is_fetched_and_unknown_keys_cause_few_fetches(issuer, node):
    new, unknown = Key(issuer.folder, "new", "ES256"), Key(issuer.folder, "unknown", "ES256").token("ES256")
    issuer.keys.insert(0, new)
    token = new.token("ES256")
    until(lambda: log_in(node, token), 60, "a login with the new key")
    before, began = issuer.fetches, time.monotonic()
    assert not any(log_in(node, unknown) for _ in range(20))
    assert issuer.fetches - before <= 2 + (time.monotonic() - began) / 10


def test_librdkafka_logs_in_again_before_its_token_ends(issuer, node, name):
    given = []

    def settings(user):
        def token(_):
            given.append(user)
            return issuer.keys[-1].token(seconds=6, sub=user), time.time() + 5

        return {"bootstrap.servers": node.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": token}

    def create(user):
        admin = AdminClient(settings(user))
        made = admin.create_topics([NewTopic(name, 1, 1)])[name]
        until(lambda: admin.poll(0.05) is None or made.done(), 60, "the answer")
        # Not raised: a traceback would keep the client alive. If its own thread then collects it in `token`, librdkafka aborts.
        return made.exception()

    assert create("ben").args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert create("anna") is None
    producer, outcomes, end = Producer(settings("anna")), [], time.monotonic() + 7
    while time.monotonic() < end:
        producer.produce(name, "x", on_delivery=lambda error, _: outcomes.append(error))
        assert producer.flush(60) == 0
        time.sleep(0.2)
    assert set(outcomes) == {None}
    del producer
    renewals = len(given)
    time.sleep(5)
    assert len(given) == renewals, "no client of this test is left"


def tool_file(issuer, node, secret=SECRET, url=None):
    keys = credentials(issuer, "anna", secret) | {"sasl.oauthbearer.token.endpoint.url": url or f"{issuer.url}/token"}
    return client_file(node.folder / "tool.properties", "OAUTHBEARER", keys["sasl.jaas.config"], keys)


def test_kafkas_tools_log_in_with_client_credentials(issuer, node, name):
    words = ["--bootstrap-server", node.bootstrap, "--command-config", tool_file(issuer, node), "--create", "--topic", name]
    done = java("org.apache.kafka.tools.TopicCommand", *words)
    assert f"Created topic {name}" in done.stdout, done.stderr


def test_the_tool_flowstone_logs_in_with_client_credentials_or_a_file(issuer, node):
    def topics(**keys):
        return run(FLOWSTONE, "topics", "list", "--bootstrap-server", node.bootstrap, "--command-config", tool_file(issuer, node, **keys))

    done = topics()
    assert done.returncode == 0, done.stderr
    refused = topics(secret="wrong secret")
    assert (refused.returncode, "invalid_client" in refused.stderr, "wrong secret" in refused.stderr) == (2, True, False), refused.stderr
    file = node.folder / "token"
    file.write_text(f"\ufeff{issuer.keys[-1].token()}\r\n")
    assert topics(url=f"file://{file}").returncode == 0
    file.write_text(issuer.keys[-1].token(aud="others"))
    assert "invalid_token" in topics(url=f"file://{file}").stderr


def test_without_a_handler_tokens_are_unsigned(issuer, run_folder):
    line = {"sasl.jaas.config": f'{MODULE} unsecuredLoginStringClaim_sub="nodes";'}
    with broker_with_controller(run_folder / "unsigned", of_both("OAUTHBEARER", line)) as node:
        assert log_in(node, f"{encoded({'alg': 'none'})}.{encoded({'sub': 'anna', 'exp': time.time() + 60})}.")
        assert log_in(node, issuer.keys[-1].token()) is None
        assert ON_KAFKA or "anybody can authenticate as any user" in node.log.read_text()


def with_keys_at(folder, url, more=None):
    """Clients log in with signed tokens. The controller's listener has no login."""
    handler = {"sasl.jaas.config": f"{MODULE};", "sasl.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler"}
    keys = {
        "listener.security.protocol.map": "BROKER:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "sasl.oauthbearer.jwks.endpoint.url": url,
        "sasl.oauthbearer.expected.issuer": NAME,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
    }
    return broker_with_controller(folder, of_both("OAUTHBEARER", handler) | keys | (more or {}))


def key_file(file, *keys):
    file.write_text(json.dumps({"keys": [key.public for key in keys]}))
    return f"file://{file}"


@pytest.mark.skipif(ON_KAFKA, reason="Kafka's broker needs a token of its own")
def test_a_key_that_is_removed_from_a_file_ends(issuer, run_folder):
    old, new, file = issuer.keys[-1], Key(issuer.folder, "of-file"), run_folder / "keys.json"
    with with_keys_at(run_folder / "file", key_file(file, old, new)) as node:
        token = old.token()
        assert log_in(node, token)
        key_file(file, new)
        until(lambda: log_in(node, token) is None, 30, "the end of the old key")
        file.write_text(json.dumps({"keys": [new.public, {"kid": "cut", "kty": "RSA", "use": "sig"}]}))
        until(lambda: "is not used: it is malformed" in node.log.read_text(), 30, "the warning of the key without a modulus")
        file.write_text("{")
        until(lambda: "it is not JSON" in node.log.read_text(), 30, "the warning")
        assert log_in(node, new.token())


@pytest.mark.skipif(ON_KAFKA, reason="Kafka's broker needs a token of its own")
@pytest.mark.parametrize(("free", "passes"), [("issuer", "iss"), ("audience", "aud")])
def test_an_opt_out_lifts_only_the_check_whose_key_is_missing(issuer, tmp_path, free, passes):
    key = issuer.keys[-1]
    keys = {f"sasl.oauthbearer.allow.unverified.{name}": "true" for name in ("issuer", "audience")} | {f"sasl.oauthbearer.expected.{free}": ""}
    with with_keys_at(tmp_path / "nodes", key_file(tmp_path / "keys.json", key), keys) as node:
        for claim in ("iss", "aud"):
            for value in ("stranger", None):
                assert (log_in(node, key.token(**{claim: value})) is not None) == (claim == passes), (claim, value)
        assert f"accepts OAuth tokens with any {free}" in node.log.read_text()


def node_file(issuer, folder, trust, more=None):
    """The server.properties of a node that takes signed tokens."""
    keys = {
        "process.roles": "broker,controller",
        "node.id": "1",
        "log.dirs": folder / "data",
        "listeners": f"SASL_PLAINTEXT://127.0.0.1:{free_port()},CONTROLLER://127.0.0.1:{free_port()}",
        "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "SASL_PLAINTEXT",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": "127.0.0.1:1",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.mechanism.inter.broker.protocol": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"{issuer.url}/keys",
        "sasl.oauthbearer.expected.issuer": NAME,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": f"{MODULE} {trust};",
        "listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler",
    }
    file = folder / "server.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in (keys | (more or {})).items()))
    return file


def test_a_missing_issuer_is_named_before_and_at_the_start(issuer, tmp_path):
    flowstone, file = Command(None), node_file(issuer, tmp_path, issuer.trust)
    flowstone(f"format -c {file} -t MkU3OEVBNTcwNTJENDM2Qk --standalone")
    flowstone(f"info -c {file}")
    node_file(issuer, tmp_path, issuer.trust, {"sasl.oauthbearer.expected.issuer": ""})
    assert "Set sasl.oauthbearer.expected.issuer" in flowstone.fails(f"info -c {file}", 1)
    done = subprocess.run([FLOWSTONED, "-c", file], capture_output=True, text=True, check=False, timeout=HANG_SECONDS)
    assert (done.returncode, "Set sasl.oauthbearer.expected.issuer" in done.stderr) == (1, True), done.stderr


def test_the_migration_check_names_an_issuer_that_only_the_jvm_trusts(issuer, tmp_path):
    def failures(trust):
        file = node_file(issuer, tmp_path, trust)
        # No node runs, so other checks fail.
        rows = Command(None, "--timeout", "1s")(f"migration check -c {file}", status=1)
        assert [row["state"] for row in rows if row["check"] == "security"] != ["wrong"], rows
        return [row["found"] for row in rows if (row["check"], row["state"]) == ("OAuth and OPA", "wrong")]

    (failure,) = failures("")
    assert failure.startswith("listener SASL_PLAINTEXT: sasl.oauthbearer.jwks.endpoint.url: ")
    assert failures(issuer.trust) == []


@pytest.mark.skipif(ON_KAFKA, reason="Kafka does not start without its provider")
def test_a_node_starts_without_its_provider_and_keeps_the_last_keys(issuer, run_folder):
    port, token = free_port(), issuer.keys[-1].token()
    with with_keys_at(run_folder / "away", f"http://127.0.0.1:{port}/keys", {"sasl.oauthbearer.jwks.endpoint.refresh.ms": "200"}) as node:
        assert log_in(node, token) is None
        provider = Issuer(issuer.keys, port=port)
        try:
            until(lambda: log_in(node, token), 60, "a login once the provider is there")
            until(lambda: "jwks.endpoint.url again" in node.log.read_text(), 30, "the notice")
        finally:
            provider.close()
        until(lambda: node.log.read_text().count("cannot fetch") == 2, 30, "the second warning")
        assert log_in(node, token)


@pytest.mark.skipif(ON_KAFKA, reason="claims give no principals in Kafka")
def test_a_client_whose_group_is_denied_something_has_no_delegation_tokens(issuer, run_folder):
    """Create, renew, expire and describe, each with empty fields."""
    requests = {38: struct.pack(">iq", 0, -1), 39: struct.pack(">iq", 0, -1), 40: struct.pack(">iq", 0, -1), 41: struct.pack(">i", -1)}
    keys = AUTHORIZER | {"super.users": "User:ANONYMOUS;User:admin", "flowstone.claims.principals": "Group:groups", "delegation.token.secret.key": "key"}
    deny_guests = {30: b"\0\0\0\x01\x02\0\x01t\x03\0\x0cGroup:guests\0\x01*\x03\x02"}  # CreateAcls: Read on the topic t.

    def codes(node, requests=requests, **claims):
        with connected(node) as call:
            assert call(17, b"\0\x0bOAUTHBEARER")[:2] == b"\0\0"
            message = f"n,,\x01auth=Bearer {issuer.keys[-1].token(**claims)}\x01\x01".encode()
            assert INVALID not in call(36, struct.pack(">i", len(message)) + message)
            return [int.from_bytes(call(key, body)[:2]) for key, body in requests.items()]

    with with_keys_at(run_folder / "claims", key_file(run_folder / "claims.json", issuer.keys[-1]), keys) as node:
        codes(node, deny_guests, sub="admin")
        until(lambda: codes(node, groups=["guests"])[-1], 60, "the ACL on the broker")
        assert codes(node, groups=["staff"]) == [0, KafkaError.DELEGATION_TOKEN_NOT_FOUND, KafkaError.DELEGATION_TOKEN_NOT_FOUND, 0]
        assert codes(node, groups=["guests"]) == [KafkaError.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED] * 4


@pytest.mark.skipif(ON_KAFKA, reason="Kafka does not come with Strimzi's classes")
def test_strimzis_handler_takes_signed_tokens_until_its_keys_end(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    key, without_use = Key(tmp_path, "key"), Key(tmp_path, "without-use")
    del without_use.public["use"]
    provider = Issuer([key, without_use], authority.sign("issuer", "/CN=issuer", "IP:127.0.0.1"))
    options = {
        "jwks.endpoint.uri": f"{provider.url}/keys",
        "jwks.refresh.seconds": 1,
        "jwks.expiry.seconds": 5,
        "valid.issuer.uri": NAME,
        "username.claim": "name",
        "ssl.truststore.type": "pem",
        "ssl.truststore.location": authority.certificate,
    }
    line = " ".join(f'oauth.{option}="{value}"' for option, value in options.items())
    handler = "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler"
    keys = of_both("OAUTHBEARER", {"sasl.jaas.config": f"{MODULE} {line};", "sasl.server.callback.handler.class": handler})
    keys["listener.security.protocol.map"] = "BROKER:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
    with ExitStack() as running:
        with closing(provider):
            node = running.enter_context(broker_with_controller(tmp_path / "nodes", keys))
            good = key.token(typ="Bearer", name="anna")
            assert log_in(node, good)
            unsigned = f"{encoded({'alg': 'none'})}.{good.split('.')[1]}."
            for token in (unsigned, key.token(name="anna"), key.token(typ="Bearer"), without_use.token(typ="Bearer", name="anna")):
                assert log_in(node, token) is None, token
        until(lambda: log_in(node, good) is None, 30, "the end of the keys")
