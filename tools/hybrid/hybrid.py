"""`make hybrid`: a plant mirrors approved fields to a cloud over TLS and SASL, loses the link, fails over, and returns."""

import json
import shutil
import signal
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "clients"))

from harness import transactions
from harness.capture import is_tls
from harness.certificates import Authority
from harness.mirror import Mirror, Node, committed, produce
from harness.places import BUILD
from harness.show import Wrong, end_cleanly_on_signals, say, step
from harness.until import until

ORDERS = 1000
CARD = "4111111111111111"


def expect(what: str, expected: object, seen: object) -> None:
    say(f"{what}: expected {expected}, seen {seen}")
    if expected != seen:
        raise Wrong(what)


def orders(first: int) -> list[str]:
    return [json.dumps({"id": number, "customer": f"customer-{number % 10}", "card": CARD}) for number in range(first, first + ORDERS)]


def ids(node: Node) -> list[int]:
    return [json.loads(value)["id"] for value in transactions.read(node.bootstrap, "orders")]


def play(plant: Node, cloud: Node, mirror: Mirror) -> None:
    step("The plant writes orders. Only id and a token of customer may leave.")
    plant.cli("topics create orders")
    plant.cli("topics create salaries")
    produce(plant, "orders", orders(0))
    mirror.start()
    until(mirror.has_caught_up)
    say(f"the first order in the cloud: {transactions.read(cloud.bootstrap, 'orders')[0]}")
    expect("orders in the cloud", ORDERS, len(ids(cloud)))
    expect("the topic salaries in the cloud", expected=False, seen="salaries" in cloud.cli.run("topics list").stdout)
    expect("a producer in the cloud is refused", expected=True, seen="read-only" in cloud.cli.run("produce orders", "{}\n").stderr)

    step("The link is cut. The plant goes on.")
    cloud.link.cut()
    produce(plant, "orders", orders(ORDERS))
    committed(plant, "billing", "orders", ORDERS + 500)
    until(lambda: mirror.metric("lag_records") >= ORDERS)
    expect("flowstone_mirror_lag_records", ORDERS, int(mirror.metric("lag_records")))
    cloud.link.restore()
    restored = time.monotonic()
    until(mirror.has_caught_up)
    say(f"the cloud has caught up {time.monotonic() - restored:.1f} s after the link came back")
    expect("each order once, in order", expected=True, seen=ids(cloud) == list(range(2 * ORDERS)))

    step("The cloud takes over.")
    expect("records missing at the promotion", 0, mirror.rows("promote --to cloud orders")[0]["missing"])
    expect("the offset of the group billing in the cloud", ORDERS + 500, committed(cloud, "billing", "orders"))
    until(lambda: cloud.cli.run("produce orders", json.dumps({"id": 2 * ORDERS}) + "\n").returncode == 0)

    step("The plant gets the cloud's new order, and takes over again.")
    expect("orders in the plant", "mirrored", mirror.rows("return --to plant orders")[0]["state"])
    expect("records missing at the promotion", 0, mirror.rows("promote --to plant orders")[0]["missing"])
    expect("each order once, in order", expected=True, seen=ids(plant) == list(range(2 * ORDERS + 1)))
    expect("cards in the plant", 2 * ORDERS, sum(CARD in value for value in transactions.read(plant.bootstrap, "orders")))

    step("No card has left the plant.")
    expect("files of the cloud with a card", 0, sum(CARD.encode() in file.read_bytes() for file in cloud.data.rglob("*") if file.is_file()))
    expect("connections without TLS", 0, sum(not is_tls(stream) for stream in cloud.link.recorded()))


def main() -> None:
    end_cleanly_on_signals("hybrid")
    folder = BUILD / "hybrid"
    shutil.rmtree(folder, ignore_errors=True)
    authority = Authority(folder / "ca")
    plant, cloud = Node(folder / "plant", authority), Node(folder / "cloud", authority)
    plant.cli.run(f"mirror keygen {folder / 'mirror.keys'}").check_returncode()
    rules = {"key.file": str(folder / "mirror.keys"), "sales.topics": "orders", "sales.format": "json", "sales.keep": "id", "sales.token": "customer"}
    keys = {
        "plant->cloud.enabled": "true",
        "cloud->plant.enabled": "true",
        "mode": "exact",
        "topics": "orders",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "refresh.topics.interval.seconds": "2",
    } | {f"plant->cloud.protect.{key}": value for key, value in rules.items()}
    mirror = Mirror(folder / "mirror.properties", {"plant": plant.client_keys, "cloud": cloud.client_keys}, keys)
    try:
        play(plant.start(), cloud.start(), mirror)
    except Wrong as wrong:
        sys.exit(f"hybrid: not as expected: {wrong}. The logs are in {folder}.")
    finally:
        mirror.stop(signal.SIGKILL)
        plant.close()
        cloud.close()
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
