"""What each build says about FIPS, and what the FIPS build refuses. fips.py makes that build, and says how to test it."""

import json
import os
import socket
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.certificates import PASSWORD, Authority, openssl
from harness.places import BUILD, FLOWSTONE, FLOWSTONED, IS_FIPS, REPO, free_port
from harness.secured import Secured, is_kafka

MODULE = BUILD / "tools" / "fips" / "fips.so"
STORES = REPO / "tls" / "tests" / "golden" / "stores"
APPROVED = "fips: approved (OpenSSL FIPS Provider 3.1.2, certificate #4985)"
NO_EXTENDED_MASTER_SECRET = 1  # SSL_OP_NO_EXTENDED_MASTER_SECRET

pytestmark = pytest.mark.skipif(is_kafka(), reason="Apache Kafka has no such build")


def run(*words: str | Path, **env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, env=os.environ | env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture(scope="module")
def metrics_port() -> int:
    return int(free_port())


@pytest.fixture(scope="module")
def node(run_folder: Path, metrics_port: int) -> Iterator[Secured]:
    folder = run_folder / "fips"
    node = Secured(folder, Authority(folder / "ca"), {"flowstone.metrics.listener": f"127.0.0.1:{metrics_port}"})
    yield node.start()
    node.close()


def test_the_tool_the_log_and_the_metric_name_the_module(node: Secured, metrics_port: int) -> None:
    said = run(FLOWSTONE, "fips", "status")
    assert (said.returncode, said.stdout.splitlines()[0]) == ((0, APPROVED) if IS_FIPS else (1, "fips: not a FIPS build"))
    facts = json.loads(run(FLOWSTONE, "fips", "status", "--json").stdout)
    assert (facts["fips_build"], facts["approved"], facts["certificate"]) == (IS_FIPS, IS_FIPS, 4985 if IS_FIPS else None)
    assert (APPROVED in node.log.read_text()) == IS_FIPS
    series = '{module="OpenSSL FIPS Provider",version="3.1.2",certificate="4985"} 1' if IS_FIPS else " 0"
    with urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/metrics", timeout=30) as answer:
        assert f"\nflowstone_fips_approved{series}\n" in answer.read().decode()


def connects(node: Secured, port: int, *words: str) -> bool:
    return run("openssl", "s_client", "-connect", f"127.0.0.1:{port}", "-CAfile", node.authority.certificate, "-verify_return_error", *words).returncode == 0


@pytest.mark.parametrize(
    ("offer", "is_approved"),
    [
        ("-tls1_3 -ciphersuites TLS_AES_128_GCM_SHA256", True),
        ("-tls1_3 -ciphersuites TLS_AES_256_GCM_SHA384 -groups P-384", True),
        ("-tls1_3 -groups X25519:P-256", True),
        ("-tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384", True),
        ("-tls1_3 -ciphersuites TLS_CHACHA20_POLY1305_SHA256", False),
        ("-tls1_2 -cipher ECDHE-ECDSA-CHACHA20-POLY1305", False),
        ("-tls1_3 -groups X25519", False),
    ],
)
def test_only_the_fips_build_wants_approved_algorithms(node: Secured, offer: str, is_approved: bool) -> None:
    assert connects(node, node.tls, *offer.split()) == (is_approved or not IS_FIPS)


def test_only_the_fips_build_wants_the_extended_master_secret(node: Secured) -> None:
    context = ssl.create_default_context(cafile=node.authority.certificate)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.options |= NO_EXTENDED_MASTER_SECRET
    with socket.create_connection(("127.0.0.1", node.tls), timeout=30) as plain:
        if IS_FIPS:
            with pytest.raises(ssl.SSLError, match="HANDSHAKE_FAILURE"):
                context.wrap_socket(plain, server_hostname="localhost")
        else:
            context.wrap_socket(plain, server_hostname="localhost").close()


@pytest.mark.parametrize("bits", [1024, 2048])
def test_clients_need_rsa_keys_of_2048_bits(node: Secured, tmp_path: Path, bits: int) -> None:
    key, certificate = str(tmp_path / "key"), str(tmp_path / "certificate")
    by = ["-CA", str(node.authority.certificate), "-CAkey", str(node.authority.key), "-addext", "basicConstraints=CA:FALSE"]
    openssl("req", "-x509", "-newkey", f"rsa:{bits}", "-nodes", "-subj", "/CN=client", *by, "-keyout", key, "-out", certificate)
    # With TLS 1.2, the client learns the verdict within the handshake.
    assert connects(node, node.mutual, "-tls1_2", "-cipher", "DEFAULT@SECLEVEL=0", "-cert", certificate, "-key", key) == (bits == 2048)


def installed(folder: Path, module: bytes) -> str:
    """The configuration of a module with these bytes."""
    (folder / "fips.so").write_bytes(module)
    subprocess.run([REPO / "packaging/fips/install-module", folder / "fips.so", folder / "openssl.cnf"], check=True, timeout=60)
    return str(folder / "openssl.cnf")


def check_refusal(folder: Path, config: str, words: str, **env: str) -> None:
    """Both programs end with one line, and the node has written nothing."""
    daemon = FLOWSTONED.parent / "bin" / "flowstoned"
    for command in ([daemon, "dev", "--data", folder / "data", "--port", "0"], [daemon.with_name("flowstone"), "fips", "status"]):
        done = run(*command, OPENSSL_CONF=config, OPENSSL_MODULES=str(folder / "none"), **env)
        assert (done.returncode, done.stdout, len(done.stderr.splitlines())) == (78, "", 1), done.stderr
        assert words in done.stderr
    assert not (folder / "data").exists()


class TestFipsBuild:
    """The other build has no module, and takes every store."""

    __test__ = IS_FIPS

    def test_it_needs_a_module(self, tmp_path: Path) -> None:
        check_refusal(tmp_path, "/dev/null", "the module cannot be loaded")
        check_refusal(tmp_path, str(tmp_path / "none.cnf"), "none.cnf")
        config = installed(tmp_path, MODULE.read_bytes())
        (tmp_path / "fips.so").unlink()
        check_refusal(tmp_path, config, "it is missing, was changed")

    def test_a_changed_module_is_refused(self, tmp_path: Path) -> None:
        config = installed(tmp_path, MODULE.read_bytes())
        with (tmp_path / "fips.so").open("ab") as module:
            module.write(b"\0")
        check_refusal(tmp_path, config, "the module cannot be loaded")

    def test_a_module_that_is_not_on_the_list_has_no_certificate(self, tmp_path: Path) -> None:
        config = installed(tmp_path, MODULE.read_bytes().replace(b"3.1.2\0", b"3.1.9\0"))
        check_refusal(tmp_path, config, 'set FLOWSTONE_FIPS_MODULE="OpenSSL FIPS Provider 3.1.9"')
        check_refusal(tmp_path, config, "not on the certificate list", FLOWSTONE_FIPS_MODULE="OpenSSL FIPS Provider 3.1.8")
        said = run(FLOWSTONE.parent / "bin" / "flowstone", "fips", "status", OPENSSL_CONF=config, FLOWSTONE_FIPS_MODULE="OpenSSL FIPS Provider 3.1.9")
        assert (said.returncode, said.stdout.splitlines()[0]) == (1, "fips: enabled, module not on the certificate list (OpenSSL FIPS Provider 3.1.9)")

    def test_what_it_cannot_do_is_refused_with_the_way_out(self, tmp_path: Path) -> None:
        node = Secured(tmp_path / "node", Authority(tmp_path / "ca"), {})

        def refusal(store: Path, *more: str) -> str:
            settings = (f"ssl.keystore.location={store}", f"ssl.keystore.password={PASSWORD}", *more)
            done = run(*node.command(), *(word for setting in settings for word in ("--set", setting)))
            assert done.returncode in (1, 2), done.stderr
            return done.stderr

        def store(name: str, *kind: str) -> Path:
            key, certificate = tmp_path / f"{name}.key", tmp_path / f"{name}.pem"
            openssl("req", "-x509", "-newkey", *kind, "-subj", "/CN=localhost", "-keyout", str(key), "-out", str(certificate))
            certificate.write_text(certificate.read_text() + key.read_text())
            return certificate

        for name in ("ec-jks", "ec-pkcs12"):
            assert "the FIPS build takes PEM only; make PKCS12 of JKS with keytool" in refusal(STORES / name)
        for kind in ("ed25519", "rsa:1024"):
            assert "use RSA with at least 2048 bits, or EC" in refusal(store("weak", kind, "-nodes"))
        # Without -nodes, `openssl req` encrypts the key with Triple DES.
        assert "openssl pkcs8 -topk8 -v2 aes-256-cbc" in refusal(store("old", "rsa:2048", "-passout", f"pass:{PASSWORD}"))
        assert "use TLS_AES_256_GCM_SHA384" in refusal(store("good", "rsa:2048", "-nodes"), "ssl.cipher.suites=TLS_CHACHA20_POLY1305_SHA256")

    def test_a_short_salt_is_refused(self, node: Secured) -> None:
        done = run(FLOWSTONE, "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", node.properties, "--add-scram", "SCRAM-SHA-256=[name=a,password=b,salt=c2FsdA==]")
        assert done.returncode == 1
        assert "a salt of at least 16 bytes" in done.stderr
