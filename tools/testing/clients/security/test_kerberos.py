"""Logins by GSSAPI, with an MIT KDC: Kafka's tools, kcat, the tool flowstone and the nodes themselves."""

import pytest
from harness.broker import BrokerDied
from harness.kdc import Kdc
from harness.logins import AUTHORIZER, ON_KAFKA, broker_with_controller, client_file, java, of_both, run
from harness.places import FLOWSTONE, IS_FIPS
from harness.until import until

SERVICE = {"sasl.kerberos.service.name": "kafka"}


@pytest.fixture(scope="module")
def kdc(run_folder):
    if IS_FIPS:
        pytest.skip("the FIPS build has no GSSAPI")
    kdc = Kdc(run_folder / "kdc")
    try:
        until(kdc.listens, 60, "the KDC")
        with pytest.MonkeyPatch.context() as patch:
            for variable, value in kdc.environment.items():
                patch.setenv(variable, value)
            yield kdc
    finally:
        kdc.close()


@pytest.fixture(scope="module")
def node(kdc, run_folder):
    """The broker logs in to its controller with its keytab. No rule applies to other names with two parts."""
    rules = "RULE:[2:$1](kafka),RULE:[2:$1-$2@$0](.*-ADMIN@EXAMPLE.COM)s/@.*//L,RULE:[1:$1]"
    keys = {"sasl.kerberos.principal.to.local.rules": rules, "super.users": "User:kafka;User:anna-admin;User:anna"}
    keys |= of_both("GSSAPI", {"sasl.jaas.config": kdc.jaas("kafka/localhost")}) | SERVICE | AUTHORIZER
    with broker_with_controller(run_folder / "kerberos", keys, "localhost") as node:
        yield node


def options(node, jaas, service=SERVICE):
    return ["--bootstrap-server", f"localhost:{node.port}", "--command-config", client_file(node.folder / "client.properties", "GSSAPI", jaas, service)]


def test_kafkas_tools_log_in_as_the_user_that_the_rules_make(kdc, node, name):
    def create(principal):
        done = java("org.apache.kafka.tools.TopicCommand", *options(node, kdc.jaas(principal)), "--create", "--topic", name)
        return done.stdout + done.stderr

    assert "TopicAuthorizationException" in create("ben")
    assert f"Created topic {name}" in create("anna/ADMIN")


def test_kcat_and_the_tool_flowstone_log_in_with_the_tickets_of_kinit(kdc, node):
    kdc.run("kinit", "-kt", str(kdc.keytab("anna")), "anna")
    keys = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=GSSAPI", "sasl.kerberos.min.time.before.relogin=0"]
    done = run("kcat", "-b", f"localhost:{node.port}", "-L", "-m", "60", *(word for key in keys for word in ("-X", key)))
    assert "1 brokers" in done.stdout, done.stderr
    done = run(FLOWSTONE, "topics", "list", *options(node, "com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true;"))
    assert done.returncode == 0, done.stderr


def test_other_names_and_tickets_for_other_services_are_refused(kdc, node):
    def topics(principal, service=SERVICE):
        return run(FLOWSTONE, "topics", "list", *options(node, kdc.jaas(principal), service))

    done = topics("anna")
    assert done.returncode == 0, done.stderr
    assert topics("anna/elsewhere").returncode != 0
    assert ON_KAFKA or "make no name without / and @ of" in node.log.read_text()
    kdc.keytab("web/localhost")
    refused = topics("anna", {"sasl.kerberos.service.name": "web"})
    assert "Authentication failed" in refused.stderr, refused.stderr


def test_a_keytab_without_the_principal_stops_the_start(kdc, run_folder):
    line = kdc.jaas("kafka/localhost").replace('principal="kafka/', 'principal="typo/')
    words = "LoginException" if ON_KAFKA else "No key table entry found for typo/localhost"
    with pytest.raises(BrokerDied), broker_with_controller(run_folder / "typo", of_both("GSSAPI", {"sasl.jaas.config": line}) | SERVICE):
        pass
    assert words in (run_folder / "typo" / "controller" / "broker.log").read_text()


@pytest.mark.skipif(ON_KAFKA, reason="Java has Kerberos built in")
def test_a_host_without_the_library_and_the_fips_build_say_why_they_do_not_start(run_folder, monkeypatch):
    folder = run_folder / "no-library"
    folder.mkdir()
    (folder / "libgssapi_krb5.so.2").touch()  # It is found first, and cannot be loaded.
    monkeypatch.setenv("LD_LIBRARY_PATH", str(folder))
    line = 'com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="kafka.keytab" principal="kafka/localhost";'
    with pytest.raises(BrokerDied), broker_with_controller(folder, of_both("GSSAPI", {"sasl.jaas.config": line}) | SERVICE):
        pass
    assert ("the FIPS build has no GSSAPI" if IS_FIPS else "install libgssapi-krb5-2") in (folder / "controller" / "broker.log").read_text()
