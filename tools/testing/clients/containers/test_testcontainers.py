"""The Kafka modules of Testcontainers, with only the image changed."""

import sys

import pytest
from harness.certificates import PASSWORD, Authority
from harness.docker import TOOLS
from harness.places import FLOWSTONE, HERE, KAFKA_LIBS

SOURCES = HERE / "containers/testcontainers"
# Ryuk and the checks would pull an image.
OFFLINE = ["env", "TESTCONTAINERS_RYUK_DISABLED=true", "TESTCONTAINERS_CHECKS_DISABLE=true", "TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1"]
# Further words are options of kcat.
ROUND_TRIP = ["sh", "-c", 'set -e; echo hello | kcat -b $BOOTSTRAP "$@" -P -t orders; kcat -b $BOOTSTRAP "$@" -G g -o beginning -c 1 orders', "sh"]


@pytest.fixture(scope="module", autouse=True)
def tags(shared_docker):
    """The modules for Python and Node read the tag as a version of Confluent's image."""
    for tag in ("7.2.0", "7.6.0", "8.0.0"):
        shared_docker("tag flowstone", f"flowstone:{tag}")


@pytest.mark.jvm
def test_java(docker):
    classes = f"{TOOLS}/testcontainers/*:{KAFKA_LIBS}/*"
    java = ["java", "-XX:TieredStopAtLevel=1", f"-Duser.home={docker.folder}", "-cp", classes]
    assert docker.output(*OFFLINE, *java, SOURCES / "RoundTrip.java").count("consumed hello") == 2


@pytest.mark.parametrize(("image", "mode"), [("flowstone", "zookeeper"), ("flowstone:8.0.0", "kraft")])
def test_python(docker, image, mode):
    variables = [f"PYTHONPATH={TOOLS}/testcontainers-python", "TESTCONTAINERS_CONNECTION_MODE=docker_host"]
    assert docker.output(*OFFLINE, *variables, sys.executable, SOURCES / "python/with_kafka.py", image, mode, *ROUND_TRIP).endswith("hello")


@pytest.mark.parametrize(("tag", "mode"), [("8.0.0", "default"), ("7.6.0", "default"), ("7.2.0", "kraft"), ("8.0.0", "sasl"), ("7.6.0", "sasl")])
def test_node(docker, tmp_path, tag, mode):
    ca = Authority(tmp_path)
    keystore = ca.sign("kafka", "/CN=kafka", "DNS:localhost,IP:127.0.0.1").keystore
    variables = [f"NODE_PATH={TOOLS}/testcontainers-node/node_modules", f"KEYSTORE={keystore}", f"KEYSTORE_PASSWORD={PASSWORD}"]
    login = f"security.protocol=sasl_ssl ssl.ca.location={ca.certificate} sasl.mechanism=SCRAM-SHA-512 sasl.username=shop sasl.password=shop-secret"
    options = [f"-X{it}" for it in login.split() if mode == "sasl"]
    assert docker.output(*OFFLINE, *variables, "node", SOURCES / "node/with_kafka.js", f"flowstone:{tag}", mode, *ROUND_TRIP, *options).endswith("hello")


def test_go(docker):
    program = [*OFFLINE, TOOLS / "testcontainers-go/with_kafka", "flowstone"]
    assert docker.output(*program, "", *ROUND_TRIP).endswith("hello")
    assert docker.output(*program, "test-cluster", "sh", "-c", f"{FLOWSTONE} -b $BOOTSTRAP cluster id").endswith("test-cluster")
