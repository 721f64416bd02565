"""The deb and the rpm, built from the programs of the last `make build`: lints, and the life of an installation under a systemd of its own."""

import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from folders import PACKAGING, REPO
from quick_build import AFTER_ALL_RELEASES, RELEASED, build, packages, released_packages
from scratch_root import ScratchRoot

CONFIG = "/etc/flowstone/server.properties"
FORMAT = "runuser -u flowstone -- flowstone format --standalone -t $(flowstone random-uuid) -c"
READ = "flowstone consume orders --from beginning --exit"
RPM = "rpm --force-debian --nodeps"
# Units that serve, each with the time since when.
SINCE = "systemctl show --value -p ActiveEnterTimestampMonotonic"

# Packages are built, and systems are booted.
pytestmark = pytest.mark.timeout(int(os.environ.get("PATIENCE", "900")))
needs_nspawn = pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("systemd-nspawn"), reason="needs root and systemd-nspawn")


OLD, NEW = "0.1.0", "0.1.1"


@pytest.fixture
def root(tmp_path):
    with ScratchRoot(tmp_path / "scratch") as root:
        yield root


@pytest.mark.whole
def test_lintian_and_rpmlint_are_content():
    lintian = ["lintian", "--allow-root", "--fail-on", "error,warning", packages(OLD)["flowstone.deb"]]
    rpmlint = ["rpmlint", "--strict", "--config", PACKAGING / "rpm/rpmlint.toml", packages(OLD)["flowstone.rpm"]]
    for command in (lintian, rpmlint):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def test_the_manuals_upgrade_asks_nothing_about_an_edited_configuration(tmp_path):
    options = re.search(r"sudo dpkg (.*) flowstone\.deb", (REPO / "docs/upgrade.md").read_text())[1].split()
    tree, host = tmp_path / "package", tmp_path / "host"
    for folder in (tree / "DEBIAN", tree / "etc/flowstone", host / "var/lib/dpkg"):
        folder.mkdir(parents=True)
        folder.chmod(0o755)
    (tree / "DEBIAN/conffiles").write_text(f"{CONFIG}\n")
    # The dpkg.cfg of a build host often answers the question.
    dpkg = ["dpkg", f"--root={host}", "--log=/dev/null", "--force-not-root,bad-path,unsafe-io", "--refuse-confold,confdef,confnew"]
    for version in (OLD, NEW):
        (tree / "DEBIAN/control").write_text(f"Package: flowstone\nVersion: {version}\nArchitecture: all\n")
        (tree / CONFIG[1:]).write_text(f"# {version}\n")
        subprocess.run(["dpkg-deb", "-Znone", "--build", tree], check=True)
        subprocess.run([*dpkg, *options, f"{tree}.deb"], stdin=subprocess.DEVNULL, check=True)
        if version == OLD:
            (host / CONFIG[1:]).write_text("node.id=4\n")
    assert (host / CONFIG[1:]).read_text() == "node.id=4\n"


def test_the_same_programs_give_the_same_packages(tmp_path):
    once, again = packages(OLD), build(tmp_path, OLD)
    assert once.keys() == again.keys()
    assert [name for name, path in once.items() if path.read_bytes() != again[name].read_bytes()] == []


@needs_nspawn
def test_a_disk_that_appears_late_is_mounted_at_the_next_attempt(root):
    """A bind mount stands for the disk, and `cat` for a node that needs its log directory."""
    units = "/etc/systemd/system"
    for name in ("flowstone.service", "flowstone-mount.service", "flowstone.slice"):
        root.run(f"mv {root.copy_in(PACKAGING / 'service' / name)} {units}")
    disk = "/var/lib/flowstone/disk1"
    node = f"[Service]\\nType=oneshot\\nRemainAfterExit=true\\nRestartSec=3\\nExecStart=\\nExecStart=/bin/cat {disk}/meta.properties\\n"
    root.run(f"mkdir -p {units}/flowstone.service.d {disk}; printf '{node}' >{units}/flowstone.service.d/node.conf")
    root.run(f"systemd-sysusers {root.copy_in(PACKAGING / 'service/flowstone.sysusers')}; systemctl daemon-reload")
    root.run(f"echo '/srv/late {disk} none bind,nofail,x-systemd.before=flowstone.service,x-systemd.before=flowstone.slice 0 0' >>/etc/fstab")
    root.run("systemctl start --no-block flowstone; until [ $(systemctl show --value -p NRestarts flowstone) -gt 0 ]; do sleep 0.2; done")
    root.run("mkdir /srv/late; touch /srv/late/meta.properties; until systemctl is-active flowstone; do sleep 0.2; done")
    assert "/srv/late" in root.run(f"findmnt {disk}")


def check_zero_copy(root: ScratchRoot) -> None:
    """The sandbox allows all that a splice needs."""
    root.run("flowstone topics create large --partitions 1; printf '%0200000d\\n' 0 | flowstone produce large")
    root.run("flowstone consume large --from beginning --exit >/dev/null")
    metrics = root.run("""python3 -c 'import urllib.request as web; print(web.urlopen("http://127.0.0.1:9644/metrics").read().decode())'""")
    (spliced,) = [line for line in metrics.splitlines() if line.startswith('flowstone_fetch_sent_bytes_total{way="splice"}')]
    has_huge_pages = "[never]" not in Path("/sys/kernel/mm/transparent_hugepage/enabled").read_text()
    assert (float(spliced.split()[1]) > 200_000) == has_huge_pages, root.run("journalctl -u flowstone")


def check_service(root):
    """Formats, starts, writes a record, and adds a second node on other ports."""
    assert root.run("systemctl is-enabled flowstone") == "enabled\n"
    assert root.run("systemctl is-active flowstone || true") == "inactive\n"
    root.run("systemd-analyze security --offline=true --threshold=15 flowstone.service flowstone@.service")
    root.run("systemd-analyze verify flowstone.service flowstone@b.service")
    root.run(f"{FORMAT} {CONFIG}; systemctl start flowstone")
    root.run("flowstone topics create orders --partitions 1; echo hello | flowstone produce orders")
    check_zero_copy(root)
    ports = "s/9092/9192/; s/9093/9193/; s#/data#/b/data#; s/^#\\(flowstone.metrics.listener=.*\\)9644/\\19744/"
    memory = "s/^#flowstone.memory.bytes=.*/flowstone.memory.bytes=268435456/"
    root.run(f"sed '{ports}; {memory}' {CONFIG} >/etc/flowstone/b.properties; {FORMAT} /etc/flowstone/b.properties; systemctl start flowstone@b")


def check_upgrade(root, before):
    """Both nodes were restarted, one after the other, with the data and an edited configuration."""
    first, second = (int(micros) / 1e6 for micros in root.run(f"{SINCE} flowstone flowstone@b").split())
    assert before < first < second
    assert root.run(READ) == "hello\n"
    assert root.run(f"tail -n 1 {CONFIG}; stat -c '%U %G %a' {CONFIG}") == "# mine\nroot flowstone 640\n"


def check_removal(root, said):
    """No node runs, the data is there, and whoever removed the package knows where."""
    assert "\n  /srv/a\n  /srv/b\n  /var/lib/flowstone\n" in said
    root.run("! pidof flowstoned; ! command -v flowstoned; id flowstone; test -e /var/lib/flowstone/data/meta.properties")


@pytest.mark.whole
@needs_nspawn
def test_a_deb_is_installed_upgraded_and_purged(root):
    old, new = (root.copy_in(packages(version)["flowstone.deb"]) for version in (OLD, NEW))
    root.run(f"dpkg -i {old}")
    check_service(root)

    before = time.monotonic()
    root.run(f"echo '# mine' >>{CONFIG}; dpkg -i {new}")
    check_upgrade(root, before)

    # A node that reads its logs is left alone. This one never serves.
    never = "/etc/systemd/system/flowstone@slow.service.d"
    root.run(f"mkdir -p {never}; printf '[Service]\\nExecStart=\\nExecStart=/bin/sleep 3600\\n' >{never}/slow.conf; systemctl daemon-reload")
    root.run("systemctl start --no-block flowstone@slow")
    slow = root.run("systemctl show --value -p MainPID flowstone@slow")
    assert "flowstone: flowstone@slow.service is still starting" in root.run(f"dpkg -i {new}")
    assert root.run("systemctl show --value -p MainPID flowstone@slow") == slow
    root.run(f"systemctl stop flowstone@slow; rm -r {never}; systemctl daemon-reload")

    # A node is not restarted unless `cluster can-stop` passes.
    first = root.run(f"{SINCE} flowstone")
    said = root.run(f"echo FLOWSTONE_COMMAND_CONFIG=/nowhere >/etc/flowstone/upgrade.env; dpkg -i {new}; rm /etc/flowstone/upgrade.env")
    assert "flowstone: flowstone.service and nodes after it were not restarted" in said
    assert root.run(f"{SINCE} flowstone") == first

    # What stops one node does not stop the next. The first is tried again and again, until it is removed.
    second = root.run(f"{SINCE} flowstone@b")
    said = root.run(f"cp -p {CONFIG} /root/kept; echo 'log.dirs=/nowhere' >>{CONFIG}; dpkg -i {new}; cp -p /root/kept {CONFIG}")
    assert "flowstone: flowstone.service did not start again" in said
    assert root.run(f"{SINCE} flowstone@b") == second

    root.run(f"mkdir /srv/a /srv/b; echo 'log.dirs=/srv/a, /srv/b, /srv/gone' >>{CONFIG}; touch /etc/sysctl.d/zz-flowstone-host.conf")
    said = root.run("dpkg -r flowstone")
    check_removal(root, said)
    assert "delete this and restart the host: /etc/sysctl.d/zz-flowstone-host.conf\n" in said
    assert "  /var/lib/flowstone\n" in root.run("dpkg -P flowstone")
    root.run(f"test -e /var/lib/flowstone/data/meta.properties; test ! -e {CONFIG}")


@pytest.mark.whole
@needs_nspawn
def test_an_rpm_is_installed_upgraded_and_erased(root):
    old, new = (root.copy_in(packages(version)["flowstone.rpm"]) for version in (OLD, NEW))
    # This system has no database of rpms, so nothing provides the C library: what is needed is looked at instead.
    needs = {line.split("(")[0].split()[0] for line in root.run(f"rpm -qp --requires {old}").splitlines()}
    assert needs <= {
        "/bin/sh",
        "config",
        "ld-linux-x86-64.so.2",
        "ld-linux-aarch64.so.1",
        "libcrypto.so.3",
        "libssl.so.3",
        "libc.so.6",
        "libgcc_s.so.1",
        "libm.so.6",
        "rpmlib",
        "rtld",
        "systemd",
    }
    root.run(f"{RPM} -i {old}; {RPM} -V flowstone")
    check_service(root)

    before = time.monotonic()
    root.run(f"echo '# mine' >>{CONFIG}; {RPM} -U {new}")
    check_upgrade(root, before)

    root.run(f"mkdir /srv/a /srv/b; echo 'log.dirs=/srv/a, /srv/b, /srv/gone' >>{CONFIG}")
    check_removal(root, root.run(f"{RPM} -e flowstone"))


@pytest.mark.whole
@needs_nspawn
@pytest.mark.parametrize(("package", "install"), [("flowstone.deb", "dpkg -i --force-confold"), ("flowstone.rpm", f"{RPM} -U")], ids=["deb", "rpm"])
@pytest.mark.parametrize("release", RELEASED)
def test_an_installed_release_is_upgraded(root, package, install, release):
    def running():
        return root.run("for pid in $(pidof flowstoned); do /proc/$pid/exe --version; cksum </proc/$pid/exe; done")

    root.run(f"{install} {root.copy_in(released_packages(release)[package])}")
    check_service(root)
    old, before = running(), time.monotonic()

    root.run(f"echo '# mine' >>{CONFIG}; {install} {root.copy_in(packages(AFTER_ALL_RELEASES)[package])}")
    check_upgrade(root, before)
    assert old.count(f"flowstoned {release}") == 2
    assert running() == 2 * root.run("flowstoned --version; cksum </usr/bin/flowstoned") != old
    root.run("echo again | flowstone produce orders; systemd-analyze verify flowstone.service flowstone@b.service")
    assert root.run(READ) == "hello\nagain\n"
