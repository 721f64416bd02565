"""The Dockerfile and the compose.yaml at the root."""

import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest
from harness.docker import debian
from harness.places import FLOWSTONE, FLOWSTONED, REPO
from harness.until import until

# The daemon has no network, so the base has all that `make image` would install.
PACKAGES = "build-essential,pkg-config,libssl-dev,python3,busybox,netcat-openbsd,ca-certificates,libgssapi-krb5-2"
BUILD_SECONDS = 2 * 3600


@pytest.fixture(scope="module")
def rust_image(shared_docker):
    """Stands in for Docker's image of Rust: that Debian, with this machine's compiler and its crates."""
    subprocess.run(["cargo", "fetch", "--locked"], cwd=REPO, check=True)
    sysroot = subprocess.check_output(["rustc", "--print", "sysroot"], cwd=REPO, text=True).strip()
    cargo_home = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    base = shutil.copyfile(debian(PACKAGES), shared_docker.folder / "rust.tar")
    with tarfile.open(base, "a") as tar:
        for name in ("bin/cargo", "bin/rustc", "lib"):
            tar.add(Path(sysroot, name), f"usr/local/rust/{name}")
        for name in ("registry/cache", "registry/index"):
            tar.add(cargo_home / name, f"usr/local/cargo/{name}")
    settings = "ENV PATH=/usr/local/rust/bin:/usr/sbin:/usr/bin:/sbin:/bin CARGO_HOME=/usr/local/cargo CARGO_NET_OFFLINE=true"
    shared_docker("import --change", settings, base, "rust-of-this-machine")
    base.unlink()
    return "rust-of-this-machine"


def files_of(docker, image):
    """The type, the mode and the owner of each file, and the content of those that are not from Debian."""
    file = docker.folder / "export.tar"
    docker("export -o", file, docker("create", image))
    with tarfile.open(file) as tar:
        is_own = re.compile("etc/(kafka|confluent|passwd)|usr/libexec").match
        found = {it.name: (it.type, it.mode, it.uid, it.linkname, it.isfile() and is_own(it.name) and tar.extractfile(it).read()) for it in tar}
    file.unlink()
    # Libraries and licences have the names of the build's Debian.
    return {name: it for name, it in found.items() if not name.startswith(("lib", "usr/lib/", "usr/share/"))}


@pytest.mark.timeout(BUILD_SECONDS)
@pytest.mark.skipif(not shutil.which("mmdebstrap"), reason="needs `setup.sh containers`")
@pytest.mark.parametrize("programs", ["ready", pytest.param("compiled", marks=pytest.mark.whole)])
def test_docker_build_makes_the_image_of_make_image(docker, rust_image, tmp_path, programs):
    for name in subprocess.check_output(["git", "ls-files", "-z"], cwd=REPO, text=True).split("\0")[:-1]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPO / name, tmp_path / name)
    arguments = [f"--build-arg=RUST_IMAGE={rust_image}"]
    if programs == "ready":
        (tmp_path / "programs").mkdir()
        for program in (FLOWSTONE, FLOWSTONED):
            shutil.copy(program, tmp_path / "programs")
        arguments.append("--build-arg=IMAGE_PROGRAMS=programs")
    done = docker.run("docker", "build", "--network=none", "--tag=built", *arguments, tmp_path, seconds=BUILD_SECONDS)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]

    built, made = (json.loads(docker("image inspect", it))[0] for it in ("built", "flowstone"))
    del made["Config"]["Labels"]["org.opencontainers.image.version"]
    for key in ("User", "Env", "Cmd", "Entrypoint", "ExposedPorts", "Volumes", "Labels"):
        assert built["Config"].get(key) == made["Config"].get(key)
    assert built["Architecture"] == made["Architecture"]
    assert files_of(docker, "built") == files_of(docker, "flowstone")
    node = docker("run -d built")
    docker.wait_until_ready(node)
    docker(f"exec -i {node} kafka-console-producer --topic orders", stdin="hello")
    assert docker(f"exec {node} flowstone consume orders --from beginning --exit") == "hello"


def test_compose_yaml_starts_three_nodes_and_a_console_that_the_host_can_open(docker):
    compose = ["docker-compose", "-f", REPO / "compose.yaml"]
    flowstone = [FLOWSTONE, "-b", "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094", "--timeout", "120s"]
    docker.output(*compose, "up", "--wait", "--no-build")
    docker.output(*flowstone, "topics", "create", "orders")
    docker.output(*flowstone, "produce", "orders", stdin="hello")
    url = until(lambda: re.search(r"http://\S+", docker.output(*compose, "logs", "console")))[0]
    docker.output(*compose, "kill", "node-1")
    until(lambda: "orders" in docker.run("busybox", "wget", "-qO-", f"{url}topics").stdout, what="the console's page", pause=1)
    assert "403" in docker.run("busybox", "wget", "-qO-", "http://localhost:9645/").stderr

    docker.output(*compose, "down")
    docker.output(*compose, "up", "--wait", "--no-build")
    docker.output(*flowstone, "cluster", "health", "--wait", "2m")
    assert docker.output(*flowstone, "consume", "orders", "--from", "beginning", "--exit") == "hello"
