"""The package flowstone-fips, from the programs of tools/testing/clients/fips.py, under a systemd of its own."""

import os
import re
import shutil
import subprocess

import manual
import pytest
from fleet import Fleet
from folders import PACKAGING
from quick_build import BUILD, FOLDER, build
from scratch_root import ScratchRoot
from ssh_hosts import Hosts

APPROVED = "fips: approved (OpenSSL FIPS Provider 3.1.2, certificate #4985)"
FORMAT = "runuser -u flowstone -- flowstone format --standalone -t $(flowstone random-uuid) -c /etc/flowstone/server.properties"
RPM = "rpm --force-debian --nodeps"
USES_MODULE = "grep -q /usr/lib/flowstone/fips.so /proc/$(systemctl show --value -p MainPID flowstone)/maps"
# As on RHEL: the host's configuration activates a module, and openssl refuses fipsinstall.
LIKE_RHEL = """
mkdir /host; cp MODULE /host/fips.so; sh INSTALL_MODULE /host/fips.so /host/openssl.cnf; cat /host/openssl.cnf >/etc/ssl/openssl.cnf
mv /usr/bin/openssl /host
printf '#!/bin/sh\\n[ "$1" != fipsinstall ] || { echo This command is not enabled in this build >&2; exit 1; }\\nexec /host/openssl "$@"' >/usr/bin/openssl
chmod +x /usr/bin/openssl
"""
ADD_TLS = """
cd /etc/flowstone
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=localhost -addext subjectAltName=DNS:localhost -keyout node.pem -out ca.pem
cat ca.pem >>node.pem
chown flowstone node.pem
sed -i '/^listener/d' server.properties
cat >>server.properties <<END
listeners=SSL://localhost:9094,CONTROLLER://localhost:9093
listener.security.protocol.map=SSL:SSL,CONTROLLER:PLAINTEXT
inter.broker.listener.name=SSL
ssl.keystore.type=PEM
ssl.keystore.location=/etc/flowstone/node.pem
ssl.truststore.type=PEM
ssl.truststore.location=/etc/flowstone/ca.pem
END
"""

pytestmark = [
    pytest.mark.whole,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("systemd-nspawn"), reason="needs root and systemd-nspawn"),
]


@pytest.fixture(scope="module")
def packages():
    return build(FOLDER / "fips", "0.1.0", is_fips=True)


def test_it_conflicts_with_the_other_build(packages):
    for command in (["dpkg-deb", "--field", packages["flowstone-fips.deb"], "Conflicts"], ["rpm", "-qp", "--conflicts", packages["flowstone-fips.rpm"]]):
        assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "flowstone\n"


@pytest.mark.parametrize(("kind", "install", "remove"), [("deb", "dpkg -i", "dpkg -r"), ("rpm", f"{RPM} -i", f"{RPM} -e")])
def test_the_node_runs_with_the_module_and_only_with_it(packages, tmp_path, kind, install, remove):
    with ScratchRoot(tmp_path / "scratch") as root:
        root.run(f"{install} {root.copy_in(packages[f'flowstone-fips.{kind}'])}")
        root.run(f"cmp /usr/lib/flowstone/fips.so {root.copy_in(BUILD / 'tools/fips/fips.so')}")
        licences = root.run("zcat /usr/share/doc/flowstone-fips/third-party-licences.gz")
        assert ("\nrustls-openssl " in licences, "\nring " in licences) == (True, False)
        assert root.run("flowstone fips status").startswith(APPROVED)
        root.run(f"{FORMAT}; systemctl start flowstone")
        root.run("flowstone topics create orders --partitions 1; echo hello | flowstone produce orders")
        assert root.run("flowstone consume orders --from beginning --exit") == "hello\n"
        root.run(USES_MODULE)

        # It ends, and systemd does not try again.
        root.run("systemctl stop flowstone; echo >>/usr/lib/flowstone/fips.so; ! systemctl start flowstone")
        assert sorted(root.run("systemctl show -p ExecMainStatus -p ActiveState flowstone").split()) == ["ActiveState=failed", "ExecMainStatus=78"]

        root.run(f"{remove} flowstone-fips")
        root.run("test ! -e /etc/flowstone/openssl.cnf; test ! -e /usr/lib/flowstone; test -e /var/lib/flowstone/data/meta.properties")


def test_a_host_that_refuses_fipsinstall_runs_the_node_with_its_own_module(packages, tmp_path):
    with ScratchRoot(tmp_path / "scratch") as root:
        script, module = root.copy_in(PACKAGING / "fips/install-module"), root.copy_in(BUILD / "tools/fips/fips.so")
        root.run(LIKE_RHEL.replace("INSTALL_MODULE", str(script)).replace("MODULE", str(module)))
        root.run(f"{RPM} -i {root.copy_in(packages['flowstone-fips.rpm'])}")
        root.run("test ! -e /etc/flowstone/openssl.cnf; grep -x any /etc/flowstone/fips-module; flowstone host check || [ $? != 78 ]")
        root.run(f"{FORMAT}; systemctl start flowstone; flowstone topics create orders --partitions 1")
        root.run(USES_MODULE.replace("/usr/lib/flowstone", "/host"))
        root.run(f"{RPM} -e flowstone-fips; test ! -e /etc/flowstone/fips-module")


def test_the_node_serves_a_tls_client_with_approved_ciphers_only(packages, tmp_path):
    kcat = "kcat -b localhost:9094 -X security.protocol=SSL -X ssl.ca.location=/etc/flowstone/ca.pem -t orders"
    handshake = "openssl s_client -connect localhost:9094 -tls1_3 </dev/null -ciphersuites"
    with ScratchRoot(tmp_path / "scratch") as root:
        root.run(f"dpkg -i {root.copy_in(packages['flowstone-fips.deb'])}")
        root.run(f"{ADD_TLS}{FORMAT}; systemctl start flowstone")
        root.run(f"echo hello | {kcat} -P")
        assert root.run(f"{kcat} -C -e -q") == "hello\n"
        root.run(f"{handshake} TLS_AES_256_GCM_SHA384")
        root.run(f"! {handshake} TLS_CHACHA20_POLY1305_SHA256")
        root.run(USES_MODULE)


@manual.needs_hosts
def test_the_playbook_installs_a_secured_cluster_with_it(packages, tmp_path):
    with Hosts(tmp_path, 2) as hosts:
        fleet = Fleet(hosts, packages["flowstone-fips.deb"])
        fleet.write(re.sub(".*flowstone_node_id: [23].*\n", "", fleet.inventory))
        fleet.add_host(2, ", flowstone_roles: [broker]")
        fleet.play("install")
        manual.connect(hosts)
        fleet.each("grep -q /usr/lib/flowstone/fips.so /proc/$(pidof flowstoned)/maps; apt-mark showhold | grep -x flowstone-fips", [1, 2])
        assert fleet.play("install") == set()
