"""Real apt and dnf install from the repository of repository.py, each into a directory of its own, and refuse what was changed."""

import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile

import pytest
import stand_ins
from build import ARCHITECTURES
from folders import PACKAGING
from repository import RPM_KEYS, sha256

SCRIPT = PACKAGING / "repository.py"
MACHINE = platform.machine()
OLD, NEW = "0.2.0~rc.1", "0.2.0"
DEB, RPM = f"flowstone_{NEW}-1_{ARCHITECTURES[MACHINE]}.deb", f"flowstone-{NEW}-1.{MACHINE}.rpm"


def run(*command, **options):
    """The exit status, and both outputs."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, **options)
    return done.returncode, done.stdout


class Host:
    """A directory that stands for a host. It trusts the key of one repository."""

    def __init__(self, root):
        self.root = root
        self.env = os.environ | {"LC_ALL": "C", "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "HOME": str(root)}

    def installed(self):
        file = self.root / "usr/bin/flowstone"
        return file.exists() and file.read_text()


class Apt(Host):
    def __init__(self, root, repository):
        super().__init__(root)
        for folder in ("etc/apt/sources.list.d", "etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/lib/dpkg", "var/cache/apt", "var/log/apt"):
            (root / folder).mkdir(parents=True)
        (root / "var/lib/dpkg/status").touch()
        shutil.copy(repository / "flowstone.sources", root / "etc/apt/sources.list.d")
        # With this file, apt reads none of this machine's settings and sources.
        dpkg = f'DPkg::Options {{ "--root={root}"; "--log=/dev/null"; "--force-not-root,unsafe-io"; }};'
        # The user _apt cannot enter pytest's directories.
        (root / "apt.conf").write_text(f'Dir "{root}";\n{dpkg}\nAPT::Sandbox::User "root";\n')
        self.env["APT_CONFIG"] = str(root / "apt.conf")

    def install(self, version=None):
        package = f"flowstone={version}-1" if version else "flowstone"
        return run("sh", "-c", f"apt-get update && apt-get install -y {package}", env=self.env)


class Dnf(Host):
    def __init__(self, root, repository):
        if os.geteuid() != 0:
            pytest.skip("dnf needs root")
        super().__init__(root)
        (root / "etc/yum.repos.d").mkdir(parents=True)
        shutil.copy(repository / "flowstone.asc", root)
        # dnf does not look for keys below its --installroot.
        (root / "etc/yum.repos.d/flowstone.repo").write_text((repository / "flowstone.repo").read_text().replace(RPM_KEYS, str(root)))

    def install(self, version=None):
        package = f"flowstone-{version}" if version else "flowstone"
        result = run("dnf", "-y", "--noplugins", f"--installroot={self.root}", "--releasever=9", "install", package, env=self.env)
        # dnf leaves an agent running for each of its key rings.
        for ring in self.root.glob("var/cache/dnf/*/pubring"):
            subprocess.run(["gpgconf", "--homedir", ring, "--kill", "gpg-agent"], check=True)
        return result


@pytest.fixture(scope="module")
def keys():
    """The environment with a key ring of two keys."""
    # The path of the agent's socket must be short.
    with tempfile.TemporaryDirectory() as home:
        env = os.environ | {"GNUPGHOME": home}
        try:
            for name in ("Site", "Other"):
                generate = ["--quick-generate-key", f"{name} <{name}@example.com>", "rsa2048", "sign", "never"]
                subprocess.run(["gpg", "--batch", "--passphrase=", *generate], env=env, check=True)
            yield env
        finally:
            subprocess.run(["gpgconf", "--kill", "gpg-agent"], env=env, check=True)


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """Two versions for both processors."""
    folder = tmp_path_factory.mktemp("packages")
    for version in (OLD, NEW):
        for machine in ARCHITECTURES:
            stand_ins.packages(folder, "flowstone", version, machine)
    return folder


@pytest.fixture
def out(tmp_path):
    return tmp_path / "a site" / "repository"


@pytest.fixture
def create(keys, out):
    return lambda *words, key="Site": run(sys.executable, "-I", SCRIPT, "--key", key, "--out", out, *words, env=keys, umask=0o077)


@pytest.fixture
def repository(create, packages, out):
    status, said = create(packages)
    assert status == 0, said
    return out


def replace(file, old, new):
    content = file.read_bytes()
    assert old in content
    file.write_bytes(content.replace(old, new))


@pytest.mark.parametrize("manager", [Apt, Dnf])
def test_a_host_installs_each_version_for_its_processor(repository, tmp_path, manager):
    host = manager(tmp_path / "host", repository)
    for version in (OLD, NEW):
        status, said = host.install(version)
        assert (status, host.installed()) == (0, f"stand-in of flowstone {version} {MACHINE}"), said
        assert not re.search("^W: ", said, re.M), said


@pytest.mark.parametrize(
    ("manager", "file", "old", "new", "complaint"),
    [
        (Apt, f"deb/{DEB}", b"stand-in of", b"stand-in by", "Hash Sum mismatch"),
        (Apt, "deb/Packages", b"A stand-in", b"A stand-up", "Hash Sum mismatch"),
        (Apt, "deb/InRelease", b"Label: Flowstone", b"Label: Limestone", "BADSIG"),
        (Dnf, f"rpm/{RPM}", b"A stand-in", b"A stand-up", "incorrect checksum"),
        (Dnf, "rpm/repodata/repomd.xml", b"<revision>", b"<revision>1", "Bad GPG signature"),
    ],
)
def test_a_host_refuses_a_changed_file(repository, tmp_path, manager, file, old, new, complaint):
    replace(repository / file, old, new)
    host = manager(tmp_path / "host", repository)
    status, said = host.install()
    assert (status != 0, complaint in said, host.installed()) == (True, True, False), said


@pytest.mark.parametrize(("manager", "complaint"), [(Apt, "NO_PUBKEY"), (Dnf, "signature verification error")])
def test_a_host_refuses_a_repository_of_another_key(repository, create, packages, tmp_path, manager, complaint):
    host = manager(tmp_path / "host", repository)
    shutil.rmtree(repository)
    assert create(packages, key="Other")[0] == 0
    status, said = host.install()
    assert (status != 0, complaint in said, host.installed()) == (True, True, False), said


def test_all_users_can_read_the_repository_at_its_url_and_the_given_packages_stay(create, packages, out):
    before = {file: sha256(file) for file in packages.iterdir()}
    assert create(packages, packages / DEB, "--url", "https://packages.example.com/flowstone/")[0] == 0
    assert "\nURIs: https://packages.example.com/flowstone/deb\n" in (out / "flowstone.sources").read_text()
    assert "\nbaseurl=https://packages.example.com/flowstone/rpm\ngpgcheck=1\nrepo_gpgcheck=1\n" in (out / "flowstone.repo").read_text()
    assert {path.stat().st_mode & 0o777 for path in [out, *out.rglob("*")]} == {0o755, 0o644}
    assert {file: sha256(file) for file in packages.iterdir()} == before


@pytest.mark.parametrize(("package", "names"), [(DEB, {"deb", "flowstone.sources"}), (RPM, {"rpm", "flowstone.repo"})])
def test_one_kind_of_package_is_enough(create, packages, out, package, names):
    assert create(packages / package)[0] == 0
    assert {path.name for path in out.iterdir()} == {"flowstone.asc", *names}


def test_bad_input_is_named_and_leaves_no_repository(create, packages, out, tmp_path):
    def check(complaint, *words, **options):
        status, said = create(*words, **options)
        assert (status, complaint in said, "Traceback" in said, list(out.parent.glob("*"))) == (1, True, False, []), said

    check("gpg has no secret key 'Nobody'", packages, key="Nobody")
    check("several secret keys", packages, key="example.com")
    check("is no URL", packages, "--url", "/srv/flowstone")
    check("is no deb or rpm", packages, tmp_path / "absent.deb")
    (cut := tmp_path / "cut").mkdir()
    check("is no deb or rpm", cut)
    for name in (DEB, RPM):
        (cut / name).write_bytes((packages / name).read_bytes()[: -600 if name == DEB else -20])
    check(DEB, cut / DEB)
    check(RPM, cut / RPM)
    check("have the same name, but differ", packages, cut)
    (cut / "SHA256SUMS").write_text(f"{sha256(packages / DEB)}  {DEB}\n")
    check("does not match", cut)


def test_an_existing_directory_is_left_alone(create, packages, out):
    out.mkdir(parents=True)
    (out / "mine").touch()
    status, said = create(packages)
    assert (status, "exists" in said, [path.name for path in out.iterdir()]) == (1, True, ["mine"])
