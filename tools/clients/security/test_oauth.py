"""Logins by OAUTHBEARER: signed tokens against the keys of an identity provider, for clients, tools and the nodes themselves."""

import hmac
import socket
import struct
import time

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.certificates import Authority
from harness.issuer import AUDIENCE, NAME, SECRET, Issuer, Key, encoded
from harness.logins import AUTHORIZER, ON_KAFKA, broker_with_controller, client_file, java, of_both, run
from harness.places import FLOWSTONE
from harness.until import until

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


def log_in(node, token):
    """The length of the session in seconds, or None if the token is refused in the error round of RFC 7628."""

    def call(key, body):
        request = struct.pack(">hhih", key, 1, 1, -1) + body
        client.sendall(struct.pack(">i", len(request)) + request)
        return answers.read(int.from_bytes(answers.read(4)))[4:]

    def send(message):
        return call(36, struct.pack(">i", len(message)) + message)

    with socket.create_connection(("127.0.0.1", node.port), timeout=60) as client, client.makefile("rb") as answers:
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
    def settings(user):
        def token(_):
            return issuer.keys[-1].token(seconds=6, sub=user), time.time() + 5

        return {"bootstrap.servers": node.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": token}

    def create(user):
        admin = AdminClient(settings(user))
        made = admin.create_topics([NewTopic(name, 1, 1)])[name]
        until(lambda: admin.poll(0.05) is None or made.done(), 60, "the answer")
        made.result()

    with pytest.raises(KafkaException) as refused:
        create("ben")
    assert refused.value.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    create("anna")
    producer, outcomes, end = Producer(settings("anna")), [], time.monotonic() + 7
    while time.monotonic() < end:
        producer.produce(name, "x", on_delivery=lambda error, _: outcomes.append(error))
        assert producer.flush(60) == 0
        time.sleep(0.2)
    assert set(outcomes) == {None}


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
        assert ON_KAFKA or "everybody can log in as any user" in node.log.read_text()
