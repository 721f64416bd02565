"""The script that creates a cluster's secrets."""

import re
import shutil
import subprocess

import pytest
from folders import ROLE

CREATE_SECRETS = ROLE / "files/create-secrets"
OWN_CA = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ca.key -out ca.pem -subj /CN=own -days 900"


def run(folder, *options):
    return subprocess.run([CREATE_SECRETS, *options, folder, "a.example.com"], capture_output=True, text=True, check=False)


def password_in(file):
    """As a Java client reads it: first as a property, then as a JAAS value."""
    value = re.search(r'password="(.*)";', file.read_bytes().decode("ascii"))[1].encode().decode("unicode_escape")
    return re.sub(r"\\(.)", r"\1", value.encode("utf-16", "surrogatepass").decode("utf-16"))


def test_secrets_are_created_once_and_certificates_are_checked(tmp_path):
    def create(*words):
        done = subprocess.run([CREATE_SECRETS, *words], cwd=tmp_path, capture_output=True, text=True, check=False)
        return done.stdout.split() if done.returncode == 0 else done.stderr

    planned = create("--dry-run", "one", "a.example.com", "10.0.0.1")
    assert list(tmp_path.iterdir()) == []
    assert create("one", "a.example.com", "10.0.0.1") == planned
    assert {path.stat().st_mode & 0o77 for path in tmp_path.rglob("*")} == {0}
    assert create("--renew", "30", "one", "a.example.com", "10.0.0.1") == []
    assert create("--renew", "400", "one", "a.example.com", "10.0.0.1") == ["one/hosts/a.example.com/node.pem", "one/hosts/10.0.0.1/node.pem"]

    # Another cluster gets its certificates from that CA, without the CA's key.
    keystore = tmp_path / "two/hosts/a.example.com/node.pem"
    keystore.parent.mkdir(parents=True)
    shutil.copy(tmp_path / "one/ca.pem", tmp_path / "two")
    assert "there is no ca.key" in create("two", "a.example.com")
    shutil.copy(tmp_path / "one/hosts/10.0.0.1/node.pem", keystore)
    assert "is not valid for a.example.com" in create("two", "a.example.com")
    right = (tmp_path / "one/hosts/a.example.com/node.pem").read_text()
    keystore.write_text(right[right.index("-----BEGIN CERT") :])
    assert "lacks the unencrypted key" in create("two", "a.example.com")
    keystore.write_text(right)
    assert "two/hosts/a.example.com/ca.pem" in create("two", "a.example.com")

    assert "replace them yourself: two/hosts/a.example.com/node.pem" in create("--renew", "400", "two", "a.example.com")
    assert create("--renew", "30", "two", "a.example.com") == []

    (tmp_path / "two/users.properties").unlink()
    assert "two/users.properties is missing" in create("two", "a.example.com")


def test_a_ca_that_expires_before_its_certificates_is_reported(tmp_path):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ca.key -out ca.pem -subj /CN=short -days 20"
    subprocess.run(request.split(), cwd=tmp_path, capture_output=True, check=True)
    assert "the CA expires on" in subprocess.run([CREATE_SECRETS, tmp_path, "a.example.com"], capture_output=True, text=True, check=True).stderr


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"])
def test_only_the_certificates_of_a_ca_are_passed_on(tmp_path, mark):
    subprocess.run(OWN_CA.split(), cwd=tmp_path, capture_output=True, check=True)
    certificate, key = (tmp_path / "ca.pem").read_text(), (tmp_path / "ca.key").read_text()
    (tmp_path / "ca.pem").write_bytes(mark + (certificate + key).replace("\n", "\r\n").encode())
    said = run(tmp_path).stderr
    assert {path.name for path in tmp_path.rglob("*") if path.is_file() and key.splitlines()[1] in path.read_text()} == {"ca.pem", "ca.key"}
    assert (tmp_path / "hosts/a.example.com/ca.pem").read_text() == (tmp_path / "prometheus/ca.pem").read_text() == certificate
    assert certificate.strip().replace("\n", "\\n\\\n") in (tmp_path / "clients/admin.properties").read_text()
    assert "ca.pem has a private key" in said

    with (tmp_path / "hosts/a.example.com/node.pem").open("a") as keystore:
        keystore.write(key)
    assert "has several private keys" in run(tmp_path).stderr


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", ""), ("utf-8", "\r\n"), ("utf-8-sig", "\n"), ("utf-16", "\r\n")])
def test_a_password_arrives_whole(tmp_path, encoding, end):
    password = "-n \\a\\\\\"'$(x) %s;\u00e4\u20ac\U0001f511\\"
    for name in ("clients/shop.password", "prometheus/password"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_bytes((password + end).encode(encoding))
    assert run(tmp_path, "--user", "shop").returncode == 0
    assert password_in(tmp_path / "clients/shop.properties") == password
    assert (tmp_path / "prometheus/password").read_bytes().removesuffix(b"\n") == password.encode()
    assert "\\u005ca" in (tmp_path / "hosts/a.example.com/secrets.properties").read_text()
    assert run(tmp_path, "--user", "shop").stdout == ""


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("clients/admin.password", b"", "must have one line"),
        ("clients/admin.password", b"one\ntwo\n", "must have one line"),
        ("clients/admin.password", b"blank \n", "without a blank at either end"),
        ("clients/admin.password", b"\xe4\n", "is not in UTF-8"),
        ("users.properties", b"nodes=pa\\ss\n", "has a backslash"),
    ],
)
def test_a_password_that_would_change_on_its_way_is_refused(tmp_path, name, content, cause):
    (tmp_path / "clients").mkdir()
    (tmp_path / name).write_bytes(content)
    done = run(tmp_path)
    assert (done.returncode, cause in done.stderr, name in done.stderr) == (1, True, True)


def test_a_certificate_gets_a_new_alias(tmp_path):
    keystore = tmp_path / "hosts/a.example.com/node.pem"
    run(tmp_path)
    assert run(tmp_path, "--alias", "a.example.com=10.0.1.1").stdout == f"{keystore}\n"
    assert "DNS:a.example.com, IP Address:10.0.1.1" in subprocess.check_output(["openssl", "x509", "-text", "-in", keystore], text=True)
    assert run(tmp_path, "--alias", "a.example.com=10.0.1.1").stdout == ""


def test_a_new_certificate_keeps_the_aliases(tmp_path):
    names = ["openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", tmp_path / "hosts/a.example.com/node.pem"]
    run(tmp_path, "--alias", "a.example.com=10.0.1.1")
    assert "node.pem" in run(tmp_path, "--renew", "400").stdout
    assert subprocess.check_output(names, text=True).endswith(" DNS:a.example.com, IP Address:10.0.1.1\n")
    run(tmp_path, "--alias", "a.example.com=b.example.com")
    assert subprocess.check_output(names, text=True).endswith(" DNS:a.example.com, DNS:b.example.com, IP Address:10.0.1.1\n")


def test_a_certificate_with_sha_1_is_refused(tmp_path):
    run(tmp_path)
    keystore = tmp_path / "hosts/a.example.com/node.pem"
    key = subprocess.check_output(["openssl", "pkey", "-in", keystore])
    request = subprocess.check_output(["openssl", "req", "-new", "-key", keystore, "-subj", "/CN=a.example.com"])
    signed = subprocess.check_output(["openssl", "x509", "-req", "-CA", "ca.pem", "-CAkey", "ca.key", "-sha1"], input=request, cwd=tmp_path)
    keystore.write_bytes(key + signed)
    assert "too weak" in run(tmp_path).stderr
