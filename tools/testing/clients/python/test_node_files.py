"""Files that a node reads besides its logs: those of `config.providers`, and an empty checkpoint of Apache Kafka."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.broker import Kafka, chosen
from harness.command import Command
from harness.site import Host, Site
from harness.until import until

pytestmark = pytest.mark.skipif(chosen() is Kafka, reason="the nodes of a site are Flowstone's")


@pytest.fixture
def host(run_folder: Path, name: str) -> Iterator[Host]:
    site = Site(run_folder / name, None, ["broker,controller"], {"config.providers": "file"})
    site.set_up(site.brokers)
    yield site.brokers[0]
    site.close()


def test_a_dynamic_config_from_a_provider_is_in_force_after_a_restart(host: Host) -> None:
    flowstone, file = Command(host.bootstrap, "--timeout", "120s"), host.folder / "limits.properties"
    file.write_text("bytes=200\n")
    flowstone("topics create limited")
    assert "has no key none" in flowstone.fails(f"configs set --broker 1 message.max.bytes=${{file:{file}:none}}", 4)
    flowstone(f"configs set --broker 1 message.max.bytes=${{file:{file}:bytes}}")
    until(lambda: "MESSAGE_TOO_LARGE" in flowstone.run("produce limited", "x" * 300).stderr)
    assert host.stop() == 0
    host.start()
    assert "MESSAGE_TOO_LARGE" in flowstone.run("produce limited", "x" * 300).stderr


def test_the_empty_epoch_checkpoint_of_an_unused_partition_is_no_damage(host: Host) -> None:
    Command(host.bootstrap, "--timeout", "120s")("topics create unused")
    assert host.stop() == 0
    (host.data / "unused-0" / "leader-epoch-checkpoint").write_text("")
    host.start()
    assert "damaged" not in host.log.read_text()
