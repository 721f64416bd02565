"""kafka-streams-groups.sh and `flowstone groups` on a group of Kafka Streams."""

import pytest
from harness.command import Command
from harness.until import HANG_SECONDS, until
from harness.word_count import PARTITIONS, WordCount


@pytest.mark.timeout(600)
def test_a_group_is_listed_described_reset_and_deleted(broker, tools, run_folder, name):
    def groups(*words):
        return tools("kafka-streams-groups", *words).out

    for topic in "lines", "counts":
        tools("kafka-topics", "--create", "--topic", f"{name}-{topic}", "--partitions", PARTITIONS)
    tools("kafka-configs", "--alter", "--group", name, "--add-config", "streams.num.standby.replicas=1,streams.initial.rebalance.delay.ms=0")
    app = WordCount(run_folder, broker.bootstrap, name, "streams")
    try:
        app.send(30)
        app.check_output()
        until(lambda: groups("--describe", "--group", name, "--state").split()[-2:] == ["Stable", "2"], HANG_SECONDS, "a stable group")
        assert name in groups("--list").split()
        members = groups("--describe", "--group", name, "--members", "--verbose")
        assert (members.count(" ACTIVE:"), members.count("TARGET-STANDBY:")) == (2, 2), members
        offsets = groups("--describe", "--group", name, "--offsets")
        assert offsets.count(f"{name}-lines") == offsets.count(f"{name}-words-repartition") == PARTITIONS, offsets
        assert "cleanup.policy=compact" in tools("kafka-topics", "--describe", "--topic", f"{name}-totals-changelog").out
        if broker.name == "flowstone":
            read = [partition for member in Command(broker.bootstrap)(f"groups describe {name} --members") for partition in member["partitions"]]
            assert sorted(read) == [f"{name}-{topic}-{index}" for topic in ("lines", "words-repartition") for index in range(PARTITIONS)]
        app.stop()
    finally:
        app.kill()
    assert groups("--describe", "--group", name, "--state").split()[-2:] == ["Empty", "0"]
    reset = groups("--reset-offsets", "--group", name, "--input-topic", f"{name}-lines", "--to-earliest", "--execute")
    assert [line.split()[-1] for line in reset.splitlines() if f"{name}-lines" in line] == ["0"] * PARTITIONS, reset
    assert "Successful" in groups("--delete-offsets", "--group", name, "--input-topic", f"{name}-lines")
    assert "successful" in groups("--delete", "--group", name, "--delete-all-internal-topics")
    assert name not in groups("--list").split()
    until(lambda: f"{name}-totals-changelog" not in tools("kafka-topics", "--list").lines, HANG_SECONDS, "the deletion of the changelog")
