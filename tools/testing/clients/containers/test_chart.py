"""The Helm chart on a real API server with the real StatefulSet controller. Its pods run as containers."""

import itertools
import json
import re
import subprocess

import pytest
from harness.certificates import Authority
from harness.kubelet import Kubelet
from harness.kubernetes import SUBNET, api_server
from harness.places import RELEASED, RELEASES, REPO, ROLLS_FROM
from harness.until import until

CHART = REPO / "packaging/helm/flowstone"
LAST_RELEASE = RELEASES[ROLLS_FROM].name
SECURED = "tls.secret=tls,scram.secret=users"
# The Prometheus operator's type, without its schema.
SERVICE_MONITOR = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
"""
ADMIN = """security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="a,b";
ssl.truststore.type=PEM
ssl.truststore.location=/client/ca.pem
"""
LOAD = "set -o pipefail; until [ -e /client/stop ]; do seq $((n + 1)) $((n += 50)); sleep 0.2; done | tee /tmp/sent | flowstone produce orders --timeout 120s"
namespaces = (f"test-{number}" for number in itertools.count())


class Release:
    """An installation in a namespace of its own, which enforces Pod Security `restricted`, and a client beside it."""

    def __init__(self, docker, api, folder):
        self.docker, self.api, self.namespace = docker, api, next(namespaces)
        api("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        self.kubelet, self.ca = Kubelet(docker, api, self.namespace, folder), Authority(folder / "client")
        (self.ca.folder / "properties").write_text("")
        variables = ["-e", f"FLOWSTONE_BOOTSTRAP={','.join(f'{self.host(at)}:9092' for at in range(3))}", "-e", "FLOWSTONE_COMMAND_CONFIG=/client/properties"]
        self.client = docker("run -d", *self.kubelet.network, *variables, f"--volume={self.ca.folder}:/client", "flowstone", "sleep", "1h")

    def host(self, ordinal):
        return f"flowstone-broker-{ordinal}.flowstone-nodes.{self.namespace}.svc.cluster.local"

    def kubectl(self, line, *words, stdin=""):
        return self.docker.output("kubectl", "-n", self.namespace, *line.split(), *words, stdin=stdin)

    def helm(self, settings="", *words, chart=CHART):
        return self.docker.run("helm", "-n", self.namespace, "upgrade", "--install", "flowstone", chart, f"--set=image=flowstone,{settings}".strip(","), *words)

    def upgrade(self, settings="", *words, chart=CHART):
        done = self.helm(settings, *words, chart=chart)
        assert done.returncode == 0, done.stderr

    def refusal(self, settings):
        """The log of the hook that has refused an upgrade."""
        assert "pre-upgrade hooks failed" in self.helm(f"upgradeCheck.wait=1s,{settings}".strip(",")).stderr
        return self.hook_log()

    def hook_log(self):
        return self.docker.log([it for it in self.kubelet.pods.values() if "check" in it.name][-1].container)

    def rollback(self, *revision):
        return self.docker.run("helm", "-n", self.namespace, "rollback", "flowstone", *revision)

    def apply(self, settings=""):
        """As a GitOps tool that runs no hooks."""
        text = self.docker.output("helm", "-n", self.namespace, "template", "flowstone", CHART, "--no-hooks", f"--set=image=flowstone,{settings}".strip(","))
        self.kubectl("apply -f-", stdin=text)

    def sync(self, settings=""):
        """As Argo CD: without `lookup`, and with the hook first. Returns the hook's log if it refuses, or else None."""
        values = f"--set=image=flowstone,upgradeCheck.wait=5s,{settings}".strip(",")
        hook = self.docker.output("helm", "-n", self.namespace, "template", "flowstone", CHART, "--show-only=templates/upgrade-check.yaml", values)
        assert "pre-upgrade" in hook
        before = set(self.kubelet.pods)
        self.kubectl("apply -f-", stdin=hook)
        pod = until(lambda: next((it for uid, it in list(self.kubelet.pods.items()) if uid not in before and "check" in it.name and it.has_ended), None))
        log = self.docker.log(pod.container)
        self.kubectl("delete -f-", stdin=hook)
        if pod.exits[0]:
            return log
        self.apply(settings)
        return None

    def secret(self, name, **values):
        self.api("DELETE", f"{self.kubelet.base}/secrets/{name}")
        self.api("POST", f"{self.kubelet.base}/secrets", {"metadata": {"name": name}, "stringData": values})

    def issue_certificate(self):
        own = self.ca.sign("nodes", "/CN=flowstone", f"DNS:*.flowstone-nodes.{self.namespace}.svc.cluster.local,DNS:*.outside.test")
        # cert-manager does not write PKCS #8 by default.
        key = subprocess.check_output(["openssl", "pkey", "-traditional", "-in", own.key], text=True)
        self.secret("tls", **{"tls.key": key, "tls.crt": own.certificate.read_text(), "ca.crt": self.ca.certificate.read_text()})
        return own.certificate.read_text()

    def secure(self):
        self.issue_certificate()
        self.secret("users", nodes='a"b\\c\n', admin="a,b")
        (self.ca.folder / "properties").write_text(ADMIN)

    def pod(self, ordinal):
        return until(lambda: self.kubelet.pod(name_of(ordinal)), what=name_of(ordinal))

    def wait_until_rolled_out(self):
        def is_done(owner):
            status, count = owner["status"], owner["spec"]["replicas"]
            counts = [status.get(it) for it in ("replicas", "updatedReplicas", "readyReplicas")]
            return status.get("observedGeneration") == owner["metadata"]["generation"] and counts == [count] * 3

        path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets"
        until(lambda: all(map(is_done, self.api("GET", path)["items"])), seconds=300, what="the rollout", pause=1)

    def wait_for_log(self, ordinal, text):
        until(lambda: text in self.docker.log(self.pod(ordinal).container), what=f"`{text}` of pod {ordinal}", pause=1)

    def delete(self, *ordinals, with_volumes=False):
        """Without `preStop`, as in a failure. Returns when the containers have ended."""
        old = [self.pod(it) for it in ordinals]
        for pod in old:
            pod.spec["containers"][0].pop("lifecycle")
            if with_volumes:
                self.api("DELETE", f"{self.kubelet.base}/persistentvolumeclaims/data-{pod.name}")
            self.api("DELETE", f"{self.kubelet.base}/pods/{pod.name}")
        until(lambda: all(it in self.kubelet.ended for it in old))

    def inside(self, ordinal, line, stdin=""):
        return self.docker("exec -i", self.pod(ordinal).container, "sh", "-c", line, stdin=stdin)

    def flowstone(self, line, stdin=""):
        return self.docker(f"exec -i {self.client} flowstone --timeout 120s {line}", stdin=stdin)

    def cluster_id(self, ordinal=0):
        return re.search("cluster.id=(.*)", self.inside(ordinal, "cat /var/lib/kafka/data/logs/meta.properties"))[1]

    def voters(self):
        return sorted(int(it) for it in re.findall(r"(?m)^ *(\d+) +(?:leader|voter) ", self.flowstone("cluster quorum")))

    def records(self):
        return sorted(self.flowstone("consume orders --from beginning --exit").split(), key=int)


def name_of(ordinal):
    return f"flowstone-{'broker' if ordinal < 1000 else 'controller'}-{ordinal}"


@pytest.fixture(scope="module")
def api(shared_docker, tmp_path_factory):
    with api_server(shared_docker, tmp_path_factory.mktemp("api")) as api:
        shared_docker.output("kubectl", "create", "-f-", stdin=SERVICE_MONITOR)
        yield api


@pytest.fixture
def release(docker, api, tmp_path):
    release = Release(docker, api, tmp_path)
    yield release
    release.kubelet.close()


def test_the_api_server_accepts_all_objects_and_helm_refuses_a_change_of_the_cluster(release):
    names = {name_of(it) for it in (0, 1, 2, 1000, 1001, 1002)}
    release.kubelet.held |= names
    settings = (
        f"{SECURED},controllers.replicas=3,serviceMonitor.enabled=true,serviceAccount.create=true,tiered.secret=keys,tiered.claim=history,"
        r"external.type=NodePort,external.host=nodes,external.port=31090,ipFamilyPolicy=PreferDualStack,config.ssl\.key\.password=a,"
        "networkPolicy.enabled=true"
    )
    release.upgrade(settings)
    until(lambda: {it["metadata"]["name"] for it in release.api("GET", f"{release.kubelet.base}/pods")["items"]} == names, pause=0.5)
    for change, error in {"controllers.replicas=5": "controllers of a cluster", "tls.secret=": "TLS and SCRAM", "tls.enabled=true": "enabled"}.items():
        assert error in release.helm(f"{settings},{change}").stderr
    # The hook passes without pods and Secrets, as before the first sync of Argo CD.
    release.upgrade(f"{settings},podLabels.changed=a")


def test_each_installation_has_its_own_id_and_keeps_it(release):
    release.apply("brokers.replicas=1")
    release.wait_until_rolled_out()
    first = release.cluster_id()
    release.apply("brokers.replicas=1,clusterId=MkU3OEVBNTcwNTJENDM2Qg")
    release.wait_for_log(0, f"this cluster has the id {first}")
    release.apply("brokers.replicas=1")
    release.wait_until_rolled_out()
    assert release.cluster_id() == first
    # The same values in the same namespace, on a new volume.
    release.delete(0, with_volumes=True)
    until(lambda: release.pod(0).is_ready)
    assert release.cluster_id() != first


def test_empty_pods_join_and_never_found_a_second_quorum(release):
    release.apply()
    release.wait_until_rolled_out()
    cluster_id, sent = release.cluster_id(), [str(it) for it in range(30)]
    release.flowstone("topics create orders -p 3")
    release.flowstone("produce orders", stdin="\n".join(sent))
    release.delete(0, with_volumes=True)
    until(lambda: release.pod(0).is_ready)
    release.flowstone("cluster health --wait 2m")
    assert (release.cluster_id(), release.pod(0).exits) == (cluster_id, [])

    release.kubelet.held |= {name_of(it) for it in range(3)}
    release.delete(2)
    release.delete(0, 1, with_volumes=True)
    release.kubelet.held = {name_of(2)}
    for empty in (0, 1):
        release.wait_for_log(empty, "waiting for flowstone-broker-2, which may have the data")
    release.kubelet.held = set()
    for empty in (0, 1):
        release.wait_for_log(empty, "waiting for an active controller")
        assert release.kubelet.passes(release.pod(empty), "livenessProbe")
        assert release.inside(empty, "ls /var/lib/kafka/data") == ""

    # The procedure of docs/repair-metadata.md.
    release.apply("maintenance=true")
    release.delete(0, 1, 2)
    config, data = "-c /run/flowstone/server.properties", "cd /var/lib/kafka/data"
    states = {}
    for at in range(3):
        release.wait_for_log(at, "waiting for the end of the maintenance")
        states[at] = release.inside(at, f"{data} && flowstone metadata inspect {config} >&2 && base64 node-{at}.state")
    for at in range(3):
        for node, state in states.items():
            release.inside(at, f"{data} && base64 -d >node-{node}.state", stdin=state)
        release.inside(at, f"{data} && flowstone metadata recover {config} --yes node-*.state")
    release.apply()
    release.wait_until_rolled_out()
    release.flowstone("cluster health --wait 2m")
    release.inside(0, "flowstone metadata confirm --yes")
    assert (release.cluster_id(), release.records()) == (cluster_id, sent)


def test_the_default_installation_grows_and_shrinks(release):
    release.upgrade()
    release.wait_until_rolled_out()
    voters, sent = [release.pod(at) for at in range(3)], [str(it) for it in range(30)]
    release.flowstone("topics create orders -p 4")
    release.flowstone("produce orders", stdin="\n".join(sent))
    for is_last in (False, True):
        release.upgrade("brokers.replicas=4")
        release.wait_until_rolled_out()
        release.flowstone("cluster balance")
        until(lambda: any(3 in it["replicas"] for it in json.loads(release.flowstone("topics describe orders --json"))[0]["partitions"]), pause=1)
        if is_last:
            break
        assert "cluster decommission 3" in release.refusal("brokers.replicas=3")
        release.docker(f"exec -d {release.client} sh -c", "flowstone cluster decommission 3 --yes --wait >/tmp/out 2>&1; echo status $? >>/tmp/out")
        release.upgrade("brokers.replicas=3")
        assert until(lambda: "status" in (text := release.docker(f"exec {release.client} cat /tmp/out")) and text, pause=1).endswith("status 0")
    assert "brokers.replicas to at least 3" in release.refusal("brokers.replicas=2")

    # The procedure for larger volumes, without the claims: no storage driver runs here.
    release.kubectl("delete statefulset flowstone-broker --cascade=orphan")
    release.upgrade("brokers.replicas=4,brokers.storage=40Gi")
    release.wait_until_rolled_out()
    assert [release.pod(at) for at in range(3)] == voters, "no voter has restarted"
    assert (release.voters(), release.records()) == ([0, 1, 2], sent)


def test_an_upgrade_waits_for_a_pod_that_is_down_but_not_for_the_one_that_it_repairs(release):
    release.upgrade()
    release.wait_until_rolled_out()
    release.kubelet.held = {name_of(0)}
    release.delete(0)
    assert "flowstone-broker-2 cannot stop" in release.refusal(r"config.num\.partitions=2")
    release.kubelet.held = set()
    release.wait_until_rolled_out()
    assert "Invalid value many" in release.refusal(r"config.num\.partitions=many")
    release.upgrade(r"config.num\.partitions=many", "--no-hooks")
    release.wait_for_log(2, "the configuration cannot be used")
    # A pod that was not replaced still starts.
    release.docker("kill", release.pod(0).container)
    until(lambda: release.pod(0).exits and release.pod(0).is_ready)
    # The way back is open without a quorum.
    release.kubelet.held = {name_of(0)}
    release.delete(0)
    release.upgrade()
    release.api("DELETE", f"{release.kubelet.base}/pods/{name_of(0)}")
    release.kubelet.held = set()
    release.wait_until_rolled_out()
    assert [it.name for it in release.kubelet.ended if "broker" in it.name] == [name_of(it) for it in (0, 2, 0, 2)]


def test_no_pod_stops_while_another_one_is_down(release):
    release.upgrade()
    release.wait_until_rolled_out()
    release.flowstone("topics create orders -p 3")
    # This fails at the StatefulSet, after the ConfigMap has the new values.
    assert "Forbidden" in release.helm("brokers.storage=40Gi,podLabels.changed=a").stderr
    release.kubelet.held = {name_of(0)}
    release.delete(0)
    release.kubectl("delete statefulset flowstone-broker --cascade=orphan")
    assert "flowstone-broker-2 cannot stop" in release.refusal("brokers.storage=40Gi,podLabels.changed=a")
    release.upgrade("brokers.storage=40Gi")

    evicted = release.pod(1)
    release.kubectl(f"delete pod {evicted.name} --wait=false")
    until(lambda: evicted.pre_stop)
    for record in range(5):
        release.flowstone("produce orders", stdin=str(record))
    assert not evicted.has_signal
    release.kubelet.held = set()
    until(lambda: evicted.exits)
    assert evicted.pre_stop.returncode == 0


def test_a_broker_that_no_follower_can_use_does_not_become_ready(release):
    release.secure()
    settings = rf"{SECURED},brokers.replicas=2,config.super\.users=User:admin"
    release.upgrade(settings)
    release.wait_until_rolled_out()
    first, other = release.pod(0), release.ca.sign("other", "/CN=other", "DNS:other.test")
    release.secret("other", **{"tls.key": other.key.read_text(), "tls.crt": other.certificate.read_text(), "ca.crt": release.ca.certificate.read_text()})
    assert "no other node will be able to connect" in release.refusal(f"{settings},tls.secret=other")
    release.upgrade(f"{settings},tls.secret=other", "--no-hooks")
    release.wait_for_log(1, "no other node will be able to connect")

    # The nodes log in to the brokers as a user without permissions.
    release.flowstone("users set app", stdin="secret")
    login = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="app" password="secret";'
    release.upgrade(rf"{settings},config.listener\.name\.broker\.scram-sha-512\.sasl\.jaas\.config={login}", "--no-hooks")
    until(lambda: "denies ClusterAction" in release.docker.run("docker", "exec", release.pod(1).container, "flowstone", "pod", "check-start").stderr, pause=2)
    assert not release.pod(1).is_ready
    assert release.rollback("1").returncode == 0
    release.wait_until_rolled_out()
    assert release.pod(0) is first


def test_neither_a_maintenance_nor_offline_logs_come_unnoticed(release):
    settings = r"brokers.replicas=1,config.log\.dirs=/var/lib/kafka/data/logs\,/var/lib/kafka/data/more"
    release.upgrade(settings)
    release.wait_until_rolled_out()
    release.flowstone("topics create orders -p 2")
    for partition in "01":
        release.flowstone(f"produce orders -p {partition}", stdin=partition)
    release.upgrade(f"{settings},maintenance=true")
    release.upgrade(settings)
    assert release.rollback().returncode != 0
    assert "this revision has maintenance=true" in release.hook_log()
    # Helm leaves a refused rollback pending, and takes no upgrade until another rollback has ended.
    assert release.rollback("3").returncode == 0
    assert "log.dirs lacks /var/lib/kafka/data/more" in release.refusal("brokers.replicas=1")
    assert "this cluster has the id" in release.refusal(f"{settings},clusterId=MkU3OEVBNTcwNTJENDM2Qg")
    release.upgrade(f"{settings},config.num\\.partitions=2")
    release.wait_until_rolled_out()
    assert any("unavoidable outage" in release.docker.log(it.container) for it in [*release.kubelet.pods.values(), *release.kubelet.ended])
    release.upgrade("brokers.replicas=1,upgradeCheck.enabled=false")
    release.wait_for_log(0, "log.dirs lacks /var/lib/kafka/data/more")
    assert release.rollback("1").returncode == 0
    release.wait_until_rolled_out()
    assert release.records() == ["0", "1"]


def test_without_lookup_the_hook_refuses_a_removal_and_nothing_that_stops_no_pod(release):
    assert release.sync() is None
    release.wait_until_rolled_out()
    release.flowstone("topics create orders -p 3")
    assert release.sync("maintenance=true") is None
    release.delete(0)
    release.wait_for_log(0, "waiting for the end of the maintenance")
    # The only broker of these values does not serve.
    for settings in ("brokers.replicas=1", "brokers.replicas=1,maintenance=true"):
        assert "broker 2 would be removed with its replicas" in release.sync(settings)
    assert release.sync() is None
    release.wait_until_rolled_out()

    assert release.sync("maintenance=true") is None
    release.delete(0, 1, 2)
    for at in range(3):
        release.wait_for_log(at, "waiting for the end of the maintenance")
    assert "Keep brokers.replicas=3" in release.sync("brokers.replicas=1,maintenance=true")


def test_a_pod_turns_scram_on_only_if_the_cluster_has_the_user_of_the_nodes(release):
    release.secret("users", nodes="secret")
    plain, secured = "brokers.replicas=1", "brokers.replicas=1,scram.secret=users"
    for password in (None, "wrong", "secret"):
        release.apply(plain)
        release.wait_until_rolled_out()
        if password:
            release.flowstone("users set nodes", stdin=password)
        release.apply(f"{secured},maintenance=true")
        release.wait_for_log(0, "waiting for the end of the maintenance" if password == "secret" else "SCRAM cannot be turned on")
    release.apply(secured)
    release.wait_until_rolled_out()
    release.inside(0, "flowstone users set admin", stdin="a")
    release.apply(f"{plain},maintenance=true")
    release.wait_for_log(0, "these values turn TLS or SCRAM off")
    release.apply(f"{plain},maintenance=true,allowLessSecurity=true")
    release.wait_for_log(0, "waiting for the end of the maintenance")


def test_a_voter_outside_the_release_stays_in_the_quorum(release):
    cluster_id, address = "MkU3OEVBNTcwNTJENDM2Qg", f"{SUBNET}.254.1"
    voters = [f"0@{release.host(0)}:9093", f"7@{address}:9093"]
    variables = ["PROCESS_ROLES=controller", "NODE_ID=7", "CONTROLLER_LISTENER_NAMES=CONTROLLER", f"LISTENERS=CONTROLLER://{address}:9093"]
    variables = [f"--env=KAFKA_{it}" for it in [*variables, f"CONTROLLER_QUORUM_VOTERS={','.join(voters)}"]]
    release.docker(f"run -d --ip={address} --env=CLUSTER_ID={cluster_id}", *release.kubelet.network, *variables, "flowstone")
    settings = rf"brokers.replicas=1,clusterId={cluster_id},config.controller\.quorum\.voters=" + r"\,".join(voters)
    for change in ("", ",podLabels.changed=a"):
        assert release.sync(settings + change) is None
        release.wait_until_rolled_out()
        assert release.voters() == [0, 7]


def test_a_secured_cluster_renews_its_certificate_and_keeps_its_security(release):
    release.secure()
    release.secret("metrics", password="scrape")
    settings = (
        rf"{SECURED},secretConfig.flowstone\.metrics\.password.name=metrics,secretConfig.flowstone\.metrics\.password.key=password,"
        r"external.type=ClusterIP,external.host=flowstone-broker-\{id\}.outside.test"
    )
    release.upgrade(settings)
    release.wait_until_rolled_out()
    renewed, first = release.issue_certificate(), release.pod(0)
    brokers = json.loads(release.flowstone("-b flowstone-broker-0.outside.test:9094 cluster brokers --json"))
    assert all(f"flowstone-broker-{at}.outside.test" in json.dumps(brokers[at]) and brokers[at]["rack"] == f"zone-{at}" for at in range(3))
    release.inside(1, "flowstone cluster health --wait 2m")
    scrape = [release.docker.run("busybox", "wget", "-qO-", f"http://{login}{first.address}:9644/metrics") for login in ("", "prometheus:scrape@")]
    assert ("401" in scrape[0].stderr, scrape[1].returncode) == (True, 0)

    release.secret("users", nodes="changed", admin="a,b")
    assert "authentication of nodes" in release.refusal(f"{settings},podLabels.changed=a")
    release.secret("users", nodes='a"b\\c', admin="a,b")
    release.apply(f"{settings},tls.secret=")
    release.wait_for_log(2, "TLS and SCRAM cannot be turned on or off")
    release.apply(settings)
    release.wait_until_rolled_out()

    until(lambda: renewed in release.docker.run("openssl", "s_client", "-connect", f"{first.address}:9092").stdout, what="the renewal", pause=2)
    assert (release.pod(0), first.exits) == (first, [])


@pytest.mark.whole
@pytest.mark.skipif(not (RELEASED / LAST_RELEASE).exists(), reason="needs `setup.sh released`")
@pytest.mark.parametrize(
    ("settings", "voters"),
    [(SECURED, [0, 1, 2]), ("brokers.replicas=4", [0, 1, 2]), ("controllers.replicas=3", [1000, 1001, 1002])],
    ids=["secured", "four", "dedicated"],
)
def test_an_installation_of_the_last_release_is_upgraded_under_load(release, tmp_path, settings, voters):
    archive = subprocess.check_output(["git", "-C", REPO, "archive", f"{LAST_RELEASE}:packaging/helm"])
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    if settings == SECURED:
        release.secure()
    release.upgrade(rf"{settings},image=flowstone:{LAST_RELEASE},config.log\.retention\.bytes=10737418240", chart=tmp_path / "flowstone")
    release.wait_until_rolled_out()
    cluster_id, old = release.cluster_id(), list(release.kubelet.pods.values())
    release.flowstone("topics create orders -p 6")
    release.docker(f"exec -d {release.client} sh -c", f"({LOAD}; echo status $?) >/tmp/load 2>&1")
    until(lambda: release.docker(f"exec {release.client} sh -c", "cat /tmp/sent || true"))

    release.upgrade("", "--reuse-values")
    release.wait_until_rolled_out()
    (release.ca.folder / "stop").touch()
    assert until(lambda: "status" in (text := release.docker(f"exec {release.client} cat /tmp/load")) and text, pause=0.5).endswith("status 0")
    sent = release.docker(f"exec {release.client} cat /tmp/sent").split()
    assert len(set(sent)) > 100
    assert release.records() == sent
    assert [it.exits for it in old] == [[0]] * len(old)
    assert (release.cluster_id(), release.voters()) == (cluster_id, voters)
    assert "10737418240" in release.flowstone("configs describe --broker 0 --all log.retention.bytes")
