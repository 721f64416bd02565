"""The Helm chart on a real API server, and its pods as containers."""

import json
import subprocess

import pytest
from harness.certificates import Authority
from harness.kubernetes import SUBNET, api_server, get, pods
from harness.places import REPO
from harness.until import until

CHART = REPO / "packaging/helm/flowstone"
SETTINGS = {
    "combined": "antiAffinity=preferred",
    "dedicated": "controllers.replicas=3",
    "secured": "tls.secret=tls,scram.secret=users,serviceMonitor.enabled=true",
    "tiered": "tiered.secret=keys,tiered.claim=history",
}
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
LOAD = "set -o pipefail; until [ -e /client/stop ]; do seq $((n + 1)) $((n += 50)); sleep 0.1; done | tee /tmp/sent | flowstone produce orders --timeout 120s"


@pytest.fixture(scope="module", autouse=True)
def server(shared_docker, tmp_path_factory):
    with api_server(shared_docker, tmp_path_factory.mktemp("api")):
        shared_docker.output("kubectl", "create", "-f-", stdin=SERVICE_MONITOR)
        yield


def helm(docker, namespace, settings):
    return docker.run("helm", "-n", namespace, "upgrade", "--install", "--create-namespace", "flowstone", CHART, "--set", f"image=flowstone,{settings}")


def install(docker, namespace, settings):
    done = helm(docker, namespace, settings)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("setting", SETTINGS)
def test_its_pods_pass_pod_security_restricted(docker, setting):
    namespace = f"restricted-{setting}"
    install(docker, namespace, SETTINGS[setting])
    docker.output("kubectl", "label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
    owners = get(docker, namespace, "statefulsets")["items"]
    assert len(owners) == len(get(docker, namespace, "poddisruptionbudgets")["items"]) == 1 + (setting == "dedicated")
    for owner in owners:
        spec = owner["spec"]["template"]["spec"]
        spec["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "pod-", "namespace": namespace}, "spec": spec}
        docker.output("kubectl", "create", "-f-", stdin=json.dumps(pod))
        del spec["securityContext"]
        assert "violates PodSecurity" in docker.run("kubectl", "create", "-f-", stdin=json.dumps(pod)).stderr


def test_a_change_that_would_break_the_cluster_is_refused(docker):
    install(docker, "changes", "brokers.replicas=3")
    for settings, error in {"brokers.replicas=5": "controllers of a cluster", "tls.secret=tls": "TLS and SCRAM", "tls.enabled=true": "enabled"}.items():
        assert error in helm(docker, "changes", settings).stderr


@pytest.mark.parametrize("setting", ["secured", "dedicated"])
def test_a_rolling_update_under_load_loses_nothing(docker, tmp_path, setting):
    install(docker, setting, SETTINGS[setting])
    ca = Authority(tmp_path / "client")
    own = ca.sign("nodes", "/CN=flowstone", f"DNS:*.flowstone-nodes.{setting}.svc.cluster.local")
    # cert-manager does not write PKCS #8 by default.
    key = subprocess.check_output(["openssl", "pkey", "-traditional", "-in", own.key], text=True)
    secret = ["kubectl", "-n", setting, "create", "secret", "generic"]
    docker.output(*secret, "tls", f"--from-literal=tls.key={key}", f"--from-file=tls.crt={own.certificate}", f"--from-file=ca.crt={ca.certificate}")
    docker.output(*secret, "users", '--from-literal=nodes=a"b\\c\n', "--from-literal=admin=a,b")
    (ca.folder / "properties").write_text(ADMIN if setting == "secured" else "")
    docker(f"network create --subnet {SUBNET}.0/24 pods")

    old = pods(docker, setting, tmp_path / "old")
    old[-1].start()
    old[-1].wait_for("livenessProbe")
    assert not old[-1].passes("readinessProbe"), "there is no quorum"
    for pod in old[:-1]:
        pod.start()
    for pod in old:
        pod.wait_for("readinessProbe")
    variables = f"-e FLOWSTONE_BOOTSTRAP={old[0].host}:9092 -e FLOWSTONE_COMMAND_CONFIG=/client/properties"
    client = docker(f"run -d --network pods {variables} -v", f"{ca.folder}:/client", "flowstone", "sleep", "1h")

    def flowstone(line):
        return docker(f"exec {client} flowstone --timeout 120s {line}")

    assert {it["broker"]: it["rack"] for it in json.loads(flowstone("cluster brokers --json"))} == {at: f"zone-{at}" for at in range(3)}
    flowstone("topics create orders -p 6")
    docker(f"exec -d {client} sh -c", f"({LOAD}; echo status $?) >/tmp/load 2>&1")
    install(docker, setting, SETTINGS[setting] + r",config.log\.retention\.bytes=10737418240")
    for before, after in reversed(list(zip(old, pods(docker, setting, tmp_path / "new"), strict=True))):
        before.delete()
        after.start()
        after.wait_for("readinessProbe")
        if "broker" in after.name:
            (topic,) = json.loads(flowstone(f"-b {after.host}:9092 topics describe orders --json"))
            assert all(after.ordinal in it["isr"] for it in topic["partitions"])
    (ca.folder / "stop").touch()
    assert until(lambda: "status" in (text := docker(f"exec {client} cat /tmp/load")) and text).endswith("status 0")
    sent = docker(f"exec {client} cat /tmp/sent").split()
    assert len(set(sent)) > 100
    assert sorted(flowstone("consume orders --from beginning --exit").split(), key=int) == sent
    assert "10737418240" in flowstone("configs describe --broker 0 --all log.retention.bytes")
