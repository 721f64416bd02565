"""`make hybrid`: a plant mirrors approved fields to a cloud over TLS and SASL, loses the link, fails over, and returns.

Each site has its own network namespace. This program and the mirror run in the plant.
"""

import json
import os
import shutil
import signal
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "clients"))

from harness import transactions
from harness.certificates import Authority
from harness.mirror import Mirror, Node, committed, produce
from harness.places import BUILD
from harness.show import Wrong, end_cleanly_on_signals, say, step
from harness.until import until
from harness.wan import Wan

ORDERS = 1000
ROUND_TRIP_SECONDS = 0.02
CUT_SECONDS = 10
CARD = "4111111111111111"


def expect(what: str, expected: object, seen: object) -> None:
    say(f"{what}: expected {expected}, seen {seen}")
    if expected != seen:
        raise Wrong(what)


def orders(first: int) -> list[str]:
    return [json.dumps({"id": number, "customer": f"customer-{number % 10}", "card": CARD}) for number in range(first, first + ORDERS)]


def ids(node: Node, topic: str = "orders") -> list[int]:
    return [json.loads(value)["id"] for value in transactions.read(node.bootstrap, topic)]


def play(plant: Node, cloud: Node, mirror: Mirror, wan: Wan) -> None:
    step("The plant writes orders. Only id and a token of customer may leave.")
    plant.cli("topics create orders")
    plant.cli("topics create salaries")
    produce(plant, "orders", orders(0))
    mirror.start()
    until(mirror.has_caught_up)
    with wan.far.entered():
        say(f"the first order in the cloud: {transactions.read(cloud.bootstrap, 'orders')[0]}")
        expect("orders in the cloud", ORDERS, len(ids(cloud)))
        expect("the topic salaries in the cloud", expected=False, seen="salaries" in cloud.cli.run("topics list").stdout)
        expect("a producer in the cloud is refused", expected=True, seen="read-only" in cloud.cli.run("produce orders", "{}\n").stderr)

    step(f"The link loses all packets for {CUT_SECONDS} seconds. The plant goes on.")
    wan.is_cut, cut = True, time.monotonic()
    produce(plant, "orders", orders(ORDERS))
    expect("orders in the plant", 2 * ORDERS, len(ids(plant)))
    committed(plant, "billing", "orders", ORDERS + 500)
    until(lambda: mirror.metric("lag_records") >= ORDERS)
    expect("flowstone_mirror_lag_records", ORDERS, int(mirror.metric("lag_records")))
    time.sleep(max(0, cut + CUT_SECONDS - time.monotonic()))
    wan.is_cut, restored = False, time.monotonic()
    until(mirror.has_caught_up)
    say(f"the cloud has caught up {time.monotonic() - restored:.1f} s after the link came back")
    with wan.far.entered():
        expect("each order once, in order", expected=True, seen=ids(cloud) == list(range(2 * ORDERS)))

    step("The cloud takes over by force, so the plant's topic stays writable.")
    expect("records missing at the promotion", 0, mirror.rows("promote --to cloud orders --force")[0]["missing"])
    with wan.far.entered():
        expect("the offset of the group billing in the cloud", ORDERS + 500, committed(cloud, "billing", "orders"))
        until(lambda: cloud.cli.run("produce orders", json.dumps({"id": 2 * ORDERS}) + "\n").returncode == 0)

    step("A forgotten producer writes to the plant. The plant keeps that order apart, gets the cloud's new order, and takes over again.")
    produce(plant, "orders", [json.dumps({"id": -1})])
    expect("the offset of the fork", 2 * ORDERS, mirror.rows("return --to plant orders --yes")[0]["fork"])
    expect("orders in mm2-fork.orders.internal", [-1], ids(plant, "mm2-fork.orders.internal"))
    expect("records missing at the promotion", 0, mirror.rows("promote --to plant orders")[0]["missing"])
    expect("each order once, in order", expected=True, seen=ids(plant) == list(range(2 * ORDERS + 1)))
    expect("cards in the plant", 2 * ORDERS, sum(CARD in value for value in transactions.read(plant.bootstrap, "orders")))

    step("No card has left the plant.")
    expect("files of the cloud with a card", 0, sum(CARD.encode() in file.read_bytes() for file in cloud.data.rglob("*") if file.is_file()))
    expect(f"orders in clear among the {len(wan.recorded):,} bytes of the link", 0, wan.recorded.count(b'"customer"'))


def run(wan: Wan) -> None:
    folder = BUILD / "hybrid"
    shutil.rmtree(folder, ignore_errors=True)
    authority = Authority(folder / "ca")
    plant, cloud = Node(folder / "plant", authority, wan.near.address), Node(folder / "cloud", authority, wan.far.address)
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
        with wan.far.entered():
            cloud.start()
        play(plant.start(), cloud, mirror, wan)
    except Wrong as wrong:
        sys.exit(f"hybrid: not as expected: {wrong}. The logs are in {folder}.")
    finally:
        mirror.stop(signal.SIGKILL)
        plant.close()
        cloud.close()
    shutil.rmtree(folder)


def main() -> None:
    if os.geteuid() != 0:
        # The root of a user namespace may create network namespaces.
        os.execvp("unshare", ["unshare", "--user", "--map-root-user", "--net", sys.executable, *sys.argv])
    end_cleanly_on_signals("hybrid")
    try:
        wan = Wan(ROUND_TRIP_SECONDS, records=True)
    except OSError as error:
        sys.exit(f"hybrid: the sites need network namespaces, /dev/net/tun and the command ip: {error}")
    with wan.near.entered():
        run(wan)


if __name__ == "__main__":
    main()
