"""What the Helm chart renders. These tests need no API server."""

import base64
import hashlib
import json
import re
import shutil
import subprocess

import pytest
from harness.docker import TOOLS
from harness.places import REPO

CHART = REPO / "packaging/helm/flowstone"
PROGRAMS = TOOLS / "kubernetes/bin"
pytestmark = pytest.mark.skipif(not PROGRAMS.exists(), reason="needs `setup.sh containers`")


def template(values, chart=CHART):
    words = [PROGRAMS / "helm", "template", "flowstone", chart, "--kube-version=1.34", "--set=image=flowstone", "--values=-"]
    return subprocess.run(words, input=json.dumps(values), capture_output=True, text=True, check=False)


def render(chart=CHART, **values):
    """The objects by kind and name, without the name of the release."""
    done = template(values, chart)
    assert done.returncode == 0, done.stderr
    to_json = [PROGRAMS / "kubectl", "patch", "--local", "-f-", "--type=merge", "--patch={}", "--output=json"]
    text = subprocess.run(to_json, input=done.stdout, capture_output=True, text=True, check=True, env={}).stdout
    objects = json.loads("[" + re.sub(r"(?m)^}\n{", "},{", text) + "]")
    return {it["kind"] + it["metadata"]["name"].removeprefix("flowstone"): it for it in objects}


def pod(objects, kind="StatefulSet-broker"):
    return next(it for name, it in objects.items() if name.startswith(kind))["spec"]["template"]


def variables(objects):
    return {it["name"]: it.get("value") for it in pod(objects)["spec"]["containers"][0]["env"]}


def config_maps(objects):
    return json.dumps([it for it in objects.values() if it["kind"] == "ConfigMap"])


def hook_events(objects):
    return {it["metadata"]["annotations"]["helm.sh/hook"] for name, it in objects.items() if "-check" in name}


@pytest.fixture
def seeing(tmp_path):
    """Makes a copy of the chart whose lookups find these objects."""

    def copy(objects):
        chart = shutil.copytree(CHART, tmp_path / "chart", dirs_exist_ok=True)
        (chart / "installed.json").write_text(json.dumps(objects))
        found = 'get ((first .).Files.Get "installed.json" | fromJson) (print (index . 2) (last .)) | default dict | toJson'
        (chart / "templates/_lookup.tpl").write_text('{{ define "flowstone.lookup" }}{{ ' + found + " }}{{ end }}")
        return chart

    return copy


def test_the_chart_invents_no_cluster_id_and_renders_the_same_each_time():
    assert "CLUSTER_ID" not in variables(render())
    assert variables(render(clusterId="MkU3OEVBNTcwNTJENDM2Qg"))["CLUSTER_ID"] == "MkU3OEVBNTcwNTJENDM2Qg"
    assert template({}).stdout == template({}).stdout


def test_only_a_change_of_the_nodes_restarts_them():
    external = {"host": "k{id}", "allowAnonymous": True, "allowPlaintext": True}
    assert pod(render()) == pod(render(brokers={"replicas": 5})) == pod(render(maintenance=True))
    for change in [{"config": {"a": 1}}, {"config": {"a.password": "b"}}, {"external": external}, {"external": external | {"port": 443}}]:
        assert pod(render(**change)) != pod(render(external=external | {"port": 1}) if "external" in change else render())


def test_no_password_is_in_a_config_map_or_a_pod():
    keys = ["flowstone.metrics.password", "listener.name.broker.plain.sasl.jaas.config", "rsm.config.storage.aws.secret.access.key"]
    objects = render(config=dict.fromkeys(keys, "hunter2") | {"log.retention.bytes": 10737418240}, secretConfig={"a.b": {"name": "own", "key": "k"}})
    assert "hunter2" not in json.dumps(objects)
    assert "log.retention.bytes=10737418240" in config_maps(objects)
    assert {key: base64.b64decode(value) for key, value in objects["Secret-config"]["data"].items()} == dict.fromkeys(keys, b"hunter2")
    (volume,) = (it["projected"] for it in pod(objects)["spec"]["volumes"] if it["name"] == "secret-config")
    assert [it["secret"]["name"] for it in volume["sources"]] == ["flowstone-config", "own"]


def test_every_key_with_the_type_password_goes_into_the_secret():
    tables = "".join(file.read_text() for file in (REPO / "quorum/config/src/keys").glob("*.rs"))
    keys = [key for key in re.findall(r'"([\w.]+)" Password', tables) if "certificate" not in key]
    assert len(keys) > 10
    assert set(render(config=dict.fromkeys(keys, "x"))["Secret-config"]["data"]) == set(keys)


@pytest.mark.parametrize(
    "key", ["node.id", "process.roles", "listeners", "advertised.listeners", "controller.quorum.voters", "log.dir", "flowstone.metrics.listener"]
)
def test_a_key_that_cannot_win_is_refused(key):
    assert f"{key} can" in template({"config": {key: "x"}}).stderr
    assert f"{key} can" in template({"secretConfig": {key: {"name": "a", "key": "b"}}}).stderr


def test_other_keys_win():
    objects = render(config={"broker.rack": "a", "min.insync.replicas": 3, "flowstone.metrics.listener": "0.0.0.0:9644"})
    assert "KAFKA_BROKER_RACK" not in variables(objects)
    assert re.findall(r"min.insync.replicas=(\d)", config_maps(objects))[-1] == "3"


def test_each_broker_has_an_external_address():
    secured = {"scram": {"secret": "users"}, "tls": {"secret": "tls"}}
    objects = render(**secured, external={"host": "k{id}.example.com", "annotations": {"dns": "k{id}.example.com"}})
    service = objects["Service-broker-2"]
    assert (service["spec"]["type"], service["metadata"]["annotations"]) == ("LoadBalancer", {"dns": "k2.example.com"})
    assert service["spec"]["selector"]["statefulset.kubernetes.io/pod-name"] == "flowstone-broker-2"
    objects = render(**secured, external={"host": "nodes.example.com", "type": "NodePort", "port": 31090})
    assert objects["Service-broker-2"]["spec"]["ports"] == [{"name": "external", "port": 31092, "nodePort": 31092, "targetPort": 9094}]
    assert "allowAnonymous" in template({"external": {"host": "k{id}"}}).stderr
    assert "address of its own" in template(secured | {"external": {"host": "k"}}).stderr
    assert "node port" in template(secured | {"external": {"host": "k", "type": "NodePort"}}).stderr


@pytest.mark.parametrize("kind", ["LoadBalancer", "NodePort", "ClusterIP"])
def test_records_leave_kubernetes_without_tls_only_on_request(kind):
    scram, external = {"secret": "users"}, {"host": "k{id}", "type": kind, "port": 31090}
    assert ("external.allowPlaintext" in template({"scram": scram, "external": external}).stderr) == (kind != "ClusterIP")
    assert render(scram=scram, external=external | {"allowPlaintext": True})
    assert render(scram=scram, external=external, tls={"secret": "tls"})


def test_only_the_nodes_reach_the_controller_port():
    def peers(objects, port):
        return [rule.get("from") for rule in objects["NetworkPolicy"]["spec"]["ingress"] if {"port": port} in rule["ports"]]

    apps = [{"namespaceSelector": {"matchLabels": {"a": "b"}}}]
    objects = render(networkPolicy={"enabled": True, "clients": apps})
    assert peers(objects, 9093) == [[{"podSelector": objects["NetworkPolicy"]["spec"]["podSelector"]}]]
    assert None not in peers(objects, 9092) + peers(objects, 9644)
    assert apps in peers(objects, 9092)
    assert [{"podSelector": {"matchLabels": pod(objects, "Job")["metadata"]["labels"]}}] in peers(objects, 9092)


def test_one_value_turns_the_schema_registry_on():
    apps = {"namespaceSelector": {}}
    objects = render(schemaRegistry={"enabled": True}, networkPolicy={"enabled": True, "clients": [apps]})
    policy = objects["NetworkPolicy"]["spec"]
    assert "flowstone.registry.listener=[::]:8081" in config_maps(objects)
    assert {"name": "registry", "port": 8081} in objects["Service"]["spec"]["ports"]
    assert {"ports": [{"port": 8081}], "from": [apps, {"podSelector": policy["podSelector"]}]} in policy["ingress"]
    assert not re.search(r"\b8081\b", json.dumps(render(schemaRegistry=None, networkPolicy={"enabled": True, "clients": [apps]})))
    assert "schemaRegistry.enabled" in template({"config": {"flowstone.registry.listener": ":8081"}}).stderr


def test_no_port_is_opened_by_default():
    assert "NetworkPolicy" not in render() | render(networkPolicy=None)
    assert "networkPolicy.clients" in template({"networkPolicy": {"enabled": True}}).stderr


def test_labels_change_no_selector_and_no_claim():
    objects, plain = render(commonLabels={"team": "a"}, podLabels={"mesh": "b", "app.kubernetes.io/name": "c"}), render()
    assert all(it["metadata"]["labels"]["team"] == "a" for it in objects.values())
    assert pod(objects)["metadata"]["labels"] == pod(plain)["metadata"]["labels"] | {"team": "a", "mesh": "b"}
    for field in ("selector", "volumeClaimTemplates"):
        assert objects["StatefulSet-broker"]["spec"][field] == plain["StatefulSet-broker"]["spec"][field]


def test_the_fields_of_a_platform_team_reach_their_objects():
    role, login = {"eks.amazonaws.com/role-arn": "arn"}, {"scheme": "https", "basicAuth": {"password": {"name": "a", "key": "b"}}}
    volume, mount = {"name": "own", "secret": {"secretName": "own"}}, {"name": "own", "mountPath": "/own"}
    objects = render(
        serviceAccount={"create": True, "annotations": role},
        serviceMonitor={"enabled": True, "endpoint": login},
        ipFamilyPolicy="PreferDualStack",
        extraEnv=[{"name": "A", "value": "b"}],
        extraEnvFrom=[{"secretRef": {"name": "own"}}],
        extraVolumes=[volume],
        extraVolumeMounts=[mount],
    )
    spec = pod(objects)["spec"]
    assert (spec["serviceAccountName"], objects["ServiceAccount"]["metadata"]["annotations"]) == ("flowstone", role)
    assert objects["ServiceMonitor"]["spec"]["endpoints"] == [{"port": "metrics"} | login]
    assert {it["spec"]["ipFamilyPolicy"] for it in objects.values() if it["kind"] == "Service"} == {"PreferDualStack"}
    assert (variables(objects)["A"], spec["containers"][0]["envFrom"]) == ("b", [{"secretRef": {"name": "own"}}])
    assert volume in spec["volumes"]
    assert mount in spec["containers"][0]["volumeMounts"]
    assert "serviceAccountName" not in pod(render())["spec"]


def test_voters_that_are_the_pods_are_accepted():
    def values(ids, **counts):
        voters = ", ".join(f"{it}@host-{it}:9093" for it in ids)
        return {"config": {"controller.quorum.voters": voters}} | {role: {"replicas": count} for role, count in counts.items()}

    assert pod(render(**values([2, 0, 1]))) == pod(render())
    for good in [values(range(11), brokers=11), values(range(3), brokers=5), values([1000, 1001, 1002], controllers=3)]:
        assert "quorum.voters" not in config_maps(render(**good))
    removed = {"config": {"controller.quorum.voters": "0@a:9093,1@flowstone-broker-1.flowstone-nodes:9093"}, "brokers": {"replicas": 1}}
    for bad in [removed, values([0, 2]), values([0, 1, 2], controllers=3), values([1000], controllers=3)]:
        assert "can only name" in template(bad).stderr
    assert "bootstrap.servers=a:9093" in config_maps(render(config={"controller.quorum.bootstrap.servers": "a:9093"}))


def test_voters_outside_the_release_reach_the_pods_with_the_cluster_id_of_0_2_0():
    config = {"controller.quorum.voters": "0@a:9093, 1@b:9093,2@c:9093,7@witness:9095,2000@[fd00::1]:9093"}
    objects = render(config=config)
    assert "inside.voters=0,1,2\noutside.voters=7@witness:9095,2000@[fd00::1]:9093\n" in objects["ConfigMap-config"]["data"]["pods.properties"]
    derived = base64.b64encode(hashlib.sha256(b"default/flowstone").hexdigest()[:16].encode()).decode().rstrip("=")
    assert (variables(objects)["CLUSTER_ID"], variables(render(config=config, clusterId="own"))["CLUSTER_ID"]) == (derived, "own")
    assert pod(objects) != pod(render(config={key: value.replace("witness", "moved") for key, value in config.items()}))


def test_the_hook_sees_the_installed_values_without_lookup():
    def checksum(**values):
        return re.search("broker.revision=(.+)", render(**values)["ConfigMap-config"]["data"]["pods.properties"])[1]

    assert {"name": "installed", "configMap": {"name": "flowstone-config", "optional": True}} in pod(render(), "Job")["spec"]["volumes"]
    assert checksum() == checksum(maintenance=True, brokers={"replicas": 4}) != checksum(podLabels={"a": "b"})


def test_each_revision_checks_a_rollback_to_it(seeing):
    objects = render(config={"a.password": "b"})
    assert "Secret-check" in objects
    assert hook_events(objects) == hook_events(render(maintenance=True)) == {"pre-upgrade,pre-rollback"}
    assert hook_events(render(seeing(objects), maintenance=True)) == {"pre-rollback"}


def test_only_an_upgrade_that_stops_a_pod_is_checked(seeing):
    chart = seeing(render(maintenance=True))
    assert hook_events(render(chart)) == hook_events(render(chart, brokers={"replicas": 4})) == {"pre-rollback"}
    for change in [{"config": {"a": 1}}, {"podLabels": {"a": "b"}}, {"brokers": {"nodeSelector": {"a": "b"}}}]:
        assert hook_events(render(chart, **change)) == {"pre-upgrade,pre-rollback"}
    assert hook_events(render(seeing(render(brokers={"replicas": 4})))) == {"pre-upgrade,pre-rollback"}


def test_brokers_are_not_removed_while_the_hook_cannot_check_them(seeing):
    installed, fewer = render(), {"brokers": {"replicas": 1}}
    assert "removed in maintenance" in template(fewer, seeing(render(maintenance=True))).stderr
    assert "removed in maintenance" in template(fewer | {"maintenance": True}, seeing(installed)).stderr
    # Without a ready pod, the hook decides.
    assert render(seeing(installed), **fewer)
    installed["StatefulSet-broker"]["status"] = {"readyReplicas": 2}
    ready = {"type": "Ready", "status": "False"}
    installed["Pod-broker-0"] = {"status": {"conditions": [{"type": "PodScheduled", "status": "True"}, ready]}}
    assert "all brokers that are ready. Keep brokers.replicas=3" in template(fewer, seeing(installed)).stderr
    assert render(seeing(installed), **fewer, upgradeCheck={"enabled": False})
    ready["status"] = "True"
    assert render(seeing(installed), **fewer)


def test_scram_is_turned_on_only_after_its_users_exist(seeing):
    chart, scram = seeing(render()), {"secret": "users"}
    assert "rolling update" in template({"scram": scram}, chart).stderr
    assert "flowstone users set" in template({"scram": scram, "maintenance": True}, chart).stderr
    assert "controllers of a cluster" in template({"controllers": {"replicas": 3}}, chart).stderr
    assert render(seeing(render(chart, scram=scram | {"usersExist": True}, maintenance=True)), scram=scram)


def test_the_hook_starts_without_the_objects_of_the_same_sync():
    own = {"name": "own"}
    objects = render(
        extraEnv=[{"name": kind, "valueFrom": {kind: own | {"key": "a"}}} for kind in ("secretKeyRef", "configMapKeyRef")],
        extraEnvFrom=[{"secretRef": own}, {"configMapRef": own}],
        extraVolumes=[{"name": "a", "secret": {"secretName": "own"}}, {"name": "b", "projected": {"sources": [{"configMap": own}]}}],
    )
    assert [json.dumps(pod(objects, kind)).count('"optional": true') for kind in ("Job", "StatefulSet")] == [7, 0]


@pytest.mark.parametrize(("wait", "seconds"), [("4m", 540), ("1.5h", 5700), ("20", 320), ("500ms", 300)])
def test_the_hook_has_a_deadline(wait, seconds):
    (job,) = (it for it in render(upgradeCheck={"wait": wait}).values() if it["kind"] == "Job")
    assert job["spec"]["activeDeadlineSeconds"] == seconds


def test_the_hook_can_turn_a_sidecar_off():
    on, off = ({"podAnnotations": {"inject": it}, "podLabels": {"inject": it}} for it in ("true", "false"))
    objects = render(**on, upgradeCheck=off)
    for field in ("annotations", "labels"):
        assert [pod(objects, kind)["metadata"][field]["inject"] for kind in ("Job", "StatefulSet")] == ["false", "true"]


def test_the_notes_help_with_a_failed_installation_and_a_small_one(seeing):
    def notes(chart, brokers):
        words = [PROGRAMS / "helm", "template", "flowstone", chart, "--kube-version=1.34", f"--set=image=flowstone,brokers.replicas={brokers}"]
        # `helm template` prints only manifests.
        (chart / "templates/notes.yaml").write_text('notes: {{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}')
        return subprocess.check_output([*words, "--show-only=templates/notes.yaml"], text=True)

    new = notes(seeing({}), 3)
    assert ("delete pod" in new, "min.insync.replicas=1" in new) == (True, False)
    assert "min.insync.replicas=1" in notes(seeing(render(brokers={"replicas": 1})), 3)


def test_a_pod_has_its_own_copy_of_the_keys():
    own = pod(render(config={"a": "b"}))
    assert own["metadata"]["annotations"]["flowstone/server.properties"].endswith("\na=b")
    shared, copied = own["spec"]["volumes"][0]["projected"]["sources"]
    assert [it["path"] for it in shared["configMap"]["items"]] == ["pods.properties"]
    assert [it["path"] for it in copied["downwardAPI"]["items"]] == ["server.properties", "external.properties"]


def test_only_the_start_and_the_stop_of_a_pod_depend_on_the_isr():
    (container,) = pod(render())["spec"]["containers"]
    assert container["readinessProbe"]["httpGet"]["path"] == "/readyz"
    assert [it["exec"]["command"][-1] for it in (container["startupProbe"], container["lifecycle"]["preStop"])] == ["check-start", "wait-to-stop"]


def test_values_that_no_pod_uses_need_no_check(seeing):
    external = {"host": "k{id}", "allowAnonymous": True, "allowPlaintext": True}
    changed = render(seeing(render(external=external)), brokers={"storage": "40Gi"}, external=external | {"loadBalancerSourceRanges": ["10.0.0.0/8"]})
    assert hook_events(changed) == {"pre-rollback"}
    assert f"broker.revision={variables(changed)['FLOWSTONE_POD_REVISION']}" in config_maps(changed)


@pytest.mark.parametrize("kept", ["tls", "scram"])
def test_a_maintenance_turns_security_off_only_with_a_confirmation(seeing, kept):
    chart, values = seeing(render(tls={"secret": "a"}, scram={"secret": "a"})), {kept: {"secret": "a"}, "maintenance": True}
    assert "allowLessSecurity" in template(values, chart).stderr
    assert "allow.less.security=true" in config_maps(render(chart, **values, allowLessSecurity=True))


def test_a_network_policy_admits_the_voters_outside():
    config, policy = {"controller.quorum.voters": "0@a:9093,1@b:9093,7@witness:9093"}, {"enabled": True, "clients": [{"namespaceSelector": {}}]}
    assert "networkPolicy.nodes" in template({"config": config, "networkPolicy": policy}).stderr
    nodes = [{"podSelector": {"matchLabels": {"app": "witness"}}}]
    rules = render(config=config, networkPolicy=policy | {"nodes": nodes})["NetworkPolicy"]["spec"]["ingress"]
    assert {"ports": [{"port": 9092}, {"port": 9093}], "from": nodes} in rules
