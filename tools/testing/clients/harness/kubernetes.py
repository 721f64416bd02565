"""A real API server, and in place of a kubelet, Docker containers that are made from its pod templates."""

import base64
import itertools
import json
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.certificates import Authority
from harness.docker import Docker
from harness.until import until

Object = dict[str, Any]
SUBNET = "172.30.0"
# As on Kubernetes, a pod has a new address after each restart.
addresses = (f"{SUBNET}.{number}" for number in itertools.count(100))


@contextmanager
def api_server(docker: Docker, folder: Path) -> Iterator[None]:
    """Runs in the daemon's network. kubectl and helm find it there."""
    ca, token = Authority(folder), secrets.token_hex()
    own = ca.sign("server", "/CN=server", "IP:127.0.0.1")
    (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
    options = {
        "etcd-servers": "http://127.0.0.1:2379",
        "bind-address": "127.0.0.1",
        "advertise-address": f"{SUBNET}.1",
        "service-cluster-ip-range": "10.96.0.0/24",
        "tls-cert-file": own.certificate,
        "tls-private-key-file": own.key,
        "token-auth-file": folder / "tokens",
        "service-account-issuer": "tests",
        "service-account-key-file": own.certificate,
        "service-account-signing-key-file": own.key,
        # No controller manager creates the default service account.
        "disable-admission-plugins": "ServiceAccount",
    }
    docker.output("kubectl", "config", "set-cluster", "own", "--server=https://127.0.0.1:6443", f"--certificate-authority={ca.certificate}")
    docker.output("kubectl", "config", "set-credentials", "own", f"--token={token}")
    docker.output("kubectl", "config", "set-context", "own", "--cluster=own", "--user=own")
    docker.output("kubectl", "config", "use-context", "own")
    with docker.server("etcd", "--data-dir", folder / "etcd"), docker.server("kube-apiserver", *(f"--{key}={value}" for key, value in options.items())):
        until(lambda: docker.run("kubectl", "get", "--raw=/readyz").returncode == 0, what="the API server", pause=2)
        yield


def get(docker: Docker, namespace: str, what: str) -> Object:
    """An object or a list, as the API server has stored it."""
    found: Object = json.loads(docker.output("kubectl", "-n", namespace, "get", what, "-o", "json"))
    return found


class Pod:
    """One pod of a StatefulSet, in the Docker network `pods`."""

    def __init__(self, docker: Docker, folder: Path, owner: Object, ordinal: int) -> None:
        self.docker, self.namespace, self.ordinal = docker, owner["metadata"]["namespace"], ordinal
        self.name = f"{owner['metadata']['name']}-{ordinal}"
        self.host = f"{self.name}.{owner['spec']['serviceName']}.{self.namespace}.svc.cluster.local"
        self.folder, self.address = folder / self.name, next(addresses)
        self.spec = owner["spec"]["template"]["spec"]
        (self.container,) = self.spec["containers"]

    def start(self) -> None:
        """Runs the container with the limits of `restricted`."""
        user, limits = self.spec["securityContext"], self.container["resources"]["limits"]
        words = [f"--name={self.name}", f"--hostname={self.name}", f"--network-alias={self.host}", f"--ip={self.address}"]
        words += [f"--user={user['runAsUser']}:{user['runAsGroup']}", f"--memory={limits['memory']}B", f"--cpus={limits['cpu']}"]
        words += [f"--env={name}={value}" for name, value in self.variables().items()]
        words += [self.mount(it["name"], it["mountPath"]) for it in self.container["volumeMounts"]]
        self.docker("run -d --network=pods --read-only --cap-drop=ALL --security-opt=no-new-privileges", *words, self.container["image"])

    def variables(self) -> dict[str, str]:
        """With the values of the downward API. Each pod is in another zone."""
        fields = {
            "metadata.name": self.name,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(self.ordinal),
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-{self.ordinal}",
        }
        found: dict[str, str] = {}
        for it in self.container["env"]:
            value = it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            found[it["name"]] = re.sub(r"\$\((\w+)\)", lambda match: found[match[1]], value)
        return found

    def mount(self, name: str, path: str) -> str:
        """Docker's option for a volume. A ConfigMap or a Secret has links into a hidden directory, as the kubelet makes them."""
        volume = next((it for it in self.spec["volumes"] if it["name"] == name), None)
        if volume is None:
            return f"--volume={name}-{self.name}:{path}"
        if "emptyDir" in volume:
            return f"--tmpfs={path}"
        is_secret = "secret" in volume
        source = f"secret/{volume['secret']['secretName']}" if is_secret else f"configmap/{volume['configMap']['name']}"
        hidden = self.folder / name / "..data"
        hidden.mkdir(parents=True)
        for key, value in get(self.docker, self.namespace, source)["data"].items():
            (hidden / key).write_bytes(base64.b64decode(value) if is_secret else value.encode())
            (hidden.parent / key).symlink_to(f"..data/{key}")
        return f"--volume={hidden.parent}:{path}:ro"

    def passes(self, probe: str) -> bool:
        """Asks from outside the container."""
        assert self.docker.is_running(self.name), self.docker.log(self.name)
        request = self.container[probe]["httpGet"]
        return self.docker.run("busybox", "wget", "-qO-", f"http://{self.address}:{request['port']}{request['path']}").returncode == 0

    def wait_for(self, probe: str) -> None:
        """Waits until the probe passes."""
        until(lambda: self.passes(probe), what=f"{probe} of {self.name}", pause=0.5)

    def delete(self) -> None:
        """The node must shut down within the grace period."""
        self.docker(f"stop -t {self.spec['terminationGracePeriodSeconds']} {self.name}")
        assert self.docker("wait", self.name) == "0", self.docker.log(self.name)
        self.docker("rm", self.name)


def pods(docker: Docker, namespace: str, folder: Path) -> list[Pod]:
    """The pods of all StatefulSets, not started yet."""
    owners = get(docker, namespace, "statefulsets")["items"]
    return [Pod(docker, folder, it, it["spec"].get("ordinals", {}).get("start", 0) + at) for it in owners for at in range(it["spec"]["replicas"])]
