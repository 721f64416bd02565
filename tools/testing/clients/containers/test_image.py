"""The image, under Docker's current default seccomp profile."""

import statistics
import time

import pytest
from harness.broker import Kafka
from harness.certificates import Authority
from harness.places import FLOWSTONE, REPO
from harness.until import until

KCAT = ["kcat", "-b", "127.0.0.1:9092", "-X", "broker.address.family=v4"]


@pytest.mark.parametrize(("options", "has_ring"), [([], False), ([f"--security-opt=seccomp={REPO}/packaging/seccomp.json"], True)])
def test_it_runs_without_root_and_loses_nothing_to_a_kill(docker, options, has_ring):
    node = docker("run -d -p 9092:9092", *options, "flowstone")
    docker.wait_until_ready(node)
    assert docker(f"exec {node} id -u") == "1000"
    assert ("io_uring" in docker(f"exec {node} ls -l /proc/1/fd")) == has_ring
    lines = "\n".join(map(str, range(5000)))
    docker.output(*KCAT, "-P", "-t", "orders", stdin=lines)
    docker("kill", node)
    docker("start", node)
    docker.wait_until_ready(node, starts=2)
    assert docker.output(*KCAT, "-C", "-t", "orders", "-e") == lines
    docker("stop -t 120", node)
    assert docker("wait", node) == "0"


def test_a_volume_of_another_user_or_cluster_is_named(docker):
    node = docker("run -d --user 1001 -v data:/bitnami flowstone")
    docker.wait_until_ready(node)
    docker("kill", node)
    assert "`--user 1001`" in docker.run("docker", "run", "-v", "data:/bitnami", "flowstone").stderr
    other = docker.run("docker", "run", "--user=1001", "-e", "CLUSTER_ID=other", "-v", "data:/bitnami", "flowstone")
    assert "/bitnami/kafka/data belongs to cluster" in other.stderr


def test_the_scripts_of_health_checks_and_init_containers(docker):
    node = docker("run -d flowstone")

    def script(line, stdin=""):
        return docker(f"exec -i {node} {line} --bootstrap-server PLAINTEXT://localhost:9092", stdin=stdin)

    for _ in range(2):
        script("/opt/kafka/bin/kafka-topics.sh --create --if-not-exists --topic=a --partitions 1 --replication-factor 1 --config retention.ms=-1")
    script("kafka-topics --alter --topic a --partitions 2")
    assert script("/opt/bitnami/kafka/bin/kafka-topics.sh --list") == "a"
    assert "PartitionCount: 2\tReplicationFactor: 1\tConfigs: retention.ms=-1\n\tTopic: a\tPartition: 0\tLeader: 1" in script("kafka-topics --describe")
    script("kafka-console-producer.sh --topic a --property parse.key=True --property key.separator=:", "k:v\n")
    assert script("kafka-console-consumer --topic a --group g --from-beginning --max-messages 1 --property print.key=true") == "k\tv"
    script("kafka-configs --alter --entity-type topics --entity-name a --add-config cleanup.policy=[compact,delete],retention.ms=7")
    until(lambda: "compact,delete" in script("kafka-configs --describe --topic a"))
    script("kafka-configs --alter --entity-type users --entity-name u --add-config SCRAM-SHA-256=[iterations=8192,password=p],SCRAM-SHA-512=[password=p]")
    until(lambda: docker(f"exec {node} flowstone users list").count("SCRAM-SHA") == 2)
    assert script("kafka-consumer-groups --list") == "g"
    assert script("kafka-cluster.sh cluster-id").startswith("Cluster ID: ")
    for line in ("kafka-broker-api-versions", "kafka-metadata-quorum describe --status", "kafka-topics --delete --topic a", "cub kafka-ready 1 60"):
        script(line)
    docker(f"exec {node} sh -c", "nc -z localhost 9092 && : </dev/tcp/localhost/9092 && ! cub kafka-ready -b localhost:9092 2 1")
    docker(f"exec {node} /entrypoint.sh sh -c", "kafka-topics --version && kafka-topics --list --bootstrap-server :9092 >/opt/bitnami/kafka/config/topics")
    assert "--zookeeper is not supported" in docker.run("docker", "exec", node, "kafka-topics", "--list", "--zookeeper", "z").stderr


OWN_COMMANDS = {
    "confluent": "cd /etc/confluent/docker; ./configure; {edit} /etc/kafka/kafka.properties; ./launch",
    "bitnami": "cd /opt/bitnami/scripts/kafka; ./setup.sh; {edit} $KAFKA_CONF_FILE; kafka-storage.sh format -t id -c $KAFKA_CONF_FILE; ./run.sh",
    "apache-3": "f=/opt/kafka/config/kraft/server.properties; {edit} $f; kafka-storage.sh format -t id -c $f; kafka-server-start.sh $f",
    "apache-4": "f=/opt/kafka/config/server.properties; {edit} $f; kafka-storage.sh format -t id -c $f --standalone; kafka-server-start.sh $f",
}


@pytest.mark.parametrize("image", OWN_COMMANDS)
def test_a_command_may_edit_the_file_of_another_image(docker, image):
    command = OWN_COMMANDS[image].format(edit="sed -i s/^num.partitions=1/num.partitions=7/")
    node = docker("run -d -e KAFKA_NUM_PARTITIONS=1 flowstone sh -ec", command)
    docker.wait_until_ready(node)
    docker(f"exec {node} kafka-topics --create --topic a")
    until(lambda: docker(f"exec {node} kafka-topics --list"))
    assert "PartitionCount: 7" in docker(f"exec {node} kafka-topics --describe")
    assert "are ignored" not in docker.log(node)


def test_bitnamis_init_scripts_run_once_and_a_failure_stops_the_start(docker, tmp_path):
    tmp_path.chmod(0o755)
    (tmp_path / "a.sh").write_text("echo first script; echo num.partitions=7 >>$KAFKA_CONF_FILE\nkafka-topics.sh --create --topic a &\n")
    run = f"run -d --user 1001 -v {tmp_path}:/docker-entrypoint-initdb.d"
    node = docker(run, "flowstone")
    docker.wait_until_ready(node)
    until(lambda: "PartitionCount: 7" in docker(f"exec {node} kafka-topics --describe"))
    docker("restart", node)
    docker.wait_until_ready(node, starts=2)
    assert docker.log(node).count("first script") == 1

    (tmp_path / "b.sh").write_text("false\n")
    assert docker("wait", docker(run, "flowstone")) == "1"
    other = docker(run, "--env=KAFKA_LISTENERS=PLAINTEXT://:9092", "flowstone")
    docker.wait_until_ready(other)
    assert "are not run" in docker.log(other)


def test_three_nodes_run_with_the_secured_file_of_the_manual(docker, tmp_path):
    secured = (REPO / "packaging/ansible/playbooks/roles/flowstone/files/secured.properties").read_text()
    own = (REPO / "docs/install.md").read_text().split("server.properties\nnode.id=1\n")[1].split("END\n")[0]
    # The containers share this machine's memory and have no encrypted disk, and Docker forbids io_uring.
    text = secured.split("flowstone.memory")[0] + "node.id=1\n" + own.replace("flowstone.data.encryption=required\n", "")
    ca = Authority(tmp_path / "etc")
    nodes = ca.sign("n1", "/CN=nodes", "DNS:*.example.com")
    (ca.folder / "node.pem").write_text(nodes.key.read_text() + nodes.certificate.read_text())
    (ca.folder / "users.properties").write_text("nodes=secret\n")
    (ca.folder / "secrets.properties").write_text("metrics=secret\n")
    voters = ",".join(f"{at}@n{at}.example.com:9093:{at}EXY6aqzQY-32P5TStzaFg" for at in (1, 2, 3))
    docker("network create nodes")
    for at in (1, 2, 3):
        (ca.folder / str(at)).write_text(text.replace("node.id=1", f"node.id={at}").replace("//n1", f"//n{at}"))
        script = f"kafka-storage format -t id -c {at} -I {voters} -S 'SCRAM-SHA-512=[name=nodes,password=secret]' && exec kafka-server-start {at}"
        options = f"--name n{at}.example.com --network nodes --user 0 -w /etc/flowstone"
        docker(f"run -d {options} -v", f"{ca.folder}:/etc/flowstone", "flowstone", "sh", "-c", script)
    for at in (1, 2, 3):
        docker.wait_until_ready(f"n{at}.example.com")


def test_the_image_can_load_the_kerberos_library(docker):
    assert "libkrb5.so.3 => /" in docker("run flowstone sh -c", "/lib*/ld-linux* --list /usr/lib/*/libgssapi_krb5.so.2")


@pytest.mark.timing
def test_it_serves_within_a_second_and_ten_times_sooner_than_kafka(docker, new_broker):
    def start():
        began = time.monotonic()
        docker("run -d -p 9092:9092 flowstone")
        # After a failed connection, kcat would add its own backoff.
        until(lambda: docker.run(FLOWSTONE, "cluster", "id").returncode == 0, pause=0.01)
        docker.output(*KCAT, "-L")
        took = time.monotonic() - began
        docker.clear()
        return took

    def start_without_broker():
        began = time.monotonic()
        docker("run -d -p 9092:9092 flowstone sleep 60")
        took = time.monotonic() - began
        docker.clear()
        return took

    ours = statistics.median(start() for _ in range(5))
    of_docker = statistics.median(start_without_broker() for _ in range(5))
    began = time.monotonic()
    new_broker(Kafka).start()
    kafka = time.monotonic() - began
    print(f"from docker run to kcat: {ours:.2f} s; Apache Kafka, formatted and started without a container: {kafka:.2f} s")
    assert ours < min(1, kafka / 10), f"Docker alone needs {of_docker:.2f} s to start a container"
